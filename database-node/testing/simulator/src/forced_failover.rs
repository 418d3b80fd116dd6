//! Tracks forced failovers: the requests, the decisions, and the hosts that may not know of a decision yet.

use std::collections::BTreeMap;

use pliantdb_cluster::Incarnation;
use pliantdb_cluster::meta::Consent;
use pliantdb_cluster::node::{NodeResponse, Refusal};
use pliantdb_core::GroupId;

use crate::world::{MS, SECOND, Time};

/// An upper bound on the time that a response is in flight.
pub(crate) const MAX_RESPONSE_DELAY: Time = 2 * MS;
/// How long a request with an unknown outcome may still lead to a decision.
const MAX_DECISION_DELAY: Time = 60 * SECOND;

/// The outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Unknown,
    Decided {
        /// When the response arrived.
        at: Time,
    },
    Refused,
}

/// An admin's request for a forced failover.
#[derive(Debug, Clone)]
struct ForceRequest {
    token: u64,
    at: Time,
    /// The host that received the request.
    host: usize,
    consent: Consent,
    /// Whether the request was to force the meta group.
    is_meta: bool,
    outcome: Outcome,
}

/// All requests for forced failovers.
#[derive(Debug, Default)]
pub struct ForceRequests {
    requests: Vec<ForceRequest>,
}

/// A host that has a replica of a group and may not know that the group was forced.
#[derive(Debug, Clone)]
pub(crate) struct StaleHost {
    pub(crate) host: usize,
    /// For each other host, the last time at which it considered this host unreachable.
    pub(crate) unreachable_until: BTreeMap<usize, Time>,
    /// When the host learned of the decision or its process ended. A new process catches up before it participates.
    pub(crate) ended: Option<Time>,
}

/// A decision to force a failover of a group.
#[derive(Debug, Clone)]
pub struct Decision {
    pub(crate) group: GroupId,
    /// The group's new incarnation.
    pub(crate) incarnation: Incarnation,
    /// When the first node applied the decision.
    pub(crate) at: Time,
    /// Whether the meta group was forced too. An absent member then keeps acting on its old state, even after a
    /// restart.
    pub(crate) includes_meta: bool,
    /// Whether a switch was in progress and the group had no earlier unconfirmed forced failover.
    pub(crate) is_during_switch: bool,
    pub(crate) stale_hosts: Vec<StaleHost>,
}

/// Decisions, ordered by group and incarnation.
pub type Decisions = BTreeMap<(GroupId, Incarnation), Decision>;

impl ForceRequests {
    pub(crate) fn record(&mut self, token: u64, at: Time, host: usize, consent: Consent, is_meta: bool) {
        self.requests.push(ForceRequest {
            token,
            at,
            host,
            consent,
            is_meta,
            outcome: Outcome::Unknown,
        });
    }

    /// Records a response if it belongs to one of these requests.
    pub(crate) fn handle_response(&mut self, token: u64, at: Time, response: &NodeResponse) {
        let mut requests = self.requests.iter_mut();
        if let Some(request) = requests.find(|request| request.token == token) {
            request.outcome = match response {
                NodeResponse::Changed(Ok(_)) => Outcome::Decided { at },
                NodeResponse::Refused(Refusal::OutcomeUnknown) => Outcome::Unknown,
                _ => Outcome::Refused,
            };
        }
    }

    /// The requests that may have led to a decision.
    fn causes_of<'a>(&'a self, decision: &'a Decision) -> impl Iterator<Item = &'a ForceRequest> {
        self.requests.iter().filter(|request| request.led_to(decision))
    }

    /// Whether an admin may have requested a decision.
    #[must_use]
    pub fn may_have_caused(&self, decision: &Decision) -> bool {
        self.causes_of(decision).next().is_some()
    }

    /// Whether an old incarnation may have acknowledged writes as late as `until`. It may if the admin accepted split
    /// brain, or declared a process gone that was only unreachable.
    #[must_use]
    pub fn allows_split_brain(&self, decision: &Decision, until: Time) -> bool {
        let is_accepted = self
            .causes_of(decision)
            .any(|request| request.consent == Consent::AcceptSplitBrain);
        let may_continue = |stale: &StaleHost| {
            let was_unreachable = |request: &ForceRequest| {
                let unreachable_until = stale.unreachable_until.get(&request.host);
                unreachable_until.is_some_and(|until| *until >= request.at)
            };
            let is_unreachable = self.causes_of(decision).any(was_unreachable);
            let is_in_time = stale
                .ended
                .is_none_or(|ended| until <= ended + MAX_RESPONSE_DELAY);
            is_in_time && (is_unreachable || is_accepted || decision.includes_meta)
        };
        decision.at <= until && decision.stale_hosts.iter().any(may_continue)
    }
}

impl ForceRequest {
    fn led_to(&self, decision: &Decision) -> bool {
        let is_before = self.at <= decision.at;
        // A node that forced the meta group may pass its decision to the others at any later time.
        if self.is_meta || decision.includes_meta {
            return is_before && self.is_meta && decision.includes_meta;
        }
        is_before
            && match self.outcome {
                Outcome::Unknown => decision.at <= self.at + MAX_DECISION_DELAY,
                Outcome::Decided { at } => decision.at <= at && at <= decision.at + MAX_DECISION_DELAY,
                Outcome::Refused => false,
            }
    }
}

#[cfg(test)]
mod tests {
    use pliantdb_cluster::NodeId;
    use pliantdb_cluster::meta::{MetaOutcome, MetaRejection};

    use super::*;

    /// A decision at 10 s. Host 1 was always reachable; host 2 was unreachable until 8 s.
    fn decision() -> Decision {
        let stale = |host, unreachable_until| StaleHost {
            host,
            unreachable_until: BTreeMap::from([(0, unreachable_until)]),
            ended: None,
        };
        Decision {
            group: GroupId::new(1),
            incarnation: Incarnation::FIRST.next(NodeId::new(1)),
            at: 10 * SECOND,
            includes_meta: false,
            is_during_switch: false,
            stale_hosts: vec![stale(1, 0), stale(2, 8 * SECOND)],
        }
    }

    fn requests_with(at: Time, consent: Consent) -> ForceRequests {
        let mut requests = ForceRequests::default();
        requests.record(1, at, 0, consent, false);
        requests
    }

    #[test]
    fn only_requests_that_may_have_caused_a_decision_count() {
        let (decision, until) = (decision(), 11 * SECOND);
        assert!(
            !ForceRequests::default().may_have_caused(&decision)
                && !ForceRequests::default().allows_split_brain(&decision, until)
        );
        let mut requests = requests_with(7 * SECOND, Consent::AcceptSplitBrain);
        assert!(
            requests.allows_split_brain(&decision, until),
            "the outcome is unknown"
        );
        requests.handle_response(1, 10 * SECOND, &NodeResponse::Changed(Ok(MetaOutcome::Done)));
        assert!(requests.allows_split_brain(&decision, until));
        let refusal = NodeResponse::Changed(Err(MetaRejection::NothingToDo));
        requests.handle_response(1, 10 * SECOND, &refusal);
        assert!(!requests.may_have_caused(&decision) && !requests.allows_split_brain(&decision, until));
        let later = requests_with(10 * SECOND + 1, Consent::AcceptSplitBrain);
        assert!(!later.may_have_caused(&decision) && !later.allows_split_brain(&decision, until));
        let mut earlier = requests_with(7 * SECOND, Consent::AcceptSplitBrain);
        earlier.handle_response(1, 9 * SECOND, &NodeResponse::Changed(Ok(MetaOutcome::Done)));
        assert!(
            !earlier.may_have_caused(&decision),
            "the request led to an earlier decision"
        );
    }

    #[test]
    fn reachable_host_declared_gone_must_be_fenced() {
        let mut decision = decision();
        let until = 11 * SECOND;
        assert!(requests_with(7 * SECOND, Consent::ProcessGone).allows_split_brain(&decision, until));
        assert!(!requests_with(9 * SECOND, Consent::ProcessGone).allows_split_brain(&decision, until));
        decision.stale_hosts.pop();
        assert!(!requests_with(7 * SECOND, Consent::ProcessGone).allows_split_brain(&decision, until));
        assert!(requests_with(7 * SECOND, Consent::AcceptSplitBrain).allows_split_brain(&decision, until));
    }

    #[test]
    fn split_brain_ends_when_hosts_learn_of_the_decision() {
        let mut decision = decision();
        for stale in &mut decision.stale_hosts {
            stale.ended = Some(12 * SECOND);
        }
        let requests = requests_with(7 * SECOND, Consent::AcceptSplitBrain);
        assert!(requests.allows_split_brain(&decision, 12 * SECOND + MAX_RESPONSE_DELAY));
        assert!(!requests.allows_split_brain(&decision, 12 * SECOND + MAX_RESPONSE_DELAY + 1));
    }
}
