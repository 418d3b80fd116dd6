//! The writer thread's part of a standalone repack.

use pliantdb_core::DatabaseName;

use crate::directory::disk_space::DiskSpace;
use crate::error::StorageError;
use crate::machine::StateMachine;
use crate::machine::repack::{RepackOperation, RepackProgress, STEP_BYTES};
use crate::machine::transactions::operation::ShardOutcome;
use crate::store::{OrderedStore, StoreError};

/// A step needs space for this much, so that a repack gives up before it makes other writes fail.
const HEADROOM_BYTES: usize = 4 << 20;

/// Applies the next operation towards one packed segment. Returns the progress, or `None` once it is done.
///
/// The stored state decides the operation, so concurrent and resumed drivers all advance the same repack.
pub(super) fn advance<S: OrderedStore>(
    machine: &mut StateMachine<S>,
    disk: &DiskSpace,
    name: &DatabaseName,
) -> Result<Option<RepackProgress>, StorageError> {
    let status = machine.segments(name)?;
    let ends = [status.boundaries.first(), status.boundaries.last()];
    let wanted: Vec<_> = ends.into_iter().flatten().copied().collect();
    let Some(operation) = status.next_operation(&wanted, STEP_BYTES) else {
        return Ok(None);
    };
    if !operation.frees()
        && let Err(full) = disk.check_write(machine.store().unflushed(), HEADROOM_BYTES, false)
    {
        machine.repack(name, &RepackOperation::Abort)?;
        return Err(full);
    }
    let reason = match machine.repack(name, &operation)? {
        // That was a repack with other boundaries, from a cluster's backup.
        ShardOutcome::Done(_) if operation == RepackOperation::Abort => return advance(machine, disk, name),
        ShardOutcome::Done(_) => return Ok(machine.segments(name)?.repack),
        ShardOutcome::Refused(reason) => reason,
        outcome => format!("{operation:?} had the unexpected outcome {outcome:?}"),
    };
    Err(StoreError::Engine(format!(
        "the repack of the database {name} failed, and its data is unchanged: {reason}"
    ))
    .into())
}
