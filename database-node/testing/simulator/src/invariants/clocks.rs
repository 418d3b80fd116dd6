//! A node does not trust a clock that drifts out of bounds against its own, and never reports one that is within
//! bounds.

use super::Evidence;
use crate::world::{Host, SECOND, Time, World};

/// Twice the maximum relative drift of two healthy clocks, in parts per million. A smaller drift may go undetected.
const DETECTABLE_PPM: i128 = 40_400;
/// The maximum drift of a healthy clock, in parts per million.
const MAX_DRIFT_PPM: u64 = 10_000;
/// A measurement counts for 16 s and its result for another 16 s, on a clock that may be 35 % slow.
const DETECTION_TIME: Time = 50 * SECOND;
/// How long two clocks must have been healthy before a drift report is a false positive. It covers the measurement
/// window plus network and queueing delays.
const HEALTHY_PERIOD: Time = 40 * SECOND;

pub(super) fn check(evidence: &Evidence<'_>) -> Result<(), String> {
    if let Some(violation) = evidence.trusted_drift {
        return Err(violation.to_owned());
    }
    for drift in evidence.drifts {
        let machines = [drift.by, drift.of].map(|host| evidence.hosts.get(host));
        let are_healthy = machines
            .into_iter()
            .flatten()
            .all(|machine| was_healthy(machine, drift.at));
        if are_healthy {
            return Err(format!(
                "drift was reported although both clocks were healthy: {drift:?}"
            ));
        }
    }
    Ok(())
}

/// Whether a clock began to drift out of bounds during an operation, or at most `within` before it. Detection takes
/// time, and guarantees that rely on clocks need not hold until then.
pub(super) fn may_have_undetected_drift(
    evidence: &Evidence<'_>,
    (began, ended): (Time, Time),
    within: Time,
) -> bool {
    let mut rates = evidence.hosts.iter().flat_map(|machine| machine.clock.rates());
    rates.any(|(since, rate)| {
        let is_in_time = *since <= ended && began < since.saturating_add(within);
        *since > 0 && is_in_time && !is_healthy(*rate)
    })
}

fn is_healthy(rate: u64) -> bool {
    (1_000_000 - MAX_DRIFT_PPM..=1_000_000 + MAX_DRIFT_PPM).contains(&rate)
}

/// Whether a host's clock was healthy throughout [`HEALTHY_PERIOD`] before `at`.
fn was_healthy(machine: &Host, at: Time) -> bool {
    let rates = machine.clock.rates();
    let ends = rates.iter().skip(1).map(|(since, _)| *since).chain([Time::MAX]);
    let during = rates
        .iter()
        .zip(ends)
        .filter(|((since, _), until)| *since < at && until.saturating_add(HEALTHY_PERIOD) > at);
    during.into_iter().all(|((_, rate), _)| is_healthy(*rate))
}

/// Finds a node that trusts a clock that has long been out of bounds against its own.
pub(crate) fn find_trusted_drift(world: &World) -> Option<String> {
    world.hosts.iter().enumerate().find_map(|(by, observer)| {
        let process = observer.process.as_ref()?;
        let now = observer.clock.now(world.now());
        world.hosts.iter().enumerate().find_map(|(of, machine)| {
            let node = machine.node.filter(|_| by != of)?;
            let ((own_since, own), (since, rate)) = (observer.clock.rate(), machine.clock.rate());
            let since = since.max(own_since);
            let is_known = observer.started >= since || world.now() - since >= DETECTION_TIME;
            let ppm = (i128::from(rate) - i128::from(own)) * 1_000_000 / i128::from(own);
            (is_known && ppm.abs() > DETECTABLE_PPM && process.node.trusts_clock_of(node, now)).then(|| {
                format!(
                    "host {by} trusts the clock of host {of}, which runs {ppm} ppm faster, at {} s",
                    world.now() / SECOND
                )
            })
        })
    })
}
