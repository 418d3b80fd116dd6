//! Measures how fast this node can send a shard, before any plan needs to know.

use std::iter::from_fn;
use std::sync::Arc;
use std::thread::available_parallelism;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::StateStore;
use pliantdb_storage::internal::group::{GroupSnapshot, rehearse_transfer};
use pliantdb_storage::internal::processors::thread_time;

const SAMPLE_BYTES: usize = 8 << 20;
/// Rehearsals vary widely on a busy machine, and a slow one would pace every plan until the next calibration. So the fastest is used.
const REHEARSALS: usize = 3;
const CHUNK_BYTES: usize = 256 << 10;
/// A smaller shard moves quickly at any rate.
pub(crate) const MIN_SHARD_BYTES: u64 = 32 << 20;
/// The cost of a real transfer relative to the rehearsal, which lacks the network.
const NETWORK_FACTOR: f64 = 2.0;
/// The part of the node's processors that both ends of its transfers may use.
const CPU_SHARE: f64 = 0.25;
/// One transfer cannot keep more processors busy.
const MAX_CORES: f64 = 1.5;

/// The processors that transfers use at the calibrated rate.
pub(crate) fn transfer_cores() -> f64 {
    (CPU_SHARE * available_parallelism().map_or(1, usize::from) as f64).min(MAX_CORES)
}

/// Returns bytes per second. It goes by processor time, so that a passing load does not distort it.
pub(crate) fn send_rate(store: &Arc<StateStore>, group: GroupId) -> Option<u64> {
    let snapshot = GroupSnapshot::read(store, group).ok()??;
    let rehearse = || {
        let start = thread_time();
        let bytes = rehearse_transfer(store.as_ref(), &snapshot, SAMPLE_BYTES, CHUNK_BYTES).ok()?;
        let seconds = (thread_time() - start).as_secs_f64().max(0.001) * NETWORK_FACTOR;
        Some((transfer_cores() * bytes as f64 / seconds) as u64)
    };
    let rate = from_fn(rehearse).take(REHEARSALS).max()?;
    tracing::debug!(%group, bytes_per_second = rate, "Calibrated the send rate");
    Some(rate)
}

/// The value of [`pliantdb_cluster::meta::KERNEL`]. Containers share it with their host.
pub(crate) fn kernel_id() -> Option<String> {
    Some(
        std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
            .ok()?
            .trim()
            .to_owned(),
    )
}
