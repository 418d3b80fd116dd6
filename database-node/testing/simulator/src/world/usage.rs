//! The database sizes and free space that a node's driver would measure.

use pliantdb_cluster::META;
use pliantdb_cluster::node::Usage;
use pliantdb_storage::internal::group::ShardSize;

use super::{SECOND, World};

/// The approximate size of an empty database's snapshot.
const EMPTY_BYTES: u64 = 1_000;
/// The approximate growth of a snapshot per log entry. Estimates may be wrong in production too.
const BYTES_PER_ENTRY: u64 = 50;

impl World {
    /// Gives a node new measurements once per second.
    pub(super) fn measure(&mut self, host: usize) {
        let now = self.now;
        let Some(machine) = self.hosts.get_mut(host) else {
            return;
        };
        let free_bytes = Some(if machine.is_low_on_space { 1_000 } else { 1 << 30 });
        let Some(process) = machine
            .process
            .as_mut()
            .filter(|process| now >= process.next_measurement)
        else {
            return;
        };
        process.next_measurement = now + SECOND;
        let replicas = process.node.replicas().into_iter();
        let led = replicas.filter(|report| report.group != META && process.node.leads(report.group));
        let sizes = led.map(|report| {
            let (bytes, records) = (EMPTY_BYTES + BYTES_PER_ENTRY * report.applied, report.applied);
            (report.group, ShardSize { bytes, records })
        });
        let sizes = sizes.collect();
        process.node.set_usage(Usage {
            free_bytes,
            sizes,
            send_rate: self.send_rate,
            ..Usage::default()
        });
    }
}
