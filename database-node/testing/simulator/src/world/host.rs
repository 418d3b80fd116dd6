//! A host: its disks, its clocks and its process.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use pliantdb_cluster::applier::Task;
use pliantdb_cluster::node::{Freshness, LeaseState, Limits, NodeRequest, NodeResponse};
use pliantdb_cluster::{Applier, Node, NodeId, Now, Output, Settings, Timing};
use pliantdb_core::{GroupId, Order};
use pliantdb_storage::internal::store::{
    Batch, Cursor, Durability, KeyRange, MemoryStore, OrderedStore, Snapshot, StoreError,
};
use rand::rngs::StdRng;

use super::{Clock, Time};

/// A simulated host.
pub struct Host {
    index: usize,
    /// The disk that stores the log.
    pub log: Arc<MemoryStore>,
    /// The disk that stores the state.
    pub state: Arc<MemoryStore>,
    pub clock: Clock,
    /// Its node ID, once it has joined.
    pub node: Option<NodeId>,
    /// The token of its join request.
    pub token: Option<u128>,
    /// Changes with every start and crash, so that events for one process do not reach the next.
    pub generation: u64,
    /// When its process was started.
    pub started: Time,
    /// Its process, if it is up.
    pub process: Option<Process>,
    /// The time until which its process is stalled.
    pub stalled_until: Time,
    /// Whether its current process was told to shut down.
    pub(super) is_signalled: bool,
    /// Whether its disks are low on space.
    pub is_low_on_space: bool,
    /// How many times slower than usual its disk is.
    pub disk_slowness: u64,
    /// The number of disks that it has had.
    disks: u64,
}

/// A running process.
pub struct Process {
    pub node: Node<MemoryStore>,
    pub applier: Applier<MemoryStore>,
    /// The batches waiting to be written.
    pub to_write: VecDeque<(u64, Batch, bool)>,
    /// Whether the disk is writing.
    pub is_writing: bool,
    must_sync: bool,
    /// The applier's pending tasks.
    pub tasks: VecDeque<Task>,
    /// Whether the applier is busy.
    pub is_applying: bool,
    /// Whether it has batched inputs whose outputs have not been collected.
    pub is_batching: bool,
    /// When its sizes and free space are next measured.
    pub(super) next_measurement: Time,
    /// The lease states that it has published for readers that bypass the node.
    lease_states: BTreeMap<GroupId, LeaseState>,
}

impl Process {
    /// Collects the node's outputs, and updates the published lease states.
    pub fn take_outputs(&mut self, now: Now) -> Vec<Output> {
        let outputs = self.node.take_outputs(now);
        for (group, lease_state) in self.node.take_lease_states(now) {
            match lease_state {
                Some(lease_state) => self.lease_states.insert(group, lease_state),
                None => self.lease_states.remove(&group),
            };
        }
        outputs
    }

    /// Responds from the published lease state, if possible.
    #[must_use]
    pub fn respond_from_lease(&self, now: Now, request: &NodeRequest) -> Option<NodeResponse> {
        let NodeRequest::ReadBarrier { group, freshness } = request else {
            return None;
        };
        let lease_state = self.lease_states.get(group)?;
        let at = match freshness {
            Freshness::Linearizable => lease_state.applied_read_index(now.monotonic),
            Freshness::AtLeast(position) => {
                Some(*position).filter(|position| lease_state.has_applied(*position))
            }
            _ => None,
        };
        at.map(|at| NodeResponse::Ready { at })
    }

    /// Writes all pending batches, to be covered by one sync.
    pub fn begin_write(&mut self, log: &MemoryStore) -> Result<u64, StoreError> {
        let mut last = 0;
        self.must_sync = false;
        for (number, batch, must_sync) in self.to_write.drain(..) {
            log.write(&batch, Durability::Buffered)?;
            last = number;
            self.must_sync |= must_sync;
        }
        self.is_writing = true;
        Ok(last)
    }

    /// Completes the write, and syncs if a batch requires it.
    pub fn end_write(&mut self, log: &MemoryStore) -> Result<(), StoreError> {
        self.is_writing = false;
        if self.must_sync {
            log.sync().map(|_| ())
        } else {
            Ok(())
        }
    }
}

impl Host {
    pub(super) fn new(index: usize, rng: &mut StdRng, drift_ppm: u32) -> Self {
        Self {
            index,
            log: Arc::default(),
            state: Arc::default(),
            clock: Clock::new(rng, drift_ppm),
            node: None,
            token: None,
            generation: 0,
            started: 0,
            process: None,
            stalled_until: 0,
            is_signalled: false,
            is_low_on_space: false,
            disk_slowness: 1,
            disks: 1,
        }
    }

    /// Whether its process runs.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// The name of the node on this host.
    fn name(&self) -> String {
        format!("machine-{}-disk-{}", self.index, self.disks)
    }

    pub(super) fn start(
        &mut self,
        now: Time,
        seed: u64,
        timing: Timing,
        limits: Limits,
    ) -> anyhow::Result<()> {
        self.generation += 1;
        self.stalled_until = 0;
        self.is_signalled = false;
        self.started = now;
        let settings = Settings {
            name: self.name(),
            attributes: BTreeMap::new(),
            apply_version: pliantdb_core::APPLY_VERSION,
            seed,
            timing,
            limits,
        };
        let (applier, found) = Applier::open(Arc::clone(&self.state), settings.apply_version, ())?;
        #[allow(unused_mut, reason = "only a seeded bug mutates it")]
        let mut applier = applier;
        applier.skew_ms = self.index as u64;
        let node = Node::open(settings, Arc::clone(&self.log), found, self.clock.now(now))?;
        self.process = Some(Process {
            node,
            applier,
            to_write: VecDeque::new(),
            is_writing: false,
            must_sync: false,
            tasks: VecDeque::new(),
            is_applying: false,
            is_batching: false,
            next_measurement: now,
            lease_states: BTreeMap::new(),
        });
        Ok(())
    }

    /// Simulates a power loss. About the first `share` of the unsynced writes survives.
    pub(super) fn crash(&mut self, share: f64) {
        self.process = None;
        self.generation += 1;
        for disk in [&self.log, &self.state] {
            let kept = (disk.unsynced() as f64 * share).floor() as usize;
            disk.crash_keeping(kept);
        }
    }

    /// Wipes the disks, except for the node's identity and its state of the meta group.
    pub(super) fn wipe_groups(&mut self) {
        let kept = Arc::new(MemoryStore::default());
        let mut batch = Batch::default();
        {
            let snapshot = self.log.snapshot();
            for prefix in pliantdb_cluster::log::non_shard_prefixes() {
                let Ok(mut cursor) = snapshot.scan(KeyRange::prefixed(&prefix), Order::Ascending) else {
                    return;
                };
                while let Some((key, value)) = cursor.entry() {
                    batch.put(key, value);
                    if cursor.advance().is_err() {
                        return;
                    }
                }
            }
        }
        // A write to an in-memory store without an injected fault cannot fail.
        let _ = kept.write(&batch, Durability::Synced);
        (self.log, self.state) = (kept, Arc::default());
    }

    pub(super) fn wipe(&mut self) -> Option<NodeId> {
        (self.log, self.state) = (Arc::default(), Arc::default());
        self.disks += 1;
        self.token = None;
        self.node.take()
    }
}
