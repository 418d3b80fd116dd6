//! A replica's part in a scrub. The supervisor polls it, and a check that is no longer polled is dropped.
//!
//! ```text
//!  awaits the entry ──▶ beginning ──▶ ready ◀──▶ reading ──▶ ended
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::group::ScrubSlice;
use pliantdb_storage::internal::store::{OrderedStore, StoreError};

use crate::applier::{ScrubTask, Task};
use crate::group::Group;
use crate::ids::Incarnation;
use crate::log;
use crate::node::throttle::Bucket;
use crate::node::{FreeSpaceLevel, Node};
use crate::timing::{Instant, Now};
use crate::wire::payload::Payload;
use crate::wire::repair::{CheckRequest, CheckState, DamageLevel};

const POLL_TTL: Duration = Duration::from_secs(5);

/// The checks of the local replicas, by group and check id.
#[derive(Default)]
pub(super) struct Checks {
    checks: BTreeMap<(GroupId, u64), Check>,
    throttle: Bucket,
}

struct Check {
    touched_at: Instant,
    /// Otherwise only its log entry is known, which may be the replay of an old one.
    is_polled: bool,
    /// The position of its log entry.
    at: (Incarnation, u64),
    progress: Progress,
}

#[derive(PartialEq)]
enum Progress {
    /// With the term in which this replica has proposed the entry.
    AwaitsEntry(Option<u64>),
    Beginning,
    Ready,
    Reading,
    Ended(CheckState),
}

impl Checks {
    fn touch(&mut self, group: GroupId, id: u64, now: Instant) -> &mut Check {
        let check = self.checks.entry((group, id)).or_insert(Check {
            touched_at: now,
            is_polled: false,
            at: (Incarnation::FIRST, 0),
            progress: Progress::AwaitsEntry(None),
        });
        check.touched_at = now;
        check
    }

    /// Ends the checks of a replica whose state is gone. Only damage that they have found still counts.
    pub(super) fn abandon(&mut self, group: GroupId) {
        for (_, check) in self.checks.range_mut((group, 0)..=(group, u64::MAX)) {
            if check.progress != Progress::Ended(CheckState::Damaged) {
                check.progress = Progress::Ended(CheckState::Skipped);
            }
        }
    }
}

impl<L: OrderedStore> Node<L> {
    pub(in crate::node) fn is_scrubbing(&self) -> bool {
        let mut checks = self.repairs.checks.checks.values();
        checks.any(|check| check.is_polled && matches!(check.progress, Progress::Ready | Progress::Reading))
    }

    pub(in crate::node) fn abandon_checks(&mut self, id: GroupId) {
        self.repairs.checks.abandon(id);
    }

    /// Records that this node is copying a replica. A copy shares the errors of its source, so its digest confirms nothing
    /// until a later scrub has found all replicas in agreement.
    pub(in crate::node) fn record_copy(&mut self) {
        let scrub = self.meta().map_or(0, |meta| meta.integrity().latest_scrub());
        if scrub > self.repairs.last_copy {
            self.repairs.last_copy = scrub;
            if let Err(error) = log::put_last_copy(self.batch(), scrub) {
                self.log_failed(&error);
            }
        }
    }

    /// Why a local replica cannot be read for a check.
    fn check_obstacle(&self, id: GroupId) -> Option<CheckState> {
        let group = self.groups.get(&id);
        let level = group
            .zip(self.id())
            .and_then(|(group, node)| group.damage_on(node));
        if matches!(level, Some(DamageLevel::Unreadable | DamageLevel::Stalled)) {
            return Some(CheckState::Damaged);
        }
        if self.usage.free_space_level() < FreeSpaceLevel::Sufficient {
            return Some(CheckState::NoSpace);
        }
        let is_usable = group.is_some_and(Group::has_data) && self.is_in_service(id);
        (!is_usable).then_some(CheckState::Skipped)
    }

    /// Responds to the supervisor's poll. The group's leader proposes the entry at which all replicas take their snapshots.
    pub(in crate::node) fn poll_check(&mut self, now: Now, request: CheckRequest) -> CheckState {
        let CheckRequest {
            group: id,
            check: check_id,
            differs,
        } = request;
        let obstacle = self.check_obstacle(id);
        let leader_term = self
            .groups
            .get(&id)
            .and_then(Group::leadership)
            .map(|leader| leader.term());
        let check = self.repairs.checks.touch(id, check_id, now.monotonic);
        check.is_polled = true;
        match (&check.progress, obstacle) {
            (Progress::Ended(CheckState::Passed { at: (_, index), .. }), _) if differs => {
                let reason =
                    format!("the contents differ from those of the other replicas at log index {index}");
                check.progress = Progress::Ended(CheckState::Damaged);
                self.run_check(id, check_id, ScrubTask::Condemn(reason));
                CheckState::Damaged
            }
            (Progress::Ended(state), _) => *state,
            (progress, obstacle) => {
                let state = match progress {
                    Progress::Ready | Progress::Reading => CheckState::Reading,
                    _ => CheckState::Waiting,
                };
                // The other replicas need the entry even if this one is not checked.
                if leader_term.is_some()
                    && matches!(progress, Progress::AwaitsEntry(term) if *term != leader_term)
                {
                    self.propose_check(now, id, check_id);
                }
                if let Some(state) = obstacle {
                    self.end_check(id, check_id, state);
                }
                obstacle.unwrap_or(state)
            }
        }
    }

    fn propose_check(&mut self, now: Now, id: GroupId, check: u64) {
        self.wake(id);
        let group = self.groups.get_mut(&id);
        if let Some(at) = group.and_then(|group| group.propose(&Payload::Check(check))) {
            self.repairs.checks.touch(id, check, now.monotonic).progress =
                Progress::AwaitsEntry(Some(at.term));
            self.dirty.mark(id);
        }
    }

    /// Takes the snapshot for a check whose entry has just been dispatched to the applier.
    pub(in crate::node) fn begin_check(&mut self, now: Now, group: GroupId, id: u64, index: u64) {
        let Some(incarnation) = self.incarnation(group) else {
            return;
        };
        let check = self.repairs.checks.touch(group, id, now.monotonic);
        if matches!(check.progress, Progress::AwaitsEntry(_)) {
            (check.at, check.progress) = ((incarnation, index), Progress::Beginning);
            self.run_check(group, id, ScrubTask::Begin);
        }
    }

    fn end_check(&mut self, group: GroupId, id: u64, state: CheckState) {
        if let Some(check) = self.repairs.checks.checks.get_mut(&(group, id)) {
            check.progress = Progress::Ended(state);
        }
        self.run_check(group, id, ScrubTask::End);
    }

    fn run_check(&mut self, group: GroupId, check: u64, task: ScrubTask) {
        self.dispatch(group, Task::Scrub { group, check, task });
    }

    pub(super) fn tick_checks(&mut self, now: Now) {
        let checks = &mut self.repairs.checks.checks;
        let expired = checks.extract_if(.., |_, check| now.monotonic.since(check.touched_at) >= POLL_TTL);
        for (group, id) in expired.map(|(key, _)| key).collect::<Vec<_>>() {
            self.run_check(group, id, ScrubTask::End);
        }
        self.read_next_slice(now);
    }

    fn read_next_slice(&mut self, now: Now) {
        let is_ready = |check: &Check| check.is_polled && check.progress == Progress::Ready;
        if !self.repairs.checks.checks.values().any(is_ready) {
            return;
        }
        let (bytes, rate) = (self.slice_bytes(), self.scrub_rate());
        let Checks { checks, throttle } = &mut self.repairs.checks;
        if let Some((&(group, id), check)) = checks.iter_mut().find(|(_, check)| is_ready(check))
            && throttle.reserve(now.monotonic, rate, bytes)
        {
            check.progress = Progress::Reading;
            self.run_check(group, id, ScrubTask::Read(bytes));
        }
    }

    pub(in crate::node) fn handle_scrubbed(
        &mut self,
        now: Now,
        (group, id): (GroupId, u64),
        slice: &Result<ScrubSlice, StorageError>,
    ) {
        let reserved = self.slice_bytes();
        let Checks { checks, throttle } = &mut self.repairs.checks;
        let check = checks.get_mut(&(group, id));
        let Some(check) =
            check.filter(|check| matches!(check.progress, Progress::Beginning | Progress::Reading))
        else {
            return;
        };
        if check.progress == Progress::Reading {
            throttle.settle(reserved, slice.as_ref().map_or(0, |slice| slice.bytes));
        }
        check.progress = Progress::Ready;
        let (at, last_copy) = (check.at, self.repairs.last_copy);
        match slice.as_ref().map(|slice| slice.digest) {
            Ok(None) => self.read_next_slice(now),
            Ok(Some(digest)) => self.end_check(
                group,
                id,
                CheckState::Passed {
                    at,
                    digest,
                    last_copy,
                },
            ),
            Err(StorageError::Store(StoreError::Corrupt(_))) => {
                self.end_check(group, id, CheckState::Damaged);
            }
            Err(_) => self.end_check(group, id, CheckState::Skipped),
        }
    }
}
