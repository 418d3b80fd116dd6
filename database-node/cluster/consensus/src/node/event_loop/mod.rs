//! One step of the node's event loop: handle the inputs, process the groups that they changed, and emit the outputs.
//!
//! Any part of the node may mark a group as dirty, queue an output or read the tick. Only this module drains the dirty
//! groups and the outbox, and advances the tick.

mod dirty;
mod messages;
mod outbox;
mod task_results;
mod ticker;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::OrderedStore;

use super::{Event, Input, Node, Output, Refusal};
use crate::group::{Group, Halt};
use crate::meta::META;
use crate::timing::Now;
pub(super) use dirty::DirtyGroups;
pub(super) use outbox::Outbox;
pub(super) use ticker::Ticker;

impl<L: OrderedStore> Node<L> {
    /// Handles one input and returns the resulting outputs.
    pub fn step(&mut self, now: Now, input: Input) -> Vec<Output> {
        self.handle_input(now, input);
        self.take_outputs(now)
    }

    /// Handles an input, and defers its effects to [`Node::take_outputs`]. Under load, this batches each group's
    /// entries and messages, and puts the log writes of all groups into one batch.
    pub fn handle_input(&mut self, now: Now, input: Input) {
        // The input must see the replicas that the latest meta state calls for.
        self.reconcile_replicas(now);
        match input {
            Input::Tick => self.tick(now),
            Input::Receive(envelope) => self.receive(now, envelope),
            Input::Persisted(batch) => self.handle_persisted(batch),
            Input::Done(done) => self.handle_task_result(now, done),
            Input::Space(free_space_level) => self.set_free_space_level(free_space_level),
            Input::Request { token, request } => self.handle_request(now, token, request),
        }
    }

    /// Returns the outputs of all inputs handled so far. Lease checks for replies use `now`, so it must not be earlier
    /// than the time of any of those inputs.
    pub fn take_outputs(&mut self, now: Now) -> Vec<Output> {
        self.process_dirty_groups(now);
        self.outbox
            .drain(self.join_state.address(), self.cluster().unwrap_or(0))
    }

    fn tick(&mut self, now: Now) {
        if !self.ticker.advance(now.monotonic, self.settings.timing.tick) {
            return;
        }
        self.tick_groups(now);
        self.tick_snapshots(now);
        self.tick_clients(now);
        self.tick_joining(now);
        self.tick_shutdown(now);
        self.advance_repacks(now);
        self.tick_handovers(now);
        self.tick_promises();
        self.tick_repairs(now);
        self.advance_scrub(now);
        // A move takes about ten rounds of reports and membership requests, so they run on every tick during one.
        let is_moving = self.meta().is_some_and(|meta| {
            !meta.rebalancing().moves.is_empty() || !meta.resharding().transfers.is_empty()
        });
        let is_due = is_moving || self.ticker.is_due(self.settings.timing.report_ticks);
        // A node that has just started reports at every tick until it is up to date.
        if is_due || !self.is_meta_current() {
            self.report(now);
        }
        if is_due {
            self.report_usage();
            self.report_resources(now);
            self.report_segments(now);
            self.supervise(now);
        }
    }

    fn handle_persisted(&mut self, batch: u64) {
        for id in self.dirty.take_persisting() {
            let Some(group) = self.groups.get_mut(&id) else {
                continue;
            };
            self.outbox.send_raft(group.persisted(batch));
            if !group.is_persisted() {
                self.dirty.mark_persisting(id);
            }
            self.dirty.mark(id);
        }
    }

    /// Processes dirty groups until none remain, and then advances the handovers and transfers that depend on them.
    fn process_dirty_groups(&mut self, now: Now) {
        loop {
            let did_reconcile = self.reconcile_replicas(now);
            match self.dirty.pop() {
                Some(id) => self.process_group(now, id),
                None if did_reconcile => {}
                None => break,
            }
        }
        self.dispatch_held();
        self.request_chunks(now);
        self.read_chunks(now);
        self.complete_transfer_requests(now);
    }

    fn process_group(&mut self, now: Now, id: GroupId) {
        let mut stopping = self.shutdown.stopping_nodes(id);
        // Like a node that shuts down, this one must leave the leadership to another voter.
        stopping.includes_self |= self.cannot_propose_adoption(id);
        self.lease_changes.mark_changed(id);
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        group.reconcile_membership(stopping);
        if group.begin_install().is_some() {
            self.install(id);
        }
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        let budget = self.apply.budget(id, self.settings.limits.apply_bytes);
        let (number, io) = self.outbox.next_batch();
        match group.collect(now, number, io, budget) {
            Ok(committed) if !committed.is_empty() => self.handle_committed(now, id, committed),
            Ok(_) => {}
            Err(halt) => group.stop(halt),
        }
        let is_waiting = self.groups.get(&id).is_some_and(Group::is_waiting_for_budget);
        self.apply.set_waiting(id, is_waiting);
        if self.groups.get(&id).is_some_and(|group| !group.is_persisted()) {
            self.dirty.mark_persisting(id);
        }
        self.process_halt(id);
        self.process_leadership_change(id);
        self.process_tenure(now, id);
        if id == META {
            self.ack_reports(now);
        }
        self.propose_handover(now, id);
        self.maybe_take_snapshot(id);
        self.advance_reads(now, id);
        self.compact_log(id);
        self.process_force(now, id);
        self.process_rebuild(now, id);
        self.process_quiescence(id);
        self.reporting.mark_changed(id);
    }

    fn process_halt(&mut self, id: GroupId) {
        let Some(halt) = self.groups.get(&id).and_then(Group::halt).cloned() else {
            return;
        };
        if self.apply.record_halt(id, &halt) {
            if halt != Halt::Superseded {
                self.event(Event::Halted { group: id, halt });
            }
            self.refuse_all(id, &Refusal::OutcomeUnknown);
        }
    }
}
