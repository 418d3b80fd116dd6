//! Repacks keep every record, leave no keys behind, and end with one segment per shard.

use pliantdb_cluster::Meta;
use pliantdb_storage::internal::group::GroupState;
use pliantdb_storage::internal::store::MemoryStore;

use super::Violation;
use super::segments::{check_replica, scan};
use crate::faults::Faults;
use crate::world::{Host, World};

/// The stores of a cluster that has not settled may be in the middle of an installation or a handover.
pub(crate) fn check(world: &World, is_settled: bool) -> Option<Violation> {
    let in_stores = || {
        let (_, meta) =
            Faults::meta(world).filter(|(_, meta)| is_settled && meta.resharding().transfers.is_empty())?;
        let mut hosts = world
            .hosts
            .iter()
            .enumerate()
            .filter(|(_, machine)| machine.is_up());
        hosts.find_map(|(host, machine)| {
            Some(format!("on host {host}, {}", check_store(machine, &meta).err()?))
        })
    };
    Some(Violation {
        invariant: "segments hold exactly their records",
        details: world.repacks.violation.clone().or_else(in_stores)?,
    })
}

fn replicas<'a>(machine: &'a Host, meta: &'a Meta) -> impl Iterator<Item = &'a GroupState<MemoryStore>> {
    meta.groups()
        .keys()
        .filter_map(|group| machine.process.as_ref()?.applier.state(*group))
}

fn check_store(machine: &Host, meta: &Meta) -> Result<(), String> {
    for (name, map) in meta.shard_maps() {
        let mut unowned = scan(&machine.state, map.entry, &map.entry.slots.subslots())
            .map_err(|error| error.to_string())?;
        for state in replicas(machine, meta).filter(|state| state.shard().entry == map.entry) {
            for id in check_replica(&machine.state, state)? {
                unowned.remove(&id);
            }
        }
        if !unowned.is_empty() {
            return Err(format!(
                "no replica owns the segments {:?} of {name}",
                unowned.keys()
            ));
        }
    }
    Ok(())
}

/// Whether no repack is unfinished, and an active planner has left each shard with one packed segment.
pub(crate) fn have_ended(world: &World, meta: &Meta) -> bool {
    let must_pack = meta.is_planner_active() && meta.is_upgraded();
    let mut states = world.hosts.iter().flat_map(|machine| replicas(machine, meta));
    states.all(|state| {
        let segments = state.segments();
        segments.repack.is_none() && (!must_pack || (segments.count() == 1 && !segments.has_originals))
    })
}
