//! Records every execution of a document write, whether or not a client learns of it.

use std::collections::BTreeMap;

use pliantdb_cluster::Incarnation;
use pliantdb_cluster::applier::{Task, TaskResult};
use pliantdb_core::{ChangeOutcome, DocumentAction, GroupId, Operation, Outcome, Revision, WriteAction};

use pliantdb_storage::internal::shard::EntryResult;

use super::World;
use crate::history::Value;

/// The executions of each write. A deduplicated retry returns the original revision, so it adds none.
pub type Effects = BTreeMap<(GroupId, Value), Vec<(Incarnation, Revision)>>;

/// The values that a task's entries write, by log index.
pub(super) fn written_values(task: &Task) -> BTreeMap<u64, Value> {
    let Task::Apply { entries, .. } = task else {
        return BTreeMap::new();
    };
    entries
        .iter()
        .filter_map(|entry| {
            Some((
                entry.log.index,
                written_value(&entry.log.command.as_ref()?.operation)?,
            ))
        })
        .collect()
}

fn written_value(operation: &Operation) -> Option<Value> {
    let (Operation::Transact { changes, .. }
    | Operation::Once {
        write: WriteAction::Transact(changes),
        ..
    }) = operation
    else {
        return None;
    };
    match &changes.first()?.action {
        DocumentAction::Put { body, .. } => body.as_str().parse().ok(),
        _ => None,
    }
}

impl World {
    /// Records which of a completed task's [`written_values`] took effect.
    pub(super) fn record_effects(&mut self, host: usize, values: &BTreeMap<u64, Value>, done: &TaskResult) {
        let TaskResult::Applied { group, results, .. } = done else {
            return;
        };
        let Some(incarnation) = self
            .process(host)
            .and_then(|process| process.node.incarnation(*group))
        else {
            return;
        };
        for (at, result) in results {
            if let (Some(value), EntryResult::Command(Ok(Outcome::Transacted(outcomes)))) =
                (values.get(&at.index), result)
                && let Some(ChangeOutcome::Written { revision, .. }) = outcomes.first()
            {
                let executions = self.effects.entry((*group, *value)).or_default();
                if !executions.contains(&(incarnation, *revision)) {
                    executions.push((incarnation, *revision));
                }
            }
        }
    }
}
