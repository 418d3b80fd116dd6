//! How many nodes can go.

use pliantdb_core::admin::capacity::{Projection, Sample};

use crate::{CRITICAL_PERCENT, DAY, HOUR, Input, Resize, percent};

/// The remaining nodes must stay below this part of each target, so that noise does not bring the others back. The size of
/// the data varies less than the load.
const DISK_MARGIN: f64 = 0.95;
const CPU_MARGIN: f64 = 0.85;
/// Old samples can be twelve hours apart. With a longer gap, the cluster was not running.
const MAX_GAP: u64 = 13 * HOUR;
/// The projections cover the load of this period.
const WEEK: u64 = 7 * DAY;

pub(crate) fn decide(input: &Input<'_>) -> Option<Resize> {
    let (policy, status, usable) = (input.policy, input.status, input.usable_bytes()?);
    if status.nodes.iter().any(|node| node.disk.is_none()) {
        return None;
    }
    let mut smaller = status.projections.iter().filter(|projection| {
        let is_even =
            projection.nodes.is_multiple_of(input.zones.max(1)) || projection.nodes == policy.min_nodes;
        is_even && (policy.min_nodes..input.nodes).contains(&projection.nodes)
    });
    let resize = |projection: &Projection, cause: String, needed_bytes: u64| Resize {
        nodes: projection.nodes,
        growths: input.growths(needed_bytes.max(1)),
        reason: format!(
            "scale from {} to {} nodes, because {cause}; afterwards the fullest disk is at {}%, and the CPU at {}% at the week's peak",
            input.nodes,
            projection.nodes,
            percent(projection.disk_bytes as f64, usable),
            projection.cpu_percent
        ),
    };
    if input.nodes > policy.max_nodes {
        let allowed = smaller.rfind(|projection| projection.nodes <= policy.max_nodes)?;
        let bytes = allowed.disk_bytes as f64 * input.growth_factor(input.horizon());
        let cause = format!("autoscaling.maxNodes is {}", policy.max_nodes);
        return (u64::from(percent(bytes, usable)) < CRITICAL_PERCENT)
            .then(|| resize(allowed, cause, bytes as u64));
    }
    let (data_factor, load_factor) = peak_factors(input)?;
    let growth = input.growth_factor(input.horizon() + policy.scale_in_after);
    let needed = |projection: &Projection| {
        (projection.disk_bytes as f64 * data_factor.max(growth) / DISK_MARGIN) as u64
    };
    let smallest = smaller.find(|projection| {
        needed(projection) <= input.target_bytes(usable)
            && f64::from(projection.cpu_percent) * load_factor <= f64::from(policy.cpu_percent) * CPU_MARGIN
    })?;
    let cause = "the data and the load have stayed low".to_owned();
    Some(resize(smallest, cause, needed(smallest)))
}

/// The highest data size and load within `scale_in_after`, relative to those of the projections. `None` unless that whole
/// period was measured, and no node was added in it.
fn peak_factors(input: &Input<'_>) -> Option<(f64, f64)> {
    let (history, now) = (&input.status.history, input.status.history.last()?);
    let since = |seconds: u64| {
        let start = now.unix_seconds.checked_sub(seconds)?;
        let before = history.partition_point(|sample| sample.unix_seconds <= start);
        history.get(before.checked_sub(1)?..)
    };
    let period = since(input.policy.scale_in_after)?;
    let has_gap = period
        .windows(2)
        .any(|pair| pair[1].unix_seconds - pair[0].unix_seconds > MAX_GAP);
    if has_gap || period.iter().any(|sample| sample.nodes < input.nodes) {
        return None;
    }
    let peak_load = |samples: &[Sample]| {
        let mut loads = samples.iter().map(|sample| sample.peak_load_millicores);
        loads.try_fold(1, |peak: u64, load| Some(peak.max(load?)))
    };
    let week = since(WEEK.min(input.policy.scale_in_after))?;
    // The first sample's peak precedes the period.
    let peak_data = period.iter().skip(1).map(|sample| sample.peak_data_bytes).max()?;
    Some((
        peak_data.max(period[0].data_bytes) as f64 / now.data_bytes.max(1) as f64,
        peak_load(period)? as f64 / peak_load(week)? as f64,
    ))
}
