//! Passes each result of the applier to the component that waits for it.

use pliantdb_core::GroupId;
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::store::OrderedStore;

use crate::applier::{Task, TaskResult};
use crate::group::Halt;
use crate::node::Node;
use crate::timing::Now;

impl<L: OrderedStore> Node<L> {
    pub(super) fn handle_task_result(&mut self, now: Now, done: TaskResult) {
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
                self.handle_installed(group, position);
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
            TaskResult::Abandoned { group } => self.handle_abandoned(group),
            TaskResult::Verified { group, verified } => self.handle_verified(now, group, verified),
            TaskResult::Scrubbed { group, check, slice } => self.handle_scrubbed(now, (group, check), &slice),
            TaskResult::Assessed(assessment) => self.handle_assessment(now, assessment),
            TaskResult::Flushed { durable } => self.handle_flushed(&durable),
            TaskResult::Failed { group, error } => self.task_failed(group, &error),
        }
    }

    fn task_failed(&mut self, group: Option<GroupId>, error: &StorageError) {
        // After a failed flush, the entries simply stay in the log.
        let Some(id) = group else {
            return self.apply.flush_failed();
        };
        self.apply.failed(id);
        // The replica must not make the sender retain its snapshot.
        self.snapshots.cancel_fetch(id);
        match error {
            // Another copy of the state would not help.
            StorageError::UnknownApplyVersion { .. } => self.stop(id, Halt::State(error.to_string())),
            _ => self.fail_state(id, error.to_string()),
        }
    }
}
