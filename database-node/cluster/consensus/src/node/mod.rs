//! A cluster node: its replicas, and the components that drive them.
//!
//! [`Node::step`] takes the time and one [`Input`], and returns the resulting [`Output`]s. [`Node::handle_input`] and
//! [`Node::take_outputs`] do the same for a batch of inputs. The node reads its log but performs no other I/O. The
//! driver persists, sends and applies. It may interleave these freely, but must keep the order within each queue.
//!
//! - `io`: the input and output types
//! - `event_loop`: the step itself, which calls the modules below; start reading there
//! - `replicas`: creates and removes replicas to match the meta state
//! - `apply`: applies committed entries and compacts logs
//! - `clients`: client requests; `lease_state`: reads that bypass the node
//! - `promises`: starts a leader's clock, and closes timestamps for readers
//! - `snapshots`: snapshot transfers; `throttle`: their rate limit
//! - `handover`: passes slots between groups, for splits and merges; `repack`: rewrites a shard's segments
//! - `repair`: checks the replicas, and rebuilds those whose state is damaged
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
mod event_loop;
mod handover;
mod io;
mod lease_state;
mod lifecycle;
mod promises;
mod proposal;
mod quiescence;
mod repack;
mod repair;
mod replicas;
mod reports;
mod snapshots;
mod supervisor;
#[cfg(test)]
mod tests;
mod throttle;
mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::group::Position;
use pliantdb_storage::internal::store::{OrderedStore, StoreError};

use crate::applier::RecoveredState;
use crate::group::{Group, Halt};
use crate::ids::NodeId;
use crate::log;
use crate::membership::GroupConfig;
use crate::meta::{META, Meta};
use crate::timing::Now;
use apply::ApplyState;
pub(crate) use checkpoint::Checkpoint;
use clients::Clients;
use clocks::Clocks;
use event_loop::{DirtyGroups, Outbox, Ticker};
use handover::Handovers;
pub use io::{
    Event, FreeSpaceLevel, Freshness, Input, Limits, LogPosition, NodeRequest, NodeResponse, Output, Refusal,
    Settings, SwitchPhase,
};
use lease_state::LeaseChanges;
pub use lease_state::LeaseState;
pub use lifecycle::bootstrap::{BootstrapError, BootstrapNode};
use lifecycle::join::JoinState;
use lifecycle::shutdown::ShutdownState;
use promises::Promises;
pub use proposal::MAX_COMMAND;
use quiescence::QuiescenceState;
use repack::Repacks;
use repair::Repairs;
use replicas::Inventory;
use reports::Reporting;
use snapshots::Snapshots;
use supervisor::Supervision;
pub use supervisor::{CapacityDraft, RebalanceProgress, ShardUsage, SwitchHold};
use throttle::Throttle;
use usage::UsageReporter;
pub use usage::{LOAD_INTERVAL, Usage};

/// The consensus state of one cluster node.
pub struct Node<L: OrderedStore> {
    // Shared by all modules.
    settings: Settings,
    log: Arc<L>,
    /// `None` until the node has joined. `apply` advances it, and `snapshots` and `replicas` replace it.
    meta: Option<Checkpoint>,
    /// The open replicas. Only `replicas` adds and removes them.
    groups: BTreeMap<GroupId, Group<L>>,

    // Each component below belongs to the module that defines its type. Other modules use its methods.
    dirty: DirtyGroups,
    outbox: Outbox,
    ticker: Ticker,
    join_state: JoinState,
    shutdown: ShutdownState,
    inventory: Inventory,
    apply: ApplyState,
    quiescence: QuiescenceState,
    clients: Clients,
    lease_changes: LeaseChanges,
    promises: Promises,
    clocks: Clocks,
    snapshots: Snapshots,
    handovers: Handovers,
    repacks: Repacks,
    repairs: Repairs,
    throttle: Throttle,
    usage: UsageReporter,
    reporting: Reporting,
    supervision: Supervision,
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
        let mut node = Self {
            meta,
            groups: BTreeMap::new(),
            dirty: DirtyGroups::default(),
            outbox: Outbox::default(),
            ticker: Ticker::new(now.monotonic),
            join_state: JoinState::new(identity),
            shutdown: ShutdownState::default(),
            handovers: Handovers::recover(&recovered, now.monotonic),
            repairs: Repairs::new(recovered.damage.clone(), log::read_last_copy(log.as_ref())?),
            inventory: Inventory::new(recovered),
            apply: ApplyState::default(),
            quiescence: QuiescenceState::new(settings.seed),
            clients: Clients::default(),
            lease_changes: LeaseChanges::default(),
            promises: Promises::default(),
            clocks: Clocks::new(now.monotonic, &settings.timing),
            snapshots: Snapshots::default(),
            repacks: Repacks::default(),
            throttle: Throttle::default(),
            usage: UsageReporter::default(),
            reporting: Reporting::default(),
            supervision: Supervision::default(),
            settings,
            log,
        };
        node.open_replicas(now)?;
        Ok(node)
    }

    /// This node's id, once it has joined a cluster.
    #[must_use]
    pub fn id(&self) -> Option<NodeId> {
        self.join_state.identity().map(|identity| identity.node)
    }

    /// The cluster id, once this node has joined.
    #[must_use]
    pub fn cluster(&self) -> Option<u128> {
        self.join_state.identity().map(|identity| identity.cluster)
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

    /// Whether a request waits for this node to apply a group's entries. If not, the driver may batch
    /// [`Task::Apply`](crate::applier::Task::Apply).
    #[must_use]
    pub fn is_apply_awaited(&self, group: GroupId) -> bool {
        self.leads(group) || self.clients.has_pending(group)
    }

    /// Whether the local replica is fetching or installing a snapshot.
    #[must_use]
    pub fn is_fetching(&self, group: GroupId) -> bool {
        self.snapshots.is_fetching(group)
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
