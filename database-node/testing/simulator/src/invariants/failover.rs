//! No automatic failover happens during a switch.

use super::Evidence;

pub(super) fn check(evidence: &Evidence<'_>) -> Result<(), String> {
    let mut during_switch = evidence
        .decisions
        .values()
        .filter(|decision| decision.is_during_switch);
    match during_switch.find(|decision| !evidence.force_requests.may_have_caused(decision)) {
        Some(decision) => Err(format!(
            "a group was forced during a switch without an admin request: {decision:?}"
        )),
        None => Ok(()),
    }
}
