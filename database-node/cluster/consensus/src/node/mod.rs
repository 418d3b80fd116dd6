//! A cluster node: its replicas, and the event loop step that drives them.
//!
//! [`Node::step`] takes the time and one [`Input`], and returns the resulting [`Output`]s. [`Node::handle_input`] and
//! [`Node::take_outputs`] do the same for a batch of inputs. The node reads its log but performs no other I/O. The
//! driver persists, sends and applies. It may interleave these freely, but must keep the order within each queue.
//!
//! - `io`: the input and output types
//! - `replicas`: creates and removes replicas to match the meta state
//! - `apply`: applies committed entries and compacts logs
//! - `clients`: client requests; `lease_state`: reads that bypass the node
//! - `promises`: starts a leader's clock, and closes timestamps for readers
//! - `snapshots`: snapshot transfers; `throttle`: their rate limit
//! - `handover`: passes slots between groups, for splits and merges; `repack`: rewrites a shard's segments
//! - `checkpoint`: the stored form of the meta state
//! - `usage`: sizes and free space, for the planner
//! - `reports`: status reports to the supervisor; `supervisor`: the meta leader's reconcile loop
//! - `clocks`: clock drift detection
//! - `lifecycle`: bootstrapping or joining a cluster, and leadership transfer before the node stops
//! - `quiescence`: idle groups

mod apply;
mod checkpoint;
mod clients;
mod clocks;
mod handover;
mod io;
mod lease_state;
mod lifecycle;
mod promises;
mod proposal;
mod quiescence;
mod repack;
mod replicas;
mod reports;
mod snapshots;
mod supervisor;
#[cfg(test)]
mod tests;
mod throttle;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use pliantdb_core::GroupId;
use pliantdb_storage::group::Position;
use pliantdb_storage::store::{Batch, OrderedStore, StoreError};

use crate::applier::{RecoveredState, Task, TaskResult};
use crate::group::config::GroupConfig;
use crate::group::{Group, Halt, MAX_MESSAGE_BYTES, PendingIo};
use crate::ids::NodeId;
use crate::log::{self, Identity};
use crate::meta::{META, Meta, NodeRecord, NodeState};
use crate::timing::{Instant, Now};
use crate::wire::raft::RaftMessage;
use crate::wire::{Envelope, Message, Peer};
use apply::ApplyState;
pub(crate) use checkpoint::Checkpoint;
use clients::Clients;
use clocks::{Clocks, Sample};
use handover::Handovers;
pub use io::{
    Event, FreeSpaceLevel, Freshness, Input, Limits, LogPosition, NodeRequest, NodeResponse, Output, Refusal,
    Settings, SwitchPhase,
};
pub use lease_state::LeaseState;
pub use lifecycle::bootstrap::BootstrapNode;
use lifecycle::join::JoinState;
use lifecycle::shutdown::ShutdownState;
use promises::Promises;
pub use proposal::MAX_COMMAND;
use quiescence::QuiescenceState;
use repack::Repacks;
use replicas::Unreconciled;
use reports::Reporting;
use snapshots::Snapshots;
use supervisor::Supervisor;
pub use supervisor::{RebalanceProgress, ShardUsage, SwitchHold};
use throttle::Throttle;
pub use usage::Usage;
use usage::UsageReporter;

/// Why a node could not bootstrap a cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    #[error(
        "this data directory already belongs to node {node} of cluster {cluster:032x}; use an empty \
         directory to create a new cluster"
    )]
    IsMember {
        node: NodeId,
        /// The id of its cluster.
        cluster: u128,
    },
    /// The log cannot be written.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The consensus state of one cluster node.
pub struct Node<L: OrderedStore> {
    settings: Settings,
    log: Arc<L>,
    identity: Option<Identity>,
    /// `None` until the node has joined.
    meta: Option<Checkpoint>,
    groups: BTreeMap<GroupId, Group<L>>,
    /// The groups to process before this step ends.
    dirty: BTreeSet<GroupId>,
    /// The groups whose lease state may have changed since the last [`Node::take_lease_states`].
    lease_state_dirty: BTreeSet<GroupId>,
    /// The node-wide inputs to the lease states at that call.
    lease_inputs: Option<lease_state::LeaseInputs>,
    /// The groups with unpersisted writes.
    persisting: BTreeSet<GroupId>,
    unreconciled: Unreconciled,
    apply: ApplyState,
    clients: Clients,
    promises: Promises,
    handovers: Handovers,
    repacks: Repacks,
    snapshots: Snapshots,
    throttle: Throttle,
    usage: UsageReporter,
    reporting: Reporting,
    quiescence: QuiescenceState,
    shutdown: ShutdownState,
    joining: Option<JoinState>,
    clocks: Clocks,
    free_space_level: FreeSpaceLevel,
    /// Present while this node is the meta leader.
    supervisor: Option<Supervisor>,
    /// Set only by tests.
    switch_hold: Option<SwitchHold>,
    /// The pending unsafe recovery request.
    pending_recovery: Option<(u64, crate::meta::Consent)>,
    /// What the applier found at startup, used to open the replicas and resume snapshot transfers.
    recovered: RecoveredState,
    /// The number of the last batch.
    batch: u64,
    /// The log writes and Raft messages of the current step.
    io: PendingIo,
    outgoing: BTreeMap<Peer, Vec<Message>>,
    outputs: Vec<Output>,
    /// When this process started.
    started: Instant,
    last_tick: Instant,
    ticks: u64,
}

impl<L: OrderedStore> Node<L> {
    /// Opens a node from its log and the state that its applier recovered. A node without an identity belongs to no
    /// cluster yet: call [`Node::bootstrap`] or [`Node::join`].
    ///
    /// # Errors
    /// [`StoreError`] when the log cannot be read.
    pub fn open(
        settings: Settings,
        log: Arc<L>,
        recovered: RecoveredState,
        now: Now,
    ) -> Result<Self, StoreError> {
        let identity = log::read_identity(log.as_ref())?;
        let meta = log::read_checkpoint(log.as_ref())?;
        let clocks = Clocks::new(now.monotonic, &settings.timing);
        let mut node = Self {
            quiescence: QuiescenceState::new(settings.seed),
            settings,
            identity,
            meta,
            groups: BTreeMap::new(),
            dirty: BTreeSet::new(),
            lease_state_dirty: BTreeSet::new(),
            lease_inputs: None,
            persisting: BTreeSet::new(),
            unreconciled: Unreconciled::All,
            apply: ApplyState::default(),
            clients: Clients::default(),
            promises: Promises::default(),
            handovers: Handovers::recover(&recovered, now.monotonic),
            repacks: Repacks::default(),
            snapshots: Snapshots::default(),
            throttle: Throttle::default(),
            usage: UsageReporter::default(),
            reporting: Reporting::default(),
            shutdown: ShutdownState::default(),
            joining: None,
            clocks,
            free_space_level: FreeSpaceLevel::default(),
            supervisor: None,
            switch_hold: None,
            pending_recovery: None,
            recovered,
            batch: 0,
            io: PendingIo::default(),
            outgoing: BTreeMap::new(),
            outputs: Vec::new(),
            started: now.monotonic,
            last_tick: now.monotonic,
            ticks: 0,
            log,
        };
        node.open_replicas(now)?;
        Ok(node)
    }

    /// Bootstraps a single-node cluster.
    ///
    /// # Errors
    /// [`BootstrapError`]. The node is unchanged.
    pub fn bootstrap(&mut self, cluster: u128, token: u128, now: Now) -> Result<(), BootstrapError> {
        if let Some(Identity { cluster, node }) = self.identity {
            return Err(BootstrapError::IsMember { node, cluster });
        }
        let node = NodeId::FIRST;
        let first_node = NodeRecord {
            name: self.settings.name.clone(),
            token,
            attributes: self.settings.attributes.clone(),
            state: NodeState::Active,
            apply_version: self.announced_version(),
        };
        let meta = Meta::bootstrap(cluster, first_node);
        let identity = Identity { cluster, node };
        self.become_member(identity)?;
        Ok(self.bootstrap_meta(meta, now)?)
    }

    /// Sends join requests to the seed nodes until the node is admitted.
    pub fn join(&mut self, token: u128, seeds: Vec<Peer>) {
        self.joining = Some(JoinState::new(token, seeds));
    }

    /// This node's id, once it has joined a cluster.
    #[must_use]
    pub fn id(&self) -> Option<NodeId> {
        self.identity.map(|identity| identity.node)
    }

    /// The cluster id, once this node has joined.
    #[must_use]
    pub fn cluster(&self) -> Option<u128> {
        self.identity.map(|identity| identity.cluster)
    }

    /// The local copy of the meta state. It may be stale.
    #[must_use]
    pub fn meta(&self) -> Option<&Meta> {
        self.meta.as_ref().map(|checkpoint| checkpoint.meta.as_ref())
    }

    /// Like [`Node::meta`], as a snapshot that the caller can keep.
    #[must_use]
    pub fn shared_meta(&self) -> Option<Arc<Meta>> {
        self.meta.as_ref().map(|checkpoint| Arc::clone(&checkpoint.meta))
    }

    /// The last known leader of a group.
    #[must_use]
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.groups.get(&group)?.leader().map(|replica| replica.node())
    }

    /// The last known leader of a group, and its term.
    #[must_use]
    pub fn leader_in_term(&self, group: GroupId) -> Option<(NodeId, u64)> {
        let group = self.groups.get(&group)?;
        Some((group.leader()?.node(), group.term()))
    }

    /// The incarnation of a group's local replica.
    #[must_use]
    pub fn incarnation(&self, group: GroupId) -> Option<crate::ids::Incarnation> {
        self.groups.get(&group).map(Group::incarnation)
    }

    /// The applied index of the meta group.
    #[must_use]
    pub fn meta_applied(&self) -> u64 {
        self.meta.as_ref().map_or(0, |checkpoint| checkpoint.at.index)
    }

    /// The last index of the local meta log, committed or not. It covers every entry that this node has acknowledged.
    #[must_use]
    pub fn meta_last_index(&self) -> u64 {
        self.groups.get(&META).map_or(0, |group| group.last().index)
    }

    /// Whether this node believes that it leads a group.
    #[must_use]
    pub fn leads(&self, group: GroupId) -> bool {
        self.groups
            .get(&group)
            .is_some_and(|group| group.leadership().is_some())
    }

    /// Whether this node leads a group and waits for entries to commit. The driver may batch new writes meanwhile.
    #[must_use]
    pub fn is_replicating(&self, group: GroupId) -> bool {
        self.groups
            .get(&group)
            .is_some_and(|group| group.leadership().is_some() && group.committed() < group.last().index)
    }

    /// Whether a request waits for this node to apply a group's entries. If not, the driver may batch [`Task::Apply`].
    #[must_use]
    pub fn is_apply_awaited(&self, group: GroupId) -> bool {
        self.leads(group) || self.clients.has_pending(group)
    }

    /// Whether the local replica is fetching or installing a snapshot.
    #[must_use]
    pub fn is_fetching(&self, group: GroupId) -> bool {
        self.snapshots.is_fetching(group)
    }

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
        mem::take(&mut self.outputs)
    }

    fn tick(&mut self, now: Now) {
        let timing = &self.settings.timing;
        // Missed ticks are not made up, because the messages that arrived during the pause are still queued.
        if now.monotonic.since(self.last_tick) < timing.tick {
            return;
        }
        self.last_tick = now.monotonic;
        self.ticks += 1;
        self.tick_groups(now);
        self.tick_snapshots(now);
        self.tick_clients(now);
        self.tick_joining(now);
        self.tick_shutdown(now);
        self.advance_repacks(now);
        self.tick_handovers(now);
        self.tick_promises();
        // A move takes about ten rounds of reports and membership requests, so they run on every tick during one.
        let is_moving = self.meta().is_some_and(|meta| {
            !meta.rebalancing().moves.is_empty() || !meta.resharding().transfers.is_empty()
        });
        let is_due = is_moving
            || self
                .ticks
                .is_multiple_of(u64::from(self.settings.timing.report_ticks));
        // A node that has just started reports at every tick until it is up to date.
        if is_due || !self.is_meta_current() {
            self.report(now);
        }
        if is_due {
            self.report_usage();
            self.report_segments(now);
            self.supervise(now);
        }
    }

    /// The apply version that this node announces. The cluster's version rises when all nodes announce a higher one.
    fn announced_version(&self) -> u16 {
        let Settings {
            apply_version,
            limits,
            ..
        } = &self.settings;
        limits.max_apply_version.min(*apply_version)
    }

    fn receive(&mut self, now: Now, envelope: Envelope) {
        let (from, to) = (envelope.from, envelope.to);
        if let Some(identity) = self.identity {
            let is_for_us = envelope.to == Peer::Node(identity.node);
            let is_same_cluster = envelope.cluster == identity.cluster || matches!(from, Peer::Joiner(_));
            if !is_for_us || !is_same_cluster {
                return;
            }
        }
        for message in envelope.messages {
            match (message, from) {
                (Message::Raft(message), Peer::Node(node)) if message.from.node() == node => {
                    self.receive_raft(now, message);
                }
                (Message::Fetch(fetch), Peer::Node(node)) => {
                    self.handle_fetch(now, node, fetch, self.settings.limits.chunk_bytes, None);
                }
                (Message::FetchUpTo { fetch, bytes }, Peer::Node(node)) => {
                    self.handle_fetch(now, node, fetch, bytes as usize, None);
                }
                (Message::FetchAhead { fetch, bytes, chunks }, Peer::Node(node)) => {
                    self.handle_fetch(now, node, fetch, bytes as usize, Some(chunks));
                }
                (Message::MoveRate(rate), Peer::Node(node)) => self.handle_move_rate(node, rate),
                (Message::Usage(report), Peer::Node(node)) => self.handle_usage_report(node, report),
                (Message::Slots(mut reports), Peer::Node(node)) => {
                    reports.retain(|report| report.replica.node() == node);
                    self.handle_slot_reports(now, reports);
                }
                (Message::Segments(reports), Peer::Node(_)) => self.handle_segment_reports(reports),
                (Message::RepackAck(ack), Peer::Node(node)) => self.handle_repack_ack(now, node, ack),
                (Message::Promised(group, report), Peer::Node(_)) => self.handle_promised(group, report),
                (Message::Chunk(chunk), Peer::Node(node)) => self.handle_chunk(now, node, chunk),
                (Message::Report(report), Peer::Node(node)) => self.handle_report(now, node, report),
                (Message::ReportAck(ack), Peer::Node(node)) => self.handle_report_ack(node, ack),
                (
                    Message::Reconfigure {
                        group,
                        incarnation,
                        desired,
                    },
                    Peer::Node(_),
                ) => self.handle_reconfigure(group, incarnation, desired),
                (Message::Quiesce(quiesce), Peer::Node(node)) if quiesce.from.node() == node => {
                    self.handle_quiesce(node, &quiesce);
                }
                (Message::NodeHeartbeat(heartbeat), Peer::Node(node)) => {
                    self.handle_node_heartbeat(node, heartbeat);
                }
                (
                    Message::Wake {
                        group,
                        incarnation,
                        from,
                        to,
                    },
                    Peer::Node(node),
                ) if from.node() == node => self.handle_wake(group, incarnation, from, to),
                (Message::ShuttingDown, Peer::Node(node)) => self.handle_shutting_down(now, node),
                (Message::AwaitsPromotion { remaining }, Peer::Node(node)) => {
                    self.handle_awaits_promotion(now, node, remaining);
                }
                (Message::Join(join), _) => self.handle_join(from, join),
                (Message::Joined { cluster, node }, Peer::Node(_)) if Some(to) == self.address() => {
                    self.handle_join_response(cluster, node);
                }
                _ => {}
            }
        }
    }

    fn receive_raft(&mut self, now: Now, message: RaftMessage) {
        let group_id = message.group;
        self.maybe_create_replica(now, &message);
        let Some(group) = self.groups.get_mut(&group_id) else {
            return;
        };
        if message.to != group.replica() || message.incarnation != group.incarnation() {
            return;
        }
        if self.apply.is_forcing(group_id) || (group_id != META && !self.is_meta_current()) {
            return;
        }
        self.wake_for(&message);
        if self.lacks_adopted_slots(&message) {
            return;
        }
        let node = message.from.node();
        self.record_clock_sample(node, Sample::from_message(&message, now.monotonic));
        let Some(message) = self.take_snapshot_offer(now, message) else {
            return;
        };
        let is_trusted = self.clocks.trusts(node, now.monotonic);
        if let Some(group) = self.groups.get_mut(&group_id) {
            group.receive(now, &self.settings.timing, message, is_trusted);
            self.dirty.insert(group_id);
        }
    }

    /// Records a clock sample of another node, and reports newly detected drift.
    fn record_clock_sample(&mut self, node: NodeId, sample: Option<Sample>) {
        if let Some(ppm) = sample.and_then(|sample| self.clocks.record(node, sample)) {
            self.event(Event::ClockDrift { node, ppm });
        }
    }

    /// Whether this node's clock agrees with those of a quorum of the meta group, counting itself.
    fn is_clock_trusted_by_quorum(&self, now: Now) -> bool {
        let is_trusted = |node: NodeId| self.id() == Some(node) || self.clocks.trusts(node, now.monotonic);
        let meta = self.groups.get(&META);
        meta.is_some_and(|meta| {
            let members = &meta.config().members;
            members.has_quorum(|replica| is_trusted(replica.node()))
        })
    }

    fn handle_reconfigure(
        &mut self,
        group: GroupId,
        incarnation: crate::ids::Incarnation,
        desired: crate::group::DesiredMembership,
    ) {
        let Some(local) = self
            .groups
            .get(&group)
            .filter(|local| local.incarnation() == incarnation)
        else {
            return;
        };
        if local.leadership().is_some() && local.is_new_desired(&desired) {
            self.wake(group);
        }
        if let Some(local) = self.groups.get_mut(&group) {
            local.set_desired(desired);
            self.dirty.insert(group);
        }
    }

    fn handle_persisted(&mut self, batch: u64) {
        let persisting = std::mem::take(&mut self.persisting);
        for id in persisting {
            let Some(group) = self.groups.get_mut(&id) else {
                continue;
            };
            let messages = group.persisted(batch);
            self.io.messages.extend(messages);
            if !group.is_persisted() {
                self.persisting.insert(id);
            }
            self.dirty.insert(id);
        }
    }

    fn handle_task_result(&mut self, now: Now, done: TaskResult) {
        match done {
            TaskResult::Applied {
                group,
                position,
                results,
                segments,
            } => self.handle_applied(now, group, &position, results, segments),
            TaskResult::Read {
                group,
                read,
                applied,
                result,
            } => self.handle_read_result(now, group, read, applied, result),
            TaskResult::SnapshotTaken {
                group,
                snapshot,
                position,
            } => self.handle_snapshot_taken(now, group, snapshot, &position),
            TaskResult::ChunkRead {
                group,
                snapshot,
                number,
                chunk,
                to,
            } => self.handle_chunk_read(group, snapshot, number, chunk, to),
            TaskResult::Staged { group, staged } => self.handle_chunk_staged(now, group, staged),
            TaskResult::Installing { group, is_written } => self.continue_install(group, is_written),
            TaskResult::Installed {
                group,
                position,
                shard,
            } => {
                if self.groups.contains_key(&group) {
                    self.handovers.set_shard(group, shard, 0, now.monotonic);
                }
                self.handle_installed(group, &position);
            }
            TaskResult::HandedOver {
                group,
                position,
                shard,
                released,
                segments,
            } => self.handle_handed_over(now, group, &position, shard, released, segments),
            TaskResult::Destroyed { group } => {
                self.run(Task::Discard { group });
                self.handle_destroyed(group);
            }
            TaskResult::Flushed { durable } => self.handle_flushed(&durable),
            TaskResult::Failed { group, error } => self.task_failed(group, &error),
        }
    }

    /// Processes dirty groups until none remain, and then emits the batch and the messages.
    fn process_dirty_groups(&mut self, now: Now) {
        loop {
            let did_reconcile = self.reconcile_replicas(now);
            match self.dirty.pop_first() {
                Some(id) => self.process_group(now, id),
                None if did_reconcile => {}
                None => break,
            }
        }
        self.dispatch_held();
        self.request_chunks(now);
        self.read_chunks(now);
        self.complete_transfer_requests(now);
        self.emit_batch();
        self.emit_messages();
    }

    fn process_group(&mut self, now: Now, id: GroupId) {
        let mut stopping = self.shutdown.stopping_nodes(id);
        // Like a node that shuts down, this one must leave the leadership to another voter.
        stopping.includes_self |= self.cannot_propose_adoption(id);
        self.lease_state_dirty.insert(id);
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        group.reconcile_membership(stopping);
        if group.begin_install().is_some() {
            self.install(id);
        }
        let number = self.batch + 1;
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        let budget = self.apply.budget(id, self.settings.limits.apply_bytes);
        match group.collect(now, number, &mut self.io, budget) {
            Ok(committed) if !committed.is_empty() => self.handle_committed(now, id, committed),
            Ok(_) => {}
            Err(halt) => group.stop(halt),
        }
        let is_waiting = self.groups.get(&id).is_some_and(Group::is_waiting_for_budget);
        self.apply.set_waiting(id, is_waiting);
        if self.groups.get(&id).is_some_and(|group| !group.is_persisted()) {
            self.persisting.insert(id);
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

    /// Emits the pending log writes as one batch.
    fn emit_batch(&mut self) {
        let PendingIo { batch, must_sync, .. } = &mut self.io;
        if batch.is_empty() {
            return;
        }
        self.batch += 1;
        self.outputs.push(Output::Persist {
            number: self.batch,
            batch: mem::take(batch),
            must_sync: mem::take(must_sync),
        });
    }

    /// Emits one envelope per peer, and merges consecutive Raft messages. Raft creates one message per entry, and each
    /// would get its own response.
    fn emit_messages(&mut self) {
        for message in mem::take(&mut self.io.messages) {
            let to = Peer::Node(message.to.node());
            let queue = self.outgoing.entry(to).or_default();
            let message = match queue.last_mut() {
                Some(Message::Raft(last)) => last.merge(message, MAX_MESSAGE_BYTES),
                _ => Some(message),
            };
            queue.extend(message.map(Message::Raft));
        }
        let Some(from) = self.address() else {
            self.outgoing.clear();
            return;
        };
        let cluster = self.identity.map_or(0, |identity| identity.cluster);
        for (to, messages) in mem::take(&mut self.outgoing) {
            let envelope = Envelope {
                cluster,
                from,
                to,
                messages,
            };
            self.outputs.push(Output::Send { to, envelope });
        }
    }

    /// The sender address of this node's envelopes.
    fn address(&self) -> Option<Peer> {
        let joiner = || self.joining.as_ref().map(|joining| Peer::Joiner(joining.token()));
        self.id().map(Peer::Node).or_else(joiner)
    }

    fn send_to(&mut self, to: Peer, message: Message) {
        self.outgoing.entry(to).or_default().push(message);
    }

    fn run(&mut self, task: Task) {
        self.outputs.push(Output::Run(task));
    }

    fn reply(&mut self, token: u64, response: NodeResponse) {
        self.outputs.push(Output::Reply { token, response });
    }

    fn event(&mut self, event: Event) {
        self.outputs.push(Output::Event(event));
    }

    /// The batch of the current step. Calling this marks it for syncing.
    fn batch(&mut self) -> &mut Batch {
        self.io.must_sync = true;
        &mut self.io.batch
    }

    fn log_failed(&mut self, error: &StoreError) {
        self.event(Event::LogFailed(error.to_string()));
    }

    fn task_failed(&mut self, group: Option<GroupId>, error: &pliantdb_storage::StorageError) {
        let halt = Halt::State(error.to_string());
        match group {
            Some(id) => {
                self.apply.failed(id);
                // A halted replica must not make the sender retain its snapshot.
                self.snapshots.cancel_fetch(id);
                if let Some(group) = self.groups.get_mut(&id) {
                    group.stop(halt);
                    self.dirty.insert(id);
                }
            }
            // After a failed flush, the entries simply stay in the log.
            None => self.apply.flush_failed(),
        }
    }

    fn position_config(position: &Position) -> Result<GroupConfig, Halt> {
        postcard::from_bytes(&position.config)
            .map_err(|error| Halt::State(format!("the configuration of the group cannot be read: {error}")))
    }

    fn is_supervisor(&self) -> bool {
        self.groups
            .get(&META)
            .is_some_and(|group| group.leadership().is_some())
    }
}
