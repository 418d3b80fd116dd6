//! Request/response RPC between nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use load::metric::report_latency;
use pliantdb_cluster_driver::Transport;
use pliantdb_cluster_transport::{Hooks, MAX_REQUEST, MAX_RESPONSE, Network, Pool, RequestError};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::testbed::{Testbed, beat, beats, envelope, id, introduce, network_at, peer, receive, wait_until};

const TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for maximum-size messages on a busy host.
const LARGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Two nodes and a count of running handlers. The second node echoes the sender and the request; `wait` never
/// completes, and `large` gets an oversized response.
fn echo_pair(testbed: &Testbed) -> (Network, Network, Arc<AtomicUsize>) {
    let (one, two) = (testbed.network(1), testbed.network(2));
    let running = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&running);
    let (sender, _) = std::sync::mpsc::channel();
    let hooks = Hooks::new(receive(sender)).on_request(move |from, request: Bytes| {
        let counted = RunningGuard::new(&counted);
        async move {
            match request.as_ref() {
                b"wait" => std::future::pending().await,
                b"slow" => tokio::time::sleep(Duration::from_millis(300)).await,
                b"largest" => return vec![7; MAX_RESPONSE].into(),
                b"large" => return vec![0; MAX_RESPONSE + 1].into(),
                large if large.len() == MAX_REQUEST => return Bytes::from_static(b"all of it"),
                _ => {}
            }
            drop(counted);
            Bytes::from([from.to_string().as_bytes(), &request].concat())
        }
    });
    two.start(hooks);
    introduce(&one, 2, &two);
    (one, two, running)
}

struct RunningGuard(Arc<AtomicUsize>);

impl RunningGuard {
    fn new(counter: &Arc<AtomicUsize>) -> Self {
        counter.fetch_add(1, Ordering::SeqCst);
        Self(Arc::clone(counter))
    }
}

impl Drop for RunningGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_get_responses_within_size_limits() {
    let testbed = Testbed::new();
    let (one, two, running) = echo_pair(&testbed);
    let call = |request: &'static [u8]| one.request(id(2), Bytes::from_static(request), TIMEOUT);
    assert_eq!(call(b" asks").await, Ok(Bytes::from_static(b"n1 asks")));
    assert_eq!(call(b"").await, Ok(Bytes::from_static(b"n1")));
    let largest = one
        .request(id(2), Bytes::from_static(b"largest"), LARGE_TIMEOUT)
        .await;
    assert!(
        largest.unwrap() == vec![7; MAX_RESPONSE],
        "the response should arrive complete and unchanged"
    );
    let largest = one
        .request(id(2), vec![7; MAX_REQUEST].into(), LARGE_TIMEOUT)
        .await;
    assert_eq!(largest, Ok(Bytes::from_static(b"all of it")));
    let length = MAX_REQUEST + 1;
    let too_large = one.request(id(2), vec![0; length].into(), TIMEOUT).await;
    assert_eq!(too_large, Err(RequestError::TooLarge { length }));
    let node = id(2);
    let length = MAX_RESPONSE + 1;
    assert_eq!(
        call(b"large").await,
        Err(RequestError::ResponseTooLarge { node, length })
    );
    assert_eq!(
        one.request(id(9), Bytes::new(), TIMEOUT).await,
        Err(RequestError::UnknownNode(id(9)))
    );

    // A request that times out cancels its handler.
    let start = Instant::now();
    let late = one
        .request(id(2), Bytes::from_static(b"wait"), Duration::from_millis(200))
        .await;
    assert!(matches!(late, Err(RequestError::Unknown { .. })), "{late:?}");
    // The caller's deadline applies, not the transport's 30 s.
    assert!(start.elapsed() < TIMEOUT);
    report_latency(
        "request_timeout_of_200_ms",
        &[start.elapsed()],
        Duration::from_secs(2),
    );
    wait_until("the handler is cancelled", || running.load(Ordering::SeqCst) == 0).await;

    // More concurrent requests than permits.
    let one = Arc::new(one);
    let mut pending = JoinSet::new();
    for number in 0..300_u32 {
        let one = Arc::clone(&one);
        pending.spawn(async move {
            let request = Bytes::copy_from_slice(&number.to_be_bytes());
            let response = one.request(id(2), request, TIMEOUT).await.unwrap();
            assert_eq!(response[2..], number.to_be_bytes());
        });
    }
    while let Some(result) = pending.join_next().await {
        result.unwrap();
    }
    assert_eq!(two.counters().requests_served, 305);

    // A node without a handler refuses requests.
    introduce(&two, 1, &one);
    one.start(Hooks::new(|_, _| {}));
    let refused = two.request(id(1), Bytes::new(), TIMEOUT).await;
    assert!(
        matches!(refused, Err(RequestError::Refused { .. })),
        "{refused:?}"
    );
}

/// Each of these takes seconds, so they run concurrently.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_scenarios() {
    tokio::join!(
        saturated_requests_delay_neither_consensus_nor_fast_requests(),
        distinguishes_unknown_outcome_from_unreachable(),
    );
}

async fn saturated_requests_delay_neither_consensus_nor_fast_requests() {
    let testbed = Testbed::new();
    let (one, two, _) = echo_pair(&testbed);
    let (sender, envelopes) = std::sync::mpsc::channel();
    let third = testbed.network(3);
    let received = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&received);
    third.start(Hooks::new(receive(sender)).on_request(move |_, request: Bytes| {
        count.fetch_add(1, Ordering::SeqCst);
        async move {
            match request.as_ref() {
                b"urgent" => request,
                _ => std::future::pending().await,
            }
        }
    }));
    introduce(&one, 3, &third);
    let one = Arc::new(one);
    let mut pending = JoinSet::new();
    let mut request = |deadline| {
        let one = Arc::clone(&one);
        pending.spawn(async move { one.request(id(3), vec![0; 4 << 20].into(), deadline).await });
    };
    // These fill the request memory and all 64 streams until the receiver is dropped.
    (0..64).for_each(|_| request(LARGE_TIMEOUT));
    wait_until("the requests arrive", || received.load(Ordering::SeqCst) >= 32).await;
    (0..36).for_each(|_| request(Duration::from_secs(2)));
    for _ in 0..36 {
        let result = pending.join_next().await.unwrap().unwrap();
        assert!(matches!(result, Err(RequestError::NotSent(_))), "{result:?}");
    }
    let start = Instant::now();
    let urgent = Bytes::from_static(b"urgent");
    assert_eq!(
        one.request_in(Pool::Control, id(3), urgent.clone(), TIMEOUT)
            .await,
        Ok(urgent.clone())
    );
    assert_eq!(
        one.request_in(Pool::LongPoll, id(3), urgent.clone(), TIMEOUT)
            .await,
        Ok(urgent)
    );
    let goal = Duration::from_millis(500);
    report_latency("urgent_requests_behind_bulk_ms", &[start.elapsed()], goal);
    let mut sender = one.sender();
    let mut longest = Duration::ZERO;
    for number in 0..10 {
        let start = Instant::now();
        sender.send(peer(3), envelope(1, 3, vec![beat(number)]));
        let mut all = Vec::new();
        wait_until("the heartbeat arrives", || {
            all.extend(envelopes.try_iter().map(|(_, envelope)| envelope));
            beats(all.clone()) == [number]
        })
        .await;
        longest = longest.max(start.elapsed());
    }
    report_latency("heartbeat_behind_requests_max_ms", &[longest], goal);
    assert!(
        pending.try_join_next().is_none(),
        "the streams should have been saturated throughout"
    );
    drop(third);
    while let Some(result) = pending.join_next().await {
        assert!(
            matches!(result, Ok(Err(RequestError::Unknown { .. }))),
            "{result:?}"
        );
    }
    drop(two);
}

async fn distinguishes_unknown_outcome_from_unreachable() {
    let testbed = Testbed::new();
    let (one, two, _) = echo_pair(&testbed);
    let address = two.local_address();
    assert!(one.request(id(2), Bytes::new(), TIMEOUT).await.is_ok());
    let (result, ()) = tokio::join!(one.request(id(2), Bytes::from_static(b"wait"), TIMEOUT), async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        two.close().await;
    });
    assert!(matches!(result, Err(RequestError::Unknown { .. })), "{result:?}");
    let result = one.request(id(2), Bytes::new(), Duration::from_secs(8)).await;
    assert!(
        matches!(result, Err(RequestError::Unreachable { .. })),
        "{result:?}"
    );
    let result = one.request(id(2), Bytes::new(), Duration::from_millis(100)).await;
    assert!(
        matches!(
            result,
            Err(RequestError::NotSent(_) | RequestError::Unreachable { .. })
        ),
        "{result:?}"
    );
    // The node restarts.
    let again = network_at(address, &testbed.credentials(2)).await;
    again.set_identity(crate::testbed::CLUSTER, id(2));
    again.start(Hooks::new(|_, _| {}).on_request(|_, request| async { request }));
    let mut result = Err(RequestError::NotSent(id(2)));
    for _ in 0..10 {
        result = one.request(id(2), Bytes::from_static(b"again"), TIMEOUT).await;
        if result.is_ok() {
            break;
        }
    }
    assert_eq!(result, Ok(Bytes::from_static(b"again")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_finishes_requests_in_flight_and_refuses_new_ones() {
    let testbed = Testbed::new();
    let (one, two) = (testbed.network(1), testbed.network(2));
    let (started, release) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let signals = (Arc::clone(&started), Arc::clone(&release));
    two.start(Hooks::new(|_, _| {}).on_request(move |_, request: Bytes| {
        let (started, release) = signals.clone();
        async move {
            started.notify_one();
            release.notified().await;
            request
        }
    }));
    introduce(&one, 2, &two);
    let request = || one.request(id(2), Bytes::from_static(b"write"), TIMEOUT);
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

#[tokio::test]
async fn cancelled_request_leaves_no_response_for_the_next() {
    let testbed = Testbed::new();
    let (one, _two, _) = echo_pair(&testbed);
    for number in 0..200_u32 {
        let request = Bytes::from(number.to_string());
        let response = one.request(id(2), request.clone(), TIMEOUT).await.unwrap();
        assert!(response.ends_with(&request), "{number}: {response:?}");
        // The first poll queues the request.
        tokio::select! {
            biased;
            _ = one.request(id(2), Bytes::from_static(b"abandoned"), TIMEOUT) => {}
            () = std::future::ready(()) => {}
        }
    }
}

#[tokio::test]
async fn drain_refuses_small_and_large_requests() {
    let testbed = Testbed::new();
    let (one, two, _) = echo_pair(&testbed);
    let request = |bytes| one.request(id(2), vec![0; bytes].into(), TIMEOUT);
    tokio::try_join!(request(1), request(1)).unwrap();
    two.drain().await;
    // The large ones exceed the stream's flow control window.
    for bytes in [1, 8 << 20, 1, 8 << 20] {
        let response = request(bytes).await;
        assert!(
            matches!(response, Err(RequestError::Refused { .. })),
            "{response:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_large_or_failing_request_delays_no_other_in_its_channel() {
    let testbed = Testbed::new();
    let (one, two) = (testbed.network(1), testbed.network(2));
    two.start(Hooks::new(|_, _| {}).on_request(|_, request: Bytes| async move {
        match request.as_ref() {
            b"wait" => std::future::pending().await,
            b"panic" => panic!("the handler fails"),
            b"large" => vec![7; 8 << 20].into(),
            _ => request,
        }
    }));
    introduce(&one, 2, &two);
    let call = |request: &'static [u8]| one.request(id(2), Bytes::from_static(request), LARGE_TIMEOUT);
    let others = async { tokio::join!(call(b"large"), call(b"panic"), call(b"small")) };
    let (large, failed, small) = tokio::select! {
        biased;
        response = call(b"wait") => panic!("{response:?}"),
        others = others => others,
    };
    assert!(large.unwrap() == vec![7; 8 << 20]);
    assert!(failed.unwrap_err().to_string().contains("its handler failed"));
    assert_eq!(small, Ok(Bytes::from_static(b"small")));
}

#[test]
fn read_index_is_served_while_the_runtime_of_the_handlers_is_busy() {
    let testbed = Testbed::new();
    // Nothing drives this runtime.
    let busy = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let leader = {
        let _context = busy.enter();
        testbed.network(2)
    };
    leader.start(Hooks::new(|_, _| {}).on_request(|_, request| async { request }));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let follower = testbed.network(1);
        introduce(&follower, 2, &leader);
        let call = |pool| follower.request_in(pool, id(2), Bytes::from_static(b"index"), TIMEOUT);
        tokio::select! {
            biased;
            response = call(Pool::Bulk) => panic!("{response:?}"),
            response = call(Pool::ReadIndex) => assert_eq!(response, Ok(Bytes::from_static(b"index"))),
        }
    });
}
