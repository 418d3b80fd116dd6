//! Requests between nodes, beside the envelopes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use load::alone::report_latency;
use pliantdb_cluster_driver::Transport;
use pliantdb_cluster_transport::{Hooks, MAX_ANSWER, MAX_REQUEST, Network, RequestError};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::machines::{Machines, beat, beats, envelope, id, network_at, peer, receive, tell, until};

const SOON: Duration = Duration::from_secs(10);
/// For what is as large as can be, on a machine that has other things to do.
const LARGE: Duration = Duration::from_secs(60);

/// Two nodes, of which the second answers with what it was asked and who asked. `wait` waits for ever, `large` answers too
/// much; who is being answered is counted.
fn two(machines: &Machines) -> (Network, Network, Arc<AtomicUsize>) {
    let (one, two) = (machines.network(1), machines.network(2));
    let answering = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&answering);
    let (sender, _) = std::sync::mpsc::channel();
    let hooks = Hooks::new(receive(sender)).answering(move |from, request: Bytes| {
        let counted = Count::new(&counted);
        async move {
            match request.as_ref() {
                b"wait" => std::future::pending().await,
                b"slow" => tokio::time::sleep(Duration::from_millis(300)).await,
                b"largest" => return vec![7; MAX_ANSWER].into(),
                b"large" => return vec![0; MAX_ANSWER + 1].into(),
                large if large.len() == MAX_REQUEST => return Bytes::from_static(b"all of it"),
                _ => {}
            }
            drop(counted);
            Bytes::from([from.to_string().as_bytes(), &request].concat())
        }
    });
    two.start(hooks);
    tell(&one, 2, &two);
    (one, two, answering)
}

struct Count(Arc<AtomicUsize>);

impl Count {
    fn new(counter: &Arc<AtomicUsize>) -> Self {
        counter.fetch_add(1, Ordering::SeqCst);
        Self(Arc::clone(counter))
    }
}

impl Drop for Count {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_is_answered_and_what_it_may_be_is_bounded() {
    let machines = Machines::new();
    let (one, two, answering) = two(&machines);
    let ask = |request: &'static [u8]| one.request(id(2), Bytes::from_static(request), SOON);
    assert_eq!(ask(b" asks").await, Ok(Bytes::from_static(b"n1 asks")));
    assert_eq!(ask(b"").await, Ok(Bytes::from_static(b"n1")));
    let largest = one.request(id(2), Bytes::from_static(b"largest"), LARGE).await;
    assert!(
        largest.unwrap() == vec![7; MAX_ANSWER],
        "all of it, and as it was"
    );
    let largest = one.request(id(2), vec![7; MAX_REQUEST].into(), LARGE).await;
    assert_eq!(largest, Ok(Bytes::from_static(b"all of it")));
    let length = MAX_REQUEST + 1;
    let too_large = one.request(id(2), vec![0; length].into(), SOON).await;
    assert_eq!(too_large, Err(RequestError::TooLarge { length }));
    let node = id(2);
    let length = MAX_ANSWER + 1;
    assert_eq!(
        ask(b"large").await,
        Err(RequestError::AnswerTooLarge { node, length })
    );
    assert_eq!(
        one.request(id(9), Bytes::new(), SOON).await,
        Err(RequestError::UnknownNode(id(9)))
    );

    // Whoever does not wait any more is not answered any more.
    let began = Instant::now();
    let late = one
        .request(id(2), Bytes::from_static(b"wait"), Duration::from_millis(200))
        .await;
    assert!(matches!(late, Err(RequestError::Unknown { .. })), "{late:?}");
    // The caller's deadline applies, not the transport's 30 s.
    assert!(began.elapsed() < SOON);
    report_latency(
        "request_timeout_of_200_ms",
        &[began.elapsed()],
        Duration::from_secs(2),
    );
    until("it is given up", || answering.load(Ordering::SeqCst) == 0).await;

    // More than there are places for.
    let one = Arc::new(one);
    let mut asked = JoinSet::new();
    for number in 0..300_u32 {
        let one = Arc::clone(&one);
        asked.spawn(async move {
            let request = Bytes::copy_from_slice(&number.to_be_bytes());
            let answer = one.request(id(2), request, SOON).await.unwrap();
            assert_eq!(answer[2..], number.to_be_bytes());
        });
    }
    while let Some(ended) = asked.join_next().await {
        ended.unwrap();
    }
    assert_eq!(two.counters().requests_answered, 305);

    // The other way nobody answers.
    tell(&two, 1, &one);
    one.start(Hooks::new(|_, _| {}));
    let refused = two.request(id(1), Bytes::new(), SOON).await;
    assert!(
        matches!(refused, Err(RequestError::Refused { .. })),
        "{refused:?}"
    );
}

/// They wait for seconds, so they do it at the same time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_takes_its_time() {
    tokio::join!(
        requests_that_fill_all_places_delay_neither_consensus_nor_what_is_urgent(),
        a_node_that_goes_away_is_told_from_one_that_was_never_there(),
    );
}

async fn requests_that_fill_all_places_delay_neither_consensus_nor_what_is_urgent() {
    let machines = Machines::new();
    let (one, two, _) = two(&machines);
    let (sender, heard) = std::sync::mpsc::channel();
    let third = machines.network(3);
    let received = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&received);
    third.start(Hooks::new(receive(sender)).answering(move |_, request: Bytes| {
        count.fetch_add(1, Ordering::SeqCst);
        async move {
            match request.as_ref() {
                b"urgent" => request,
                _ => std::future::pending().await,
            }
        }
    }));
    tell(&one, 3, &third);
    let one = Arc::new(one);
    let mut asked = JoinSet::new();
    let mut request = |deadline| {
        let one = Arc::clone(&one);
        asked.spawn(async move { one.request(id(3), vec![0; 4 << 20].into(), deadline).await });
    };
    // These fill the request memory and all 64 streams until the receiver is dropped.
    (0..64).for_each(|_| request(LARGE));
    until("the requests arrive", || received.load(Ordering::SeqCst) >= 32).await;
    (0..36).for_each(|_| request(Duration::from_secs(2)));
    for _ in 0..36 {
        let ended = asked.join_next().await.unwrap().unwrap();
        assert!(matches!(ended, Err(RequestError::NotAsked(_))), "{ended:?}");
    }
    let began = Instant::now();
    let urgent = Bytes::from_static(b"urgent");
    assert_eq!(one.inquire(id(3), urgent.clone(), SOON).await, Ok(urgent.clone()));
    assert_eq!(one.wait(id(3), urgent.clone(), SOON).await, Ok(urgent));
    let goal = Duration::from_millis(500);
    report_latency("urgent_requests_behind_bulk_ms", &[began.elapsed()], goal);
    let mut sender = one.sender();
    let mut longest = Duration::ZERO;
    for number in 0..10 {
        let began = Instant::now();
        sender.send(peer(3), envelope(1, 3, vec![beat(number)]));
        let mut all = Vec::new();
        until("the heartbeat arrives", || {
            all.extend(heard.try_iter().map(|(_, envelope)| envelope));
            beats(all.clone()) == [number]
        })
        .await;
        longest = longest.max(began.elapsed());
    }
    report_latency("heartbeat_behind_requests_max_ms", &[longest], goal);
    assert!(asked.try_join_next().is_none(), "the streams were full all along");
    drop(third);
    while let Some(ended) = asked.join_next().await {
        assert!(
            matches!(ended, Ok(Err(RequestError::Unknown { .. }))),
            "{ended:?}"
        );
    }
    drop(two);
}

async fn a_node_that_goes_away_is_told_from_one_that_was_never_there() {
    let machines = Machines::new();
    let (one, two, _) = two(&machines);
    let address = two.local_address();
    assert!(one.request(id(2), Bytes::new(), SOON).await.is_ok());
    let (asked, ()) = tokio::join!(one.request(id(2), Bytes::from_static(b"wait"), SOON), async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        two.close().await;
    });
    assert!(matches!(asked, Err(RequestError::Unknown { .. })), "{asked:?}");
    let asked = one.request(id(2), Bytes::new(), Duration::from_secs(8)).await;
    assert!(
        matches!(asked, Err(RequestError::Unreachable { .. })),
        "{asked:?}"
    );
    let asked = one.request(id(2), Bytes::new(), Duration::from_millis(100)).await;
    assert!(
        matches!(
            asked,
            Err(RequestError::NotAsked(_) | RequestError::Unreachable { .. })
        ),
        "{asked:?}"
    );
    // It is back.
    let again = network_at(address, &machines.credentials(2)).await;
    again.set_identity(crate::machines::CLUSTER, id(2));
    again.start(Hooks::new(|_, _| {}).answering(|_, request| async { request }));
    let mut asked = Err(RequestError::NotAsked(id(2)));
    for _ in 0..10 {
        asked = one.request(id(2), Bytes::from_static(b"again"), SOON).await;
        if asked.is_ok() {
            break;
        }
    }
    assert_eq!(asked, Ok(Bytes::from_static(b"again")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_finishes_requests_in_flight_and_refuses_new_ones() {
    let machines = Machines::new();
    let (one, two) = (machines.network(1), machines.network(2));
    let (started, release) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let signals = (Arc::clone(&started), Arc::clone(&release));
    two.start(Hooks::new(|_, _| {}).answering(move |_, request: Bytes| {
        let (started, release) = signals.clone();
        async move {
            started.notify_one();
            release.notified().await;
            request
        }
    }));
    tell(&one, 2, &two);
    let request = || one.request(id(2), Bytes::from_static(b"write"), SOON);
    let shutdown = async {
        started.notified().await;
        let drain = async {
            two.drain().await;
            two.close().await;
        };
        let late = async {
            let response = request().await;
            release.notify_one();
            response
        };
        tokio::join!(biased; drain, late).1
    };
    let (in_flight, late) = tokio::join!(request(), shutdown);
    assert_eq!(in_flight, Ok(Bytes::from_static(b"write")));
    assert!(matches!(late, Err(RequestError::Refused { .. })), "{late:?}");
}
