//! A split or merge ends only after every replica has made its handover durable. The donor's log may be deleted then, so a
//! replica could not repeat the handover after a power loss.

use std::collections::BTreeMap;

use pliantdb_cluster::Meta;
use pliantdb_cluster::meta::TransferPhase;
use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::{BatchNumber, OrderedStore};

use crate::world::{Host, MS, Time};

#[derive(Default)]
pub(crate) struct HandoverMonitor {
    pub(super) violation: Option<String>,
    /// The batch of the last handover, by host, process generation and group.
    batches: BTreeMap<(usize, u64, GroupId), BatchNumber>,
    /// The newest meta log index that was checked.
    checked: u64,
}

impl HandoverMonitor {
    pub(crate) fn handed_over(&mut self, host: usize, machine: &Host, group: GroupId) {
        self.batches
            .insert((host, machine.generation, group), machine.state.written());
    }

    /// A node's meta state has advanced to log index `applied`.
    pub(crate) fn applied(
        &mut self,
        before: &Meta,
        (applied, after): (u64, &Meta),
        hosts: &[Host],
        now: Time,
    ) {
        if applied <= self.checked {
            return;
        }
        self.checked = applied;
        let transfers = before.resharding().transfers.iter();
        let ended = transfers.filter(|(id, transfer)| {
            transfer.phase == TransferPhase::Settling && !after.resharding().transfers.contains_key(id)
        });
        for group in ended.flat_map(|(_, transfer)| transfer.groups()) {
            for (host, machine) in hosts.iter().enumerate() {
                let is_member = before
                    .group(group)
                    .zip(machine.node)
                    .is_some_and(|(record, node)| record.replicas.contains_key(&node));
                let batch = self.batches.get(&(host, machine.generation, group));
                if is_member && batch.is_some_and(|batch| *batch > machine.state.durable()) {
                    self.violation.get_or_insert(format!(
                        "a transfer of group {group} ended at {} ms, before host {host} had synced it",
                        now / MS
                    ));
                }
            }
        }
    }
}
