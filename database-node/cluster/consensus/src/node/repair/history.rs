//! Records each of this node's repairs in the meta group, once it has ended.

use std::collections::BTreeSet;

use pliantdb_core::{DatabaseName, GroupId};
use pliantdb_storage::internal::store::OrderedStore;

use crate::meta::{IntegrityCommand, META, MetaCommand, Repair};
use crate::node::Node;
use crate::timing::Now;
use crate::wire::repair::RepairMessage;

const NAMED_DATABASES: usize = 5;

#[derive(Default)]
pub(super) struct History {
    /// When the current repair began, and the replicas that it has rebuilt.
    found_ms: u64,
    rebuilt: BTreeSet<GroupId>,
    unrecorded: Vec<Repair>,
}

impl History {
    pub(super) fn begin(&mut self, now: Now) {
        self.found_ms = now.wall_ms;
    }

    pub(super) fn add_rebuilt(&mut self, id: GroupId) {
        self.rebuilt.insert(id);
    }
}

impl<L: OrderedStore> Node<L> {
    /// Called when the node no longer has damage. That also happens without a rebuild, when a damaged database is deleted.
    pub(super) fn end_repair(&mut self, now: Now, reason: String) {
        let rebuilt = std::mem::take(&mut self.repairs.history.rebuilt);
        let Some((meta, node)) = self.meta().zip(self.id()).filter(|_| !rebuilt.is_empty()) else {
            return;
        };
        let shards = rebuilt.iter().filter_map(|id| meta.group(*id)?.shard.as_ref());
        let databases: BTreeSet<&DatabaseName> = shards.map(|shard| &shard.database).collect();
        let repair = Repair {
            node,
            node_name: self.settings.name.clone(),
            reason,
            databases: databases.into_iter().take(NAMED_DATABASES).cloned().collect(),
            replicas: rebuilt.len() as u32,
            found_ms: self.repairs.history.found_ms,
            repaired_ms: now.wall_ms,
        };
        self.repairs.history.unrecorded.push(repair);
    }

    /// Sends the meta leader the oldest repair that the local meta state lacks.
    pub(super) fn report_repairs(&mut self) {
        let (Some(checkpoint), unrecorded) = (&self.meta, &mut self.repairs.history.unrecorded) else {
            return;
        };
        unrecorded.retain(|repair| !checkpoint.meta.integrity().has_repair(repair));
        match (unrecorded.first().cloned(), self.leader(META)) {
            (Some(repair), leader) if leader == self.id() => self.record_repair(repair),
            (Some(repair), Some(leader)) => self.send_repair_message(leader, RepairMessage::Repaired(repair)),
            _ => {}
        }
    }

    pub(super) fn record_repair(&mut self, repair: Repair) {
        self.propose_change(MetaCommand::Integrity(IntegrityCommand::RecordRepair(repair)));
    }
}
