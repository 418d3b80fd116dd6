//! Tests of target selection, retries and final failures.

use std::collections::BTreeMap;

use pliantdb_core::{Precondition, Revision, SlotCount, Timestamp};

use super::*;
use crate::meta::{MetaCommand, Mode, NodeRecord, NodeState};
use crate::node::Refusal;

const GROUP: GroupId = GroupId::new(1);
/// The routing node, which is not among the replicas in the meta state.
const LOCAL: u32 = 9;

fn node(number: u32) -> NodeId {
    NodeId::new(number)
}

fn client_id() -> RequestId {
    RequestId::new(1, 1)
}

fn ambiguous() -> Failure {
    Failure::Ambiguous("no response".to_owned())
}

fn retryable() -> Failure {
    Failure::retryable("busy".to_owned())
}

fn redirect(leader: u32) -> Failure {
    Failure::NotLeader(Some(node(leader)))
}

fn expired() -> Error {
    let (id, now) = (client_id(), 1_000_000);
    Rejection::RequestExpired { id, now }.into()
}

fn revision(millis: u64) -> Revision {
    Revision::at(Timestamp::at_millis(millis))
}

fn conflict(wanted: Precondition, current: Option<Revision>) -> Error {
    let id = "a".parse().unwrap();
    Rejection::PreconditionFailed { id, wanted, current }.into()
}

fn disk_full() -> Error {
    Error::DiskFull("full".to_owned())
}

/// One database with replicas on nodes 1 to 3, and node 1 as its assigned leader.
fn meta() -> Meta {
    let first_node = NodeRecord {
        name: "node-1".to_owned(),
        token: 1,
        attributes: BTreeMap::new(),
        state: NodeState::Active,
        apply_version: 1,
    };
    let mut meta = Meta::bootstrap(7, first_node);
    let join = |token| MetaCommand::AddNode {
        name: format!("node-{token}"),
        token,
        attributes: BTreeMap::new(),
        apply_version: 1,
    };
    let create = MetaCommand::CreateDatabase {
        name: "shop".parse().unwrap(),
        slots: SlotCount::default(),
    };
    for (index, command) in (2..).zip([join(2), join(3), create]) {
        meta.apply(&command, index).unwrap();
    }
    meta
}

/// A route and the state of its node.
struct Request {
    route: Route,
    cache: LeaderCache,
    meta: Meta,
    has_replica: bool,
    generated_ids: u128,
}

impl Request {
    fn new(access: Access) -> Self {
        Self {
            route: Route::new(node(LOCAL), GROUP, access),
            cache: LeaderCache::default(),
            meta: meta(),
            has_replica: true,
            generated_ids: 0,
        }
    }

    /// A request on a follower of node 2.
    fn on_follower(access: Access) -> Self {
        let mut request = Self::new(access);
        request.cache.observe(Some((node(2), 5)));
        request
    }

    /// A request on a node without a replica, for a group in which nodes 1 to 3 vote and node 2 leads.
    fn beside_a_quorum(access: Access) -> Self {
        let mut request = Self::on_follower(access);
        request.has_replica = false;
        let switch = MetaCommand::Switch { to: Mode::Quorum };
        request.meta.apply(&switch, 5).unwrap();
        request
    }

    fn attempt(&mut self) -> Attempt {
        self.route.next(&self.cache, &self.meta, self.has_replica, || {
            self.generated_ids += 1;
            RequestId::new(2, self.generated_ids)
        })
    }

    fn fail(&mut self, failure: Failure) -> Result<Duration, Failure> {
        self.route.failed(failure, &mut self.cache, Duration::ZERO)
    }

    /// Makes an attempt that fails and is retried.
    fn retry(&mut self, failure: Failure) -> Attempt {
        let attempt = self.attempt();
        self.fail(failure).unwrap();
        attempt
    }

    /// Makes an attempt that fails at the deadline, and returns the final failure.
    fn time_out(&mut self, failure: Failure) -> Failure {
        self.attempt();
        self.route
            .failed(failure, &mut self.cache, RETRY_TIMEOUT)
            .unwrap_err()
    }
}

#[test]
fn read_goes_to_another_replica_only_while_the_leader_is_much_busier() {
    let spread = |access, in_flight: [Option<usize>; 3]| {
        let mut request = Request::beside_a_quorum(access);
        let in_flight = |node: NodeId| in_flight[node.get() as usize - 1];
        request.route.spread(&request.cache, &request.meta, in_flight);
        let first = request.attempt().target;
        request.route.succeeded(&mut request.cache);
        assert_eq!(request.cache.leader(), Some(node(2)));
        if first == node(2) {
            return (2, 2);
        }
        request.fail(redirect(2)).unwrap();
        request.route.spread(&request.cache, &request.meta, in_flight);
        (first.get(), request.attempt().target.get())
    };
    assert_eq!(spread(Access::Read, [Some(0), Some(4), Some(0)]), (2, 2));
    assert_eq!(spread(Access::Read, [Some(20), Some(40), Some(20)]), (2, 2));
    assert_eq!(spread(Access::Read, [Some(9), Some(40), Some(3)]), (3, 2));
    assert_eq!(spread(Access::Read, [Some(9), Some(40), None]), (1, 2));
    assert_eq!(spread(Access::LeaderRead, [Some(0), Some(40), Some(0)]).0, 2);
}

#[test]
fn replica_that_fails_a_spread_read_is_passed_over_for_a_while() {
    let mut request = Request::beside_a_quorum(Access::Read);
    let unused = request.route.clone();
    let target = |request: &mut Request| {
        request.route = unused.clone();
        let in_flight = |node: NodeId| Some([9, 40, 0][node.get() as usize - 1]);
        request.route.spread(&request.cache, &request.meta, in_flight);
        request.attempt().target
    };
    assert_eq!(target(&mut request), node(3));
    request.fail(redirect(2)).unwrap();
    for _ in 0..=AVOIDED_REQUESTS {
        assert_eq!(target(&mut request), node(1));
        request.route.succeeded(&mut request.cache);
    }
    assert_eq!(target(&mut request), node(3));
}

#[test]
fn local_redirect_is_followed_immediately_and_remote_redirect_backs_off() {
    let mut request = Request::new(Access::LeaderRead);
    assert_eq!(request.attempt().target, node(LOCAL));
    assert_eq!(request.fail(redirect(2)), Ok(Duration::ZERO));
    assert_eq!(request.attempt().target, node(2));
    assert_eq!(request.fail(redirect(3)), Ok(INITIAL_BACKOFF));
    assert_eq!(request.attempt().target, node(3));
    assert!(matches!(request.time_out(redirect(2)), Failure::Retryable(_)));
}

#[test]
fn redirect_to_the_target_or_the_routing_node_clears_the_cache() {
    for hint in [2, LOCAL] {
        let mut request = Request::on_follower(Access::LeaderRead);
        assert_eq!(request.retry(redirect(hint)).target, node(2));
        assert_eq!(request.cache.leader(), None);
        assert_eq!(request.attempt().target, node(LOCAL));
    }
}

#[test]
fn replica_read_stays_local_unless_redirected() {
    let mut request = Request::on_follower(Access::Read);
    assert_eq!(request.retry(redirect(2)).target, node(LOCAL));
    assert_eq!(request.retry(retryable()).target, node(2));
    assert_eq!(request.attempt().target, node(LOCAL));
    request.route.succeeded(&mut request.cache);
    assert_eq!(
        request.cache.leader(),
        None,
        "a local read does not identify the leader"
    );
}

#[test]
fn node_without_a_replica_rotates_through_the_replicas() {
    let mut request = Request::new(Access::LeaderRead);
    request.has_replica = false;
    let targets = [(); 4].map(|()| request.retry(retryable()).target);
    assert_eq!(targets, [1, 2, 3, 1].map(node));
    let target = request.attempt().target;
    request.route.succeeded(&mut request.cache);
    assert_eq!(request.cache.leader(), Some(target));
}

#[test]
fn failure_keeps_a_leader_that_was_elected_during_the_attempt() {
    let mut request = Request::on_follower(Access::LeaderRead);
    request.attempt();
    request.cache.observe(Some((node(3), 6)));
    request.fail(ambiguous()).unwrap();
    assert_eq!(request.attempt().target, node(3));
}

#[test]
fn lagging_replica_does_not_report_a_leader_change() {
    let mut request = Request::on_follower(Access::LeaderRead);
    request.retry(redirect(3));
    let (earlier, mut cache) = (request.cache, request.cache);
    for elected in [Some((node(2), 5)), None, Some((node(3), 6))] {
        cache.observe(elected);
        assert_eq!(cache.leader(), Some(node(3)));
        assert_eq!(cache.successor(node(3), &earlier), None);
    }
    cache.observe(Some((node(1), 7)));
    assert_eq!(cache.successor(node(3), &earlier), Some(node(1)));
}

#[test]
fn backoff_doubles_up_to_the_maximum() {
    let mut request = Request::new(Access::LeaderRead);
    for millis in [5, 10, 20, 40, 80, 160, 250, 250] {
        request.attempt();
        assert_eq!(request.fail(retryable()), Ok(Duration::from_millis(millis)));
    }
}

#[test]
fn route_without_retries_follows_only_the_local_redirect() {
    let mut request = Request::new(Access::Idempotent);
    request.route = request.route.without_retries();
    request.retry(redirect(2));
    assert_eq!(request.attempt().target, node(2));
    assert!(matches!(request.fail(redirect(3)), Err(Failure::Retryable(_))));
}

#[test]
fn write_keeps_its_id_across_attempts() {
    for (given, sent) in [(Some(client_id()), client_id()), (None, RequestId::new(2, 1))] {
        let mut request = Request::on_follower(Access::Write(given));
        for (target, failure) in [(2, ambiguous()), (LOCAL, redirect(3)), (3, ambiguous())] {
            let attempt = request.retry(failure);
            assert_eq!(
                (attempt.target, attempt.id, attempt.is_repeatable),
                (node(target), Some(sent), true)
            );
        }
    }
}

#[test]
fn ambiguous_attempt_without_an_id_is_not_retried() {
    for mut request in [
        Request::new(Access::Write(None)),
        Request::on_follower(Access::NonIdempotent),
    ] {
        let attempt = request.attempt();
        assert_eq!((attempt.id, attempt.is_repeatable), (None, false));
        assert_eq!(request.fail(ambiguous()), Err(ambiguous()));
    }
}

#[test]
fn expired_generated_id_is_withdrawn() {
    let mut request = Request::on_follower(Access::Write(None));
    assert!(request.retry(expired().into()).id.is_some());
    let attempt = request.attempt();
    assert_eq!((attempt.target, attempt.id), (node(2), None));
    assert_eq!(request.fail(ambiguous()), Err(ambiguous()));
}

#[test]
fn possible_write_always_ends_as_ambiguous() {
    for access in [
        Access::Write(Some(client_id())),
        Access::Write(None),
        Access::Idempotent,
    ] {
        let after_ambiguous_attempt = || {
            let mut request = Request::on_follower(access);
            request.retry(ambiguous());
            request
        };
        for error in [
            disk_full(),
            expired(),
            Error::Closed,
            Rejection::NotOfShard.into(),
            conflict(Precondition::Absent, Some(revision(1))),
            conflict(Precondition::Exists, None),
            conflict(Precondition::Revision(revision(2)), Some(revision(1))),
            conflict(Precondition::Revision(revision(2)), None),
        ] {
            let mut request = after_ambiguous_attempt();
            request.attempt();
            let result = request.fail(error.into());
            assert!(
                matches!(result, Err(Failure::Ambiguous(_))),
                "{access:?}: {result:?}"
            );
        }
        let failure = after_ambiguous_attempt().time_out(retryable());
        assert!(
            matches!(Error::from(failure), Error::UnknownOutcome(_)),
            "{access:?}"
        );
    }
}

#[test]
fn superseded_revision_settles_an_ambiguous_write_that_has_an_id() {
    let superseded = conflict(Precondition::Revision(revision(1)), Some(revision(2)));
    for (access, expected) in [
        (
            Access::Write(Some(client_id())),
            Failure::Rejected(superseded.clone()),
        ),
        (Access::Write(None), Failure::Rejected(superseded.clone())),
        (Access::Idempotent, Failure::Ambiguous(superseded.to_string())),
    ] {
        let mut request = Request::on_follower(access);
        request.retry(ambiguous());
        request.attempt();
        assert_eq!(
            request.fail(superseded.clone().into()),
            Err(expected),
            "{access:?}"
        );
    }
}

#[test]
fn definite_failure_keeps_its_error() {
    for error in [disk_full(), expired()] {
        let mut request = Request::on_follower(Access::Write(Some(client_id())));
        request.retry(Failure::NotLeader(None));
        request.attempt();
        assert_eq!(request.fail(error.clone().into()), Err(Failure::Rejected(error)));
    }
}

#[test]
fn unanswered_read_ends_as_unavailable() {
    for access in [Access::Read, Access::LeaderRead] {
        let mut request = Request::on_follower(access);
        request.retry(ambiguous());
        assert!(matches!(
            Error::from(request.time_out(retryable())),
            Error::Unavailable(_)
        ));
    }
}

#[test]
fn refusals_keep_their_meaning() {
    let leader = Some(node(2));
    assert_eq!(Failure::from(Refusal::NotLeader { leader }), redirect(2));
    assert!(matches!(
        Failure::from(Refusal::OutcomeUnknown),
        Failure::Ambiguous(_)
    ));
    assert!(matches!(
        Failure::from(Refusal::Busy("busy")),
        Failure::Retryable(_)
    ));
    assert!(matches!(Failure::from(Refusal::DiskFull), Failure::Rejected(_)));
}

fn corrupt() -> Failure {
    Failure::Rejected(Error::Corrupt("checksum mismatch".to_owned()))
}

#[test]
fn read_that_meets_damage_tries_every_replica() {
    let mut request = Request::on_follower(Access::Read);
    let failures = [corrupt(), corrupt(), retryable(), redirect(2), corrupt()];
    let targets = failures.map(|failure| request.retry(failure).target);
    assert_eq!(targets, [LOCAL, 1, 2, 3, 1].map(node));
    assert_eq!(request.time_out(corrupt()), corrupt());
}

#[test]
fn write_that_meets_damage_is_retried_on_the_leader_unless_it_may_be_partly_done() {
    let mut request = Request::on_follower(Access::Write(None));
    assert_eq!([(); 2].map(|()| request.retry(corrupt()).target), [node(2); 2]);
    let mut request = Request::on_follower(Access::NonIdempotent);
    request.attempt();
    assert_eq!(request.fail(corrupt()), Err(corrupt()));
}
