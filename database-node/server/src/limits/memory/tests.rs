use std::pin::pin;

use futures::future::join_all;
use futures::{FutureExt, poll};
use pliantdb_core::Error;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::ledger::EVICTION_DELAY;
use super::*;

const MIB: usize = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(30);

/// It has 128 MiB, of which large bodies may take 112.
fn budget() -> MemoryBudget {
    MemoryBudget::new(512 << 20, TIMEOUT)
}

fn account(budget: &MemoryBudget, database: &str, caller: usize) -> Account {
    budget.responses(Some(&database.parse().unwrap()), caller)
}

fn now(account: &Account, length: usize) -> Option<Reservation> {
    account.reserve(length, 1).now_or_never().map(Result::unwrap)
}

/// Takes reservations of one length until the account must wait.
fn fill(account: &Account, length: usize) -> Vec<Reservation> {
    std::iter::from_fn(|| now(account, length)).collect()
}

#[tokio::test]
async fn an_account_gets_half_and_a_database_or_caller_three_quarters() {
    let budget = budget();
    assert_eq!(fill(&account(&budget, "a", 0), MIB).len(), 56);
    let held_by = |accounts: &dyn Fn(usize) -> Account| {
        let held: Vec<_> = (0..100).flat_map(|number| fill(&accounts(number), MIB)).collect();
        assert!(now(&account(&budget, "quiet", 100), 16 * MIB).is_some());
        held.len()
    };
    assert_eq!(held_by(&|number| account(&budget, "a", number)), 84);
    assert_eq!(held_by(&|number| account(&budget, &format!("a{number}"), 0)), 84);
    assert_eq!(budget.stats().reserved, 0);
}

#[tokio::test]
async fn small_bodies_are_served_when_large_ones_have_all_they_may_take() {
    let budget = budget();
    let accounts = (0..200).map(|number| account(&budget, &format!("a{number}"), number));
    let held: Vec<_> = accounts.flat_map(|account| fill(&account, MIB)).collect();
    assert_eq!(held.len(), 112);
    assert_eq!(fill(&account(&budget, "a0", 0), SMALL).len(), 8 * MIB / SMALL);
}

#[tokio::test(start_paused = true)]
async fn waiters_of_an_account_are_served_in_order_or_time_out() {
    let budget = budget();
    let (busy, quiet) = (account(&budget, "a", 0), account(&budget, "b", 0));
    let mut held = fill(&busy, 12 * MIB);
    let mut first = pin!(busy.reserve(12 * MIB, 1));
    assert!(poll!(&mut first).is_pending());
    assert!(now(&busy, MIB).is_none(), "it fits, but must not overtake");
    assert!(now(&quiet, 12 * MIB).is_some());
    held.pop();
    held.push(first.await.unwrap());
    assert_eq!(busy.reserve(12 * MIB, 1).await.err(), Some(Error::Busy));
    assert_eq!((budget.stats().waiting, budget.stats().refusals), (0, 1));
}

#[tokio::test]
async fn a_waiter_that_is_cancelled_after_its_grant_releases_it() {
    let budget = budget();
    let busy = account(&budget, "a", 0);
    let held = fill(&busy, 12 * MIB);
    let mut waiting = Box::pin(busy.reserve(12 * MIB, 1));
    assert!(poll!(&mut waiting).is_pending());
    drop(held);
    assert_eq!(budget.stats().reserved, 12 * MIB);
    drop(waiting);
    assert_eq!(budget.stats().reserved, 0);
}

#[tokio::test]
async fn a_body_beyond_the_capacity_is_granted() {
    let budget = budget();
    let _resident = now(&account(&budget, "a", 0), MIB);
    let _huge = now(&account(&budget, "b", 1), 1 << 30).unwrap();
    assert!(now(&account(&budget, "c", 2), SMALL).is_some());
}

/// Holds each reservation until its client is disconnected.
fn stall(held: Vec<Reservation>) {
    for memory in held {
        let disconnect = CancellationToken::new();
        let transfer = memory.transfer(&disconnect);
        tokio::spawn(async move {
            disconnect.cancelled().await;
            drop((memory, transfer));
        });
    }
}

#[tokio::test(start_paused = true)]
async fn slow_clients_are_disconnected_only_for_an_account_that_holds_less() {
    let budget = budget();
    stall(
        (0..7)
            .flat_map(|caller| now(&account(&budget, "a", caller), 12 * MIB))
            .collect(),
    );
    let refused = account(&budget, "a", 7).reserve(12 * MIB, 1).await;
    assert_eq!((refused.err(), budget.stats().evictions), (Some(Error::Busy), 0));
    let started = tokio::time::Instant::now();
    let _write = account(&budget, "quiet", 8).reserve(16 * MIB, 4).await.unwrap();
    assert!(started.elapsed() >= EVICTION_DELAY);
    assert_eq!(budget.stats().evictions, 3, "28 of the 64 MiB were free");
}

#[tokio::test(start_paused = true)]
async fn an_upload_that_waits_for_memory_is_refused_instead_of_disconnected() {
    let (budget, disconnect) = (budget(), CancellationToken::new());
    let (busy, quiet) = (account(&budget, "a", 0), account(&budget, "quiet", 1));
    let _resident = now(&busy, 40 * MIB).unwrap();
    let upload = async {
        let mut memory = now(&busy, 16 * MIB).unwrap();
        let _transfer = memory.transfer(&disconnect);
        memory.resize(32 * MIB, 1).await
    };
    let (uploaded, written) = tokio::join!(upload, quiet.reserve(16 * MIB, 4));
    assert_eq!((uploaded, written.err()), (Err(Error::Busy), None));
    assert!(!disconnect.is_cancelled());
}

#[tokio::test]
async fn a_caller_at_its_share_gets_no_priority_in_another_database() {
    let budget = budget();
    let _held = ["a", "b"].map(|database| fill(&account(&budget, database, 0), MIB));
    let third = account(&budget, "c", 0);
    let mut waiting = pin!(third.reserve(MIB, 1));
    assert!(poll!(&mut waiting).is_pending());
    assert_eq!(fill(&account(&budget, "quiet", 1), MIB).len(), (112 - 84) / 2);
}

#[tokio::test]
async fn small_bodies_take_at_most_a_quarter() {
    let budget = budget();
    let accounts = (0..50).map(|number| account(&budget, &format!("a{number}"), number));
    let held: Vec<_> = accounts.flat_map(|account| fill(&account, SMALL)).collect();
    assert_eq!(held.len() * SMALL, 32 * MIB);
    assert!(now(&account(&budget, "quiet", 50), 64 * MIB).is_some());
}

#[tokio::test]
async fn live_results_take_at_most_a_quarter_whatever_else_is_reserved() {
    let budget = budget();
    let live = |database: &str, bytes: usize| budget.reserve_live(&database.parse().unwrap(), bytes);
    let all = now(&account(&budget, "other", 0), 112 * MIB).unwrap();
    let first = live("a", 24 * MIB).unwrap();
    assert!(live("a", 1).is_none());
    let second = live("b", 8 * MIB).unwrap();
    assert!(live("c", 1).is_none());
    drop(all);
    assert_eq!(fill(&account(&budget, "a", 0), MIB).len(), (112 - 32) / 2);
    drop((first, second));
    assert_eq!(budget.stats().reserved, 0);
    assert!(live("a", 24 * MIB).is_some());
}

#[tokio::test]
async fn responses_that_cannot_be_repeated_exceed_the_share_within_a_limit() {
    let budget = budget();
    let busy = account(&budget, "a", 0);
    let held: Vec<_> = std::iter::from_fn(|| busy.hold_response(8 * MIB, None).ok()).collect();
    assert_eq!(held.len() * 8, 56 + 16);
    assert!(matches!(
        busy.hold_response(MIB, None),
        Err(Error::UnknownOutcome(_))
    ));
    assert!(busy.hold_response(1000, None).is_ok());
}

#[tokio::test]
async fn connections_that_buffer_too_much_are_refused_instead_of_queued() {
    let budget = budget();
    let busy = account(&budget, "a", 0);
    let _held = fill(&busy, MIB);
    let wait = || Box::pin(async { busy.reservation().with_backlog(32 * MIB).resize(MIB, 1).await });
    let (mut first, mut second) = (wait(), wait());
    assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending());
    assert_eq!(wait().now_or_never(), Some(Err(Error::Busy)));
}

#[tokio::test]
async fn an_upload_holds_at_most_twice_what_has_arrived() {
    let budget = budget();
    let mut upload = Upload::new(account(&budget, "a", 0).reservation(), 16 * MIB, TIMEOUT, None);
    for _ in 0..200 {
        upload.push(&[0; 10_000]).await.unwrap();
        let (received, reserved) = (upload.received().len(), budget.stats().reserved);
        assert!(reserved <= 2 * received && received <= reserved.max(SMALL));
    }
}

/// Every upload holds memory while it waits for more.
#[tokio::test(start_paused = true)]
async fn concurrent_uploads_all_finish_in_bounded_memory() {
    for seed in 0..40 {
        let (budget, mut rng) = (budget(), StdRng::seed_from_u64(seed));
        let _resident = now(&account(&budget, "other", 1000), MIB);
        let (databases, callers) = (rng.random_range(1..20), rng.random_range(1..20));
        let uploads = (0..60).map(|_| {
            let database = format!("a{}", rng.random_range(0..databases));
            let mut memory = account(&budget, &database, rng.random_range(0..callers)).reservation();
            let (mebibytes, delay) = (rng.random_range(1..=16), rng.random_range(1..5));
            let budget = &budget;
            async move {
                for (length, copies) in (1..=mebibytes).map(|part| (part, 1)).chain([(mebibytes, 4)]) {
                    memory.resize(length * MIB, copies).await.unwrap();
                    assert!(budget.stats().reserved <= (112 + 64) * MIB, "{seed}");
                    sleep(Duration::from_millis(delay)).await;
                }
            }
        });
        join_all(uploads.collect::<Vec<_>>()).await;
        assert_eq!((budget.stats().reserved, budget.stats().waiting), (MIB, 0));
    }
}

#[tokio::test]
async fn a_response_that_does_not_fit_is_built_again_once_it_does() {
    let budget = budget();
    let busy = account(&budget, "a", 0);
    let held = fill(&busy, 7 * MIB);
    let mut read = busy.read(Some("page"));
    assert!(!read.start().await.unwrap());
    assert!(!read.finish(7 * MIB));
    assert_eq!(budget.stats().reserved, 56 * MIB);
    {
        let mut starting = pin!(read.start());
        assert!(poll!(&mut starting).is_pending());
        drop(held);
        assert!(starting.await.unwrap());
    }
    assert!(read.finish(MIB));
    assert_eq!(budget.stats().reserved, MIB);
}

/// The most reads that ran at once, among the first and the last half of 200.
async fn concurrency(length: usize, duration: Duration) -> [usize; 2] {
    let (account, state) = (account(&budget(), "a", 0), Mutex::new((0, [0; 2])));
    let read = async |number: usize| {
        let slot = account.enter_window("page").await;
        {
            let (running, peaks) = &mut *state.lock();
            *running += 1;
            peaks[number / 100] = peaks[number / 100].max(*running);
        }
        sleep(duration).await;
        state.lock().0 -= 1;
        slot.finish(length);
    };
    join_all((0..200).map(read)).await;
    state.into_inner().1
}

#[tokio::test(start_paused = true)]
async fn a_window_admits_many_small_or_blocked_reads_but_few_large_ones() {
    let short = Duration::from_millis(50);
    assert_eq!(concurrency(7 * MIB, short).await, [4, 2]);
    assert!(concurrency(1000, short).await[1] >= 64);
    assert_eq!(concurrency(1000, Duration::from_secs(10)).await[1], 200);
}
