//! Measures the processor time of each database, and decides which ones must yield.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use pliantdb_core::DatabaseName;
use pliantdb_core::sync::RwLock;
use tokio::sync::Semaphore;

use super::write_window::WriteWindow;

/// Loads are in thousandths of a core.
const CORE: u64 = 1000;
const REVIEW_INTERVAL_MS: u64 = 100;
/// A database counts as active for this long after its last request. It is well below the interval at which the task queue sweeps
/// idle databases.
const ACTIVE_MS: u64 = 2_000;

/// How much of the processors a database may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Share {
    Unrestricted,
    /// All active databases are busy, so they take turns on all cores.
    AllCores,
    /// It takes turns with the other busy databases, and leaves one core to the quiet ones.
    SpareOneCore,
}

/// The share of each active database.
fn shares(loads: &[u64], cores: usize) -> Vec<Share> {
    let (total, count) = (loads.iter().sum::<u64>(), loads.len() as u64);
    let is_contended = count > 1 && total >= cores as u64 * CORE / 4;
    let is_busy = |load: &u64| is_contended && *load >= (total / count / 2).max(CORE / 10);
    let restricted = if loads.iter().all(is_busy) {
        Share::AllCores
    } else {
        Share::SpareOneCore
    };
    let share = |load| {
        if is_busy(load) {
            restricted
        } else {
            Share::Unrestricted
        }
    };
    loads.iter().map(share).collect()
}

/// The recent usage of one database.
pub(super) struct Account {
    pub(super) database: DatabaseName,
    /// Since the last review.
    spent_micros: AtomicU64,
    /// The processor time of its jobs since it was last taken.
    pub(super) job_micros: AtomicU64,
    load: AtomicU64,
    last_active_ms: AtomicU64,
    is_busy: AtomicBool,
    spares_core: AtomicBool,
    /// See [`super::admit`].
    pub(super) admissions: Semaphore,
    pub(super) writes: WriteWindow,
}

impl Account {
    pub(super) fn share(&self) -> Share {
        match (self.is_busy.load(Relaxed), self.spares_core.load(Relaxed)) {
            (false, _) => Share::Unrestricted,
            (true, false) => Share::AllCores,
            (true, true) => Share::SpareOneCore,
        }
    }
}

pub(super) struct Usage {
    cores: usize,
    started: Instant,
    last_review_ms: AtomicU64,
    is_shared: AtomicBool,
    accounts: RwLock<HashMap<DatabaseName, Arc<Account>>>,
}

impl Usage {
    pub(super) fn new(cores: usize, now: Instant) -> Self {
        Self {
            cores,
            started: now,
            last_review_ms: AtomicU64::new(0),
            is_shared: AtomicBool::new(false),
            accounts: RwLock::default(),
        }
    }

    /// Whether several databases are active.
    pub(super) fn is_shared(&self) -> bool {
        self.is_shared.load(Relaxed)
    }

    pub(super) fn account(&self, database: &DatabaseName) -> Arc<Account> {
        if let Some(account) = self.accounts.read().get(database) {
            return Arc::clone(account);
        }
        let new = || Account {
            database: database.clone(),
            spent_micros: AtomicU64::new(0),
            job_micros: AtomicU64::new(0),
            load: AtomicU64::new(0),
            last_active_ms: AtomicU64::new(self.last_review_ms.load(Relaxed)),
            is_busy: AtomicBool::new(false),
            spares_core: AtomicBool::new(false),
            admissions: Semaphore::new(super::all_but_one(self.cores)),
            writes: WriteWindow::new(super::all_but_one(self.cores)),
        };
        let mut accounts = self.accounts.write();
        Arc::clone(
            accounts
                .entry(database.clone())
                .or_insert_with(|| Arc::new(new())),
        )
    }

    pub(super) fn take_job_times(&self) -> HashMap<DatabaseName, Duration> {
        let accounts = self.accounts.read();
        let take = |account: &Account| Duration::from_micros(account.job_micros.swap(0, Relaxed));
        accounts
            .iter()
            .map(|(database, account)| (database.clone(), take(account)))
            .collect()
    }

    pub(super) fn charge(&self, account: &Account, time: Duration, now: Instant) {
        account
            .spent_micros
            .fetch_add(time.as_micros().max(1) as u64, Relaxed);
        let now = now.saturating_duration_since(self.started).as_millis() as u64;
        let last = self.last_review_ms.load(Relaxed);
        if now >= last + REVIEW_INTERVAL_MS
            && self
                .last_review_ms
                .compare_exchange(last, now, Relaxed, Relaxed)
                .is_ok()
        {
            self.review(now, now - last);
        }
    }

    fn review(&self, now: u64, elapsed_ms: u64) {
        let mut accounts = self.accounts.write();
        accounts.retain(|_, account| {
            let spent = account.spent_micros.swap(0, Relaxed);
            // The earlier load halves with each interval.
            let earlier = account.load.load(Relaxed) >> (elapsed_ms / REVIEW_INTERVAL_MS).min(63);
            account.load.store(earlier + spent / elapsed_ms / 2, Relaxed);
            if spent > 0 || Arc::strong_count(account) > 1 {
                account.last_active_ms.store(now, Relaxed);
            }
            now < account.last_active_ms.load(Relaxed) + ACTIVE_MS
        });
        self.is_shared.store(accounts.len() > 1, Relaxed);
        let loads = Vec::from_iter(accounts.values().map(|account| account.load.load(Relaxed)));
        for (account, share) in accounts.values().zip(shares(&loads, self.cores)) {
            account.is_busy.store(share != Share::Unrestricted, Relaxed);
            account.spares_core.store(share == Share::SpareOneCore, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Share::{AllCores, SpareOneCore, Unrestricted};
    use super::*;

    #[test]
    fn only_busy_databases_of_a_contended_node_are_restricted() {
        assert_eq!(shares(&[9000], 2), [Unrestricted]);
        assert_eq!(shares(&[400, 1], 2), [Unrestricted; 2]);
        assert_eq!(shares(&[3000, 1], 16), [Unrestricted; 2]);
        assert_eq!(shares(&[50; 40], 2), [Unrestricted; 40]);
        assert_eq!(shares(&[1000, 200], 2), [SpareOneCore, Unrestricted]);
        assert_eq!(shares(&[1000, 900], 2), [AllCores; 2]);
        assert_eq!(
            shares(&[500, 500, 0], 2),
            [SpareOneCore, SpareOneCore, Unrestricted]
        );
    }

    #[test]
    fn restriction_ends_when_the_load_falls_or_the_other_database_is_idle() {
        let mut now = Instant::now();
        let usage = Usage::new(2, now);
        let [busy, quiet] = ["busy", "quiet"].map(|name| name.parse().unwrap());
        let mut run = |intervals, busy_ms, has_quiet| {
            for _ in 0..intervals {
                if has_quiet {
                    usage.charge(&usage.account(&quiet), Duration::from_micros(100), now);
                }
                now += Duration::from_millis(REVIEW_INTERVAL_MS);
                usage.charge(&usage.account(&busy), Duration::from_millis(busy_ms), now);
            }
            usage.account(&busy).share()
        };
        assert_eq!(run(5, 200, false), Unrestricted);
        assert!(!usage.is_shared());
        assert_eq!(run(1, 200, true), SpareOneCore);
        assert!(usage.is_shared());
        assert_eq!(run(5, 1, true), Unrestricted);
        assert_eq!(run(10, 100, false), SpareOneCore);
        assert_eq!(run(15, 100, false), Unrestricted);
    }
}
