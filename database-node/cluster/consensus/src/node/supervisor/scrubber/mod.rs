//! Starts a scrub when one is due, and checks one group after another, at most one at a time on each node.
//!
//! A group with a fault is checked again once its repair has ended, so a finding counts as repaired only after a check has
//! shown it. A new supervisor repeats the checks that the meta group has not recorded.

mod check;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::OrderedStore;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Proposal, Supervisor};
use crate::group::Group;
use crate::ids::NodeId;
use crate::meta::{IntegrityCommand, META, Meta, MetaCommand, ShardCheck, TransferPhase};
use crate::node::Node;
use crate::timing::{Instant, Now};
use crate::wire::repair::{CheckState, RepairMessage, RepairPhase};
use check::Check;

/// A cluster that has never been scrubbed is, once it has had one supervisor for this long.
const FIRST_SCRUB_DELAY: Duration = Duration::from_secs(10 * 60);
const MAX_ATTEMPTS: u8 = 3;
/// Long enough for a node to announce its damage, or to begin its repair after another node's.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// How many waiting groups one tick considers.
const LOOKAHEAD: usize = 64;

/// The supervisor's view of the running scrub.
#[derive(Default)]
pub(super) struct Scrubber {
    number: u64,
    waiting: VecDeque<GroupId>,
    running: BTreeMap<GroupId, Check>,
    /// The groups that need another check: how many they have had, and when the last one ended.
    retries: BTreeMap<GroupId, (u8, Instant)>,
    /// The groups that have had their final check.
    finished: BTreeSet<GroupId>,
    unrecorded: Vec<ShardCheck>,
    /// When a repair was last seen to make progress.
    repairing_at: Option<Instant>,
}

impl Scrubber {
    fn conclude_checks(&mut self, now: Instant) {
        self.running.retain(|group, check| {
            let Some(mut result) = check.conclude(now) else {
                return true;
            };
            let attempts = self.retries.remove(group).map_or(0, |(attempts, _)| attempts) + 1;
            result.is_final |= attempts >= MAX_ATTEMPTS;
            if result.is_final {
                self.finished.insert(*group);
            } else {
                self.retries.insert(*group, (attempts, now));
                self.waiting.push_back(*group);
            }
            self.unrecorded.push(result);
            false
        });
    }

    fn is_backing_off(&self, id: GroupId, now: Instant) -> bool {
        let retry = self.retries.get(&id);
        retry.is_some_and(|(_, at)| now.since(*at) < RETRY_DELAY)
    }
}

/// The nodes that should have a group's data. The destination of a move may not have it yet.
fn holders(meta: &Meta, id: GroupId) -> Option<BTreeSet<NodeId>> {
    let destination = meta
        .rebalancing()
        .moves
        .get(&id)
        .filter(|running| running.is_copying());
    let destination = destination.and_then(|running| running.change.to);
    let nodes = meta
        .assigned_replicas(meta.group(id)?)
        .map(|replica| replica.node());
    Some(nodes.filter(|node| Some(*node) != destination).collect())
}

impl<L: OrderedStore> Node<L> {
    pub(super) fn schedule_scrub(&mut self, now: Now, meta: &Meta) {
        let (interval, integrity) = (self.settings.limits.scrub_interval, meta.integrity());
        let Some(supervisor) = &mut self.supervision.supervisor else {
            return;
        };
        let is_first_due = now.monotonic.since(supervisor.since) >= FIRST_SCRUB_DELAY.min(interval);
        if meta.supports_integrity()
            && integrity.running_scrub.is_none()
            && integrity
                .is_scrub_due(now.wall_ms, interval)
                .unwrap_or(is_first_due)
            && supervisor.may_propose(Proposal::StartScrub, now.monotonic)
        {
            self.propose_integrity(IntegrityCommand::StartScrub { now_ms: now.wall_ms });
        }
    }

    fn propose_integrity(&mut self, command: IntegrityCommand) -> bool {
        self.propose_change(MetaCommand::Integrity(command)).is_some()
    }

    pub(in crate::node) fn advance_scrub(&mut self, now: Now) {
        // A new supervisor does not know yet which nodes are reachable.
        let is_ready =
            self.groups.get(&META).is_some_and(Group::is_established_leader) && !self.is_new_supervisor(now);
        let (Some(meta), Some(supervisor)) = (self.shared_meta(), &mut self.supervision.supervisor) else {
            return;
        };
        let mut scrubber = std::mem::take(&mut supervisor.scrubber);
        let Some(number) = meta.integrity().running_scrub.as_ref().map(|scrub| scrub.number) else {
            return;
        };
        if scrubber.number != number {
            scrubber = Scrubber {
                number,
                ..Scrubber::default()
            };
        }
        if is_ready {
            scrubber.running.retain(|id, _| meta.group(*id).is_some());
            scrubber.conclude_checks(now.monotonic);
            self.start_checks(now, &meta, &mut scrubber);
            self.poll_checks(now, &mut scrubber);
            self.record_scrub(now, &meta, &mut scrubber);
        }
        if let Some(supervisor) = &mut self.supervision.supervisor {
            supervisor.scrubber = scrubber;
        }
    }

    fn start_checks(&self, now: Now, meta: &Meta, scrubber: &mut Scrubber) {
        if scrubber.waiting.is_empty() {
            let is_new = |id: &GroupId| !scrubber.finished.contains(id) && !scrubber.running.contains_key(id);
            scrubber.waiting = meta.unscrubbed_groups().filter(is_new).collect();
        }
        let repairing = self.groups_in_repair(now, scrubber);
        let mut busy: BTreeSet<NodeId> = scrubber.running.values().flat_map(Check::nodes).collect();
        for _ in 0..scrubber.waiting.len().min(LOOKAHEAD) {
            let next = scrubber.waiting.pop_front();
            let Some((id, nodes)) = next.and_then(|id| Some((id, holders(meta, id)?))) else {
                continue;
            };
            let transfer = meta.transfer_of(id);
            let is_handing_over =
                transfer.is_some_and(|transfer| transfer.phase == TransferPhase::HandingOver);
            if !nodes.is_disjoint(&busy)
                || is_handing_over
                // A repair may wait for as long as a node is down.
                || (repairing.contains(&id) && nodes.iter().all(|node| self.is_reachable(now, *node)))
                || scrubber.is_backing_off(id, now.monotonic)
            {
                scrubber.waiting.push_back(id);
                continue;
            }
            let unique = [self.ticker.count(), id.get()].map(u64::to_be_bytes);
            let check_id = xxh3_64_with_seed(unique.as_flattened(), self.settings.seed);
            let nodes = nodes.into_iter().map(|node| (node, self.is_reachable(now, node)));
            let last_clean_scrub = meta.integrity().last_clean_scrub;
            let check = Check::new(id, check_id, nodes, last_clean_scrub, now.monotonic)
                .with_read_replicas(meta.read_replicas(id));
            busy.extend(check.nodes());
            scrubber.running.insert(id, check);
        }
    }

    /// The groups with a damaged replica, unless all repairs are blocked.
    fn groups_in_repair(&self, now: Now, scrubber: &mut Scrubber) -> BTreeSet<GroupId> {
        let reports = || self.damage_reports().map(|(_, report)| report);
        if reports().any(|report| matches!(report.phase, RepairPhase::Verifying | RepairPhase::Rebuilding)) {
            scrubber.repairing_at = Some(now.monotonic);
        }
        let is_repairing = scrubber
            .repairing_at
            .is_some_and(|at| now.monotonic.since(at) < RETRY_DELAY);
        let replicas = reports()
            .filter(|_| is_repairing)
            .flat_map(|report| &report.replicas);
        replicas.map(|(id, _)| *id).collect()
    }

    fn poll_checks(&mut self, now: Now, scrubber: &mut Scrubber) {
        for check in scrubber.running.values_mut() {
            for (node, request) in check.requests() {
                if Some(node) == self.id() {
                    check.observe(node, request.check, self.poll_check(now, request), now.monotonic);
                } else {
                    self.send_repair_message(node, RepairMessage::CheckRequest(request));
                }
            }
        }
    }

    pub(in crate::node) fn handle_check_response(
        &mut self,
        now: Now,
        from: NodeId,
        (group, id): (GroupId, u64),
        state: CheckState,
    ) {
        let supervisor = self.supervision.supervisor.as_mut();
        if let Some(check) = supervisor.and_then(|supervisor| supervisor.scrubber.running.get_mut(&group)) {
            check.observe(from, id, state, now.monotonic);
        }
    }

    /// Proposes the results of the checks, and the end of the scrub once all are recorded.
    fn record_scrub(&mut self, now: Now, meta: &Meta, scrubber: &mut Scrubber) {
        let scrub = scrubber.number;
        let is_idle = scrubber.waiting.is_empty() && scrubber.running.is_empty();
        if !scrubber.unrecorded.is_empty() {
            let checks = scrubber.unrecorded.clone();
            let is_due = is_idle || self.ticker.is_due(self.settings.timing.report_ticks);
            if is_due && self.propose_integrity(IntegrityCommand::RecordChecks { scrub, checks }) {
                scrubber.unrecorded.clear();
            }
        } else if is_idle && meta.unscrubbed_groups().next().is_none() {
            let may_propose = |supervisor: &mut Supervisor| {
                supervisor.may_propose(Proposal::FinishScrub(scrub), now.monotonic)
            };
            if self.supervision.supervisor.as_mut().is_some_and(may_propose) {
                let now_ms = now.wall_ms;
                self.propose_integrity(IntegrityCommand::FinishScrub { scrub, now_ms });
            }
        }
    }
}
