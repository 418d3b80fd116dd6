//! A superseded incarnation of a group acknowledges no writes. If the admin accepted split brain, or declared a process
//! gone that was only unreachable, that process is exempt until it learns of the failover.

use super::Evidence;
use super::clocks::may_have_undetected_drift;
use crate::forced_failover::MAX_RESPONSE_DELAY;
use crate::history::{Completion, Invocation};
use crate::world::{SECOND, Time};

/// How long a leader may keep its failover lease after a clock begins to drift out of bounds: the detection time, plus
/// a 4 s lease on a clock that may be 35 % slow.
const DRIFT_GRACE: Time = 12 * SECOND;

pub(super) fn check(evidence: &Evidence<'_>) -> Result<(), String> {
    for operation in &evidence.history.operations {
        let is_write = !matches!(
            operation.invocation,
            Invocation::Read | Invocation::ReadAtLeast { .. } | Invocation::ReadWithin(_)
        );
        let is_acknowledged = matches!(
            operation.completion,
            Completion::Done | Completion::Incremented(_)
        );
        let (Some(at), Some(ended), true) = (operation.at, operation.ended, is_write && is_acknowledged)
        else {
            continue;
        };
        let forced = evidence.history.forced.get(&operation.object.group);
        for forced in forced.into_iter().flatten() {
            let is_after = ended > forced.at + MAX_RESPONSE_DELAY && forced.incarnation > at.incarnation;
            let is_excused_by_drift = may_have_undetected_drift(evidence, (ended, ended), DRIFT_GRACE);
            // A host that missed an earlier decision has missed this one too.
            let mut decisions = evidence.decisions.values().filter(|decision| {
                decision.group == operation.object.group && decision.incarnation > at.incarnation
            });
            let mut is_excused_by_admin =
                || decisions.any(|decision| evidence.force_requests.allows_split_brain(decision, ended));
            if is_after && !is_excused_by_drift && forced.discards(at) && !is_excused_by_admin() {
                return Err(format!(
                    "{operation:?} was acknowledged after its incarnation was superseded: {forced:?}"
                ));
            }
        }
    }
    Ok(())
}
