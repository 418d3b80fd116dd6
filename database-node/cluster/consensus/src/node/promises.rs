//! A leader's promise to commit nothing more at or before a timestamp. Reads across shards need it, and it costs no entry.
//!
//! Every entry reserves the [`RESERVATION`] after its timestamp, and a leader promises only reserved timestamps. A new leader
//! starts after the reservation of its log, so promises hold whatever any clock shows. It first waits for that time, so that
//! its timestamps do not run ahead of other shards. An election takes longer anyway, and after a leadership transfer the
//! former leader reports how little it has used.

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_core::{Clock, GroupId, Timestamp};
use pliantdb_storage::internal::store::OrderedStore;

use super::Node;
use crate::seeded_bugs::{SeededBug, has};
use crate::timing::{Instant, Now};
use crate::wire::{Message, Peer, Promised};

/// All leaders must agree on it, so a change needs a new apply version.
const RESERVATION: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Promises {
    tenures: BTreeMap<GroupId, Tenure>,
    /// The last report of each group's former leader.
    reports: BTreeMap<GroupId, Promised>,
}

/// This node's leadership of a group, from when it has applied all earlier entries.
struct Tenure {
    promised: Promised,
    /// The timestamp of the last entry.
    proposed: Timestamp,
    /// Set until the leader has started its clock.
    waiting_since: Option<Instant>,
}

fn reserved_after(entry: Timestamp) -> Timestamp {
    Timestamp::at_millis(entry.millis() + RESERVATION.as_millis() as u64)
}

impl Promises {
    pub(super) fn record_proposal(&mut self, id: GroupId, timestamp: Timestamp) {
        if let Some(tenure) = self.tenures.get_mut(&id) {
            tenure.proposed = timestamp;
        }
    }

    pub(super) fn remove(&mut self, id: GroupId) {
        self.tenures.remove(&id);
        self.reports.remove(&id);
    }
}

impl<L: OrderedStore> Node<L> {
    /// Promises at least `wanted`, if the log has reserved it. The promise holds once the leader's last entry has committed.
    pub(super) fn promise(&mut self, now: Now, id: GroupId, wanted: Timestamp) -> Option<Timestamp> {
        let is_reserving = self.handovers.is_partial(id);
        let tenure = self.promises.tenures.get_mut(&id)?;
        let ceiling = if is_reserving {
            reserved_after(tenure.proposed)
        } else {
            tenure.proposed
        };
        let clock = self.groups.get_mut(&id)?.leadership_mut()?.clock()?;
        (wanted <= ceiling).then(|| {
            // The present costs nothing more, and saves later readers a request.
            let promised = Timestamp::at_millis(now.wall_ms).clamp(wanted, ceiling);
            clock.observe(promised);
            tenure.promised.timestamp = tenure.promised.timestamp.max(promised);
            promised
        })
    }

    /// Call it whenever a group has applied entries. `applied` is the timestamp of the last.
    pub(super) fn begin_tenure(&mut self, now: Now, id: GroupId, applied: Timestamp) {
        self.process_tenure(now, id);
        let Some(group) = self.groups.get(&id).filter(|group| group.is_established_leader()) else {
            return;
        };
        if self.promises.tenures.contains_key(&id) {
            return;
        }
        let may_have_promised = self.handovers.is_partial(id) && !has(SeededBug::SuccessorIgnoresPromises);
        let promised = Promised {
            incarnation: group.incarnation(),
            term: group.term(),
            timestamp: if may_have_promised {
                reserved_after(applied)
            } else {
                Timestamp::ZERO
            },
        };
        self.promises.tenures.insert(
            id,
            Tenure {
                promised,
                proposed: applied,
                waiting_since: Some(now.monotonic),
            },
        );
        self.process_tenure(now, id);
    }

    /// Starts a new leader's clock when it is due, and sends a former leader's report.
    pub(super) fn process_tenure(&mut self, now: Now, id: GroupId) {
        let (Some(group), Some(tenure)) = (self.groups.get_mut(&id), self.promises.tenures.get_mut(&id))
        else {
            return;
        };
        let Promised {
            incarnation, term, ..
        } = tenure.promised;
        let leadership = group
            .leadership()
            .filter(|_| (group.incarnation(), group.term()) == (incarnation, term));
        let Some(first_index) = leadership.map(crate::group::Leadership::first_index) else {
            let (promised, own) = (tenure.promised, group.replica());
            let voters = group.config().members.voters.clone();
            self.promises.tenures.remove(&id);
            for voter in voters {
                if voter != own && self.handovers.is_partial(id) {
                    self.send_to(Peer::Node(voter.node()), Message::Promised(id, promised));
                }
            }
            return;
        };
        let Some(since) = tenure.waiting_since else {
            return;
        };
        // Any leader in between that made a promise would have an entry in this log.
        let previous_term = group.log().term_at(first_index.saturating_sub(1));
        let report = self
            .promises
            .reports
            .remove(&id)
            .filter(|report| (report.incarnation, Some(report.term)) == (incarnation, previous_term));
        let floor = &mut tenure.promised.timestamp;
        match report {
            Some(report) => *floor = report.timestamp.min(*floor),
            None if now.wall_ms < floor.millis() && now.monotonic.since(since) < RESERVATION => return,
            None => {}
        }
        // With the incarnation, the clock cannot reissue the unknown timestamps of writes lost in a forced failover.
        let clock = Clock::for_incarnation(tenure.proposed.max(*floor), incarnation.predecessor_count());
        tenure.waiting_since = None;
        if let Some(leadership) = group.leadership_mut() {
            leadership.set_clock(self.handovers.restrict(id, clock));
        }
    }

    pub(super) fn handle_promised(&mut self, id: GroupId, report: Promised) {
        if self.groups.contains_key(&id) {
            self.promises.reports.insert(id, report);
            self.dirty.mark(id);
        }
    }

    pub(super) fn tick_promises(&mut self) {
        let waiting = self
            .promises
            .tenures
            .iter()
            .filter(|(_, tenure)| tenure.waiting_since.is_some());
        self.dirty.mark_all(waiting.map(|(id, _)| *id));
    }
}
