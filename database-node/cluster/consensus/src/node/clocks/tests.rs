use proptest::prelude::*;

use super::*;

const PEER: NodeId = NodeId::new(2);
const MS: u64 = 1_000_000;

/// The result of sampling, every 300 ms, a peer clock that runs `ppm` faster than the local one. The request and
/// response delays cycle through `delays`.
struct Simulation {
    clocks: Clocks,
    reported: Vec<i64>,
    /// When it was first trusted.
    trusted: Option<u64>,
    ever_drifted: bool,
    is_trusted: bool,
}

fn simulate(ppm: i64, seconds: u64, delays: &[(u64, u64)]) -> Simulation {
    let mut clocks = Clocks::new(Instant::default(), &Timing::default());
    let (mut reported, mut trusted, mut ever_drifted, mut is_trusted) = (Vec::new(), None, false, false);
    let mut samples = Vec::new();
    for (round, (request_delay, response_delay)) in (0..seconds * 10 / 3).zip(delays.iter().cycle()) {
        let sent = 5_000 * MS + round * 300 * MS;
        let read = sent + request_delay;
        let peer_time = 77_000 * MS + (i128::from(read) * i128::from(1_000_000 + ppm) / 1_000_000) as u64;
        let received = Instant::from_nanos(read + response_delay);
        let (sent, peer_time) = (Instant::from_nanos(sent), Instant::from_nanos(peer_time));
        samples.push(Sample {
            sent,
            peer_time,
            received,
        });
    }
    samples.sort_by_key(|sample| sample.received);
    for sample in samples {
        reported.extend(clocks.record(PEER, sample));
        is_trusted = clocks.trusts(PEER, sample.received);
        if is_trusted {
            trusted.get_or_insert(sample.received.nanos() - 5_000 * MS);
        }
        ever_drifted |= clocks.is_drifting(PEER);
    }
    Simulation {
        clocks,
        reported,
        trusted,
        ever_drifted,
        is_trusted,
    }
}

#[test]
fn accurate_clock_is_trusted_quickly_and_drifting_clock_never() {
    let lan = [(MS / 2, MS / 2)];
    let busy = [(MS, 2 * MS), (8 * MS, 6 * MS), (MS, 30 * MS)];
    let far = [(35 * MS, 40 * MS)];
    // The drift, the network delays, and the milliseconds within which the clock must be trusted, if ever.
    for (ppm, delays, trusted) in [
        (0, &lan[..], Some(400)),
        (20_000, &lan[..], Some(400)),
        (-19_000, &lan[..], Some(400)),
        (0, &busy[..], Some(2_000)),
        (20_000, &busy[..], Some(3_000)),
        (0, &far[..], Some(6_000)),
        (20_000, &far[..], Some(16_000)),
        (40_400, &lan[..], None),
        (-40_400, &lan[..], None),
        (40_400, &busy[..], None),
        (-40_400, &far[..], None),
        (100_000, &far[..], None),
    ] {
        let simulation = simulate(ppm, 30, delays);
        match trusted {
            Some(within) => {
                let took = simulation.trusted.map(|nanos| nanos / MS);
                assert!(
                    took.is_some_and(|took| took <= within),
                    "{ppm} {delays:?}: {took:?}"
                );
                assert!(
                    simulation.is_trusted && !simulation.ever_drifted,
                    "{ppm} {delays:?}"
                );
            }
            None => {
                assert_eq!(simulation.trusted, None, "{ppm} {delays:?}");
                assert_eq!(
                    simulation.reported.len(),
                    1,
                    "drift is reported once: {:?}",
                    simulation.reported
                );
                let off_by = simulation.reported[0] - ppm;
                assert!(off_by.abs() < ppm.abs(), "{:?} of {ppm}", simulation.reported);
            }
        }
    }
}

#[test]
fn trust_expires_without_new_samples() {
    let simulation = simulate(0, 10, &[(MS, MS)]);
    let last = 15_000 * MS;
    assert!(simulation.clocks.trusts(PEER, Instant::from_nanos(last)));
    assert!(
        !simulation
            .clocks
            .trusts(PEER, Instant::from_nanos(last + 17_000 * MS))
    );
}

#[test]
fn restarted_peer_is_measured_again() {
    let mut clocks = simulate(0, 10, &[(MS, MS)]).clocks;
    let sample = |sent: u64, peer_time: u64| Sample {
        sent: Instant::from_nanos(sent * MS),
        peer_time: Instant::from_nanos(peer_time * MS),
        received: Instant::from_nanos((sent + 2) * MS),
    };
    assert_eq!(
        clocks.record(PEER, sample(16_000, 3)),
        None,
        "a restarted clock is not drift"
    );
    assert!(!clocks.is_drifting(PEER) && !clocks.trusts(PEER, Instant::from_nanos(16_002 * MS)));
    assert_eq!(clocks.record(PEER, sample(17_000, 1_003)), None);
    assert!(clocks.trusts(PEER, Instant::from_nanos(17_002 * MS)));
}

#[test]
fn onset_of_drift_is_detected() {
    let mut clocks = simulate(0, 30, &[(MS, MS)]).clocks;
    let (began, mut peer_time) = (36_000 * MS, 77_000 * MS + 36_000 * MS);
    for round in 1..=40 {
        peer_time += 300 * MS * 11 / 10;
        let sent = Instant::from_nanos(began + round * 300 * MS);
        let received = sent.after(Duration::from_millis(2));
        clocks.record(
            PEER,
            Sample {
                sent,
                peer_time: Instant::from_nanos(peer_time),
                received,
            },
        );
        if clocks.is_drifting(PEER) {
            assert!(round <= 7, "detected only after {round} samples");
            return;
        }
    }
    panic!("the drift was not detected");
}

proptest! {
    /// A clock within the bound is never reported, whatever the network delay.
    #[test]
    fn accurate_clock_is_never_reported(
        ppm in -19_800_i64..=20_200,
        delays in prop::collection::vec((0..5_000 * MS, 0..5_000 * MS), 1..40),
    ) {
        let simulation = simulate(ppm, 60, &delays);
        prop_assert!(!simulation.ever_drifted && simulation.reported.is_empty());
    }

    /// With a round trip of at most 50 ms, such a clock is trusted within 16 s and stays trusted.
    #[test]
    fn accurate_clock_is_trusted(
        ppm in -19_800_i64..=20_200,
        delays in prop::collection::vec((0..25 * MS, 0..25 * MS), 1..40),
    ) {
        let simulation = simulate(ppm, 40, &delays);
        prop_assert!(simulation.trusted.is_some_and(|trusted| trusted <= 16_000 * MS));
        prop_assert!(simulation.is_trusted);
    }

    /// A clock at twice the bound is never trusted, whatever the delay. With a round trip of at most 50 ms, it is
    /// reported within 16 s.
    #[test]
    fn drifting_clock_is_never_trusted(
        drift in 40_400_i64..200_000,
        is_slow in any::<bool>(),
        delays in prop::collection::vec((0..5_000 * MS, 0..5_000 * MS), 1..40),
    ) {
        let ppm = if is_slow { -drift } else { drift };
        prop_assert_eq!(simulate(ppm, 60, &delays).trusted, None);
        let near: Vec<(u64, u64)> = delays.iter().map(|(request_delay, response_delay)| (request_delay / 200, response_delay / 200)).collect();
        prop_assert!(simulate(ppm, 16, &near).ever_drifted);
    }
}

proptest! {
    /// Also if the restart is quick, and a message of the previous process arrives late.
    #[test]
    fn restart_with_a_distant_origin_is_never_reported(
        days in 1_u64..10_000,
        is_earlier in any::<bool>(),
        downtime in 0..20_000 * MS,
        delay in 0..1_000 * MS,
    ) {
        let (old, distance) = (1_u64 << 60, days * 86_400_000 * MS);
        let new = if is_earlier { old - distance } else { old + distance };
        let mut clocks = Clocks::new(Instant::default(), &Timing::default());
        let mut received = 0;
        for round in 0..80 {
            let sent = round * 300 * MS + if round < 10 { 0 } else { downtime };
            received = sent + 2 * MS + if (9..11).contains(&round) { delay } else { 0 };
            let origin = if round < 10 || round == 12 { old } else { new };
            let [sent, peer_time, received] = [sent, origin + sent + MS, received].map(Instant::from_nanos);
            prop_assert_eq!(clocks.record(PEER, Sample { sent, peer_time, received }), None);
        }
        prop_assert!(clocks.trusts(PEER, Instant::from_nanos(received)));
    }
}
