//! Validates messages before they reach Raft. The `raft` crate panics when a leader contradicts the replica's committed
//! entries, which happens after a disk loses data.

use pliantdb_storage::internal::store::OrderedStore;

use super::{Group, Halt};
use crate::wire::raft::{Body, RaftMessage};

impl<L: OrderedStore> Group<L> {
    /// Fails if a message is inconsistent with the local log.
    pub(super) fn check_message(&self, message: &RaftMessage) -> Result<(), Halt> {
        if message.term < self.term() {
            return Ok(());
        }
        let last = self.last().index;
        let is_invalid = |index: u64| index > u64::MAX / 2;
        match &message.body {
            Body::Append { previous, .. } if is_invalid(previous.index) => Err(Halt::Diverged(format!(
                "leader {} sent the invalid log index {}",
                message.from, previous.index
            ))),
            Body::Heartbeat { commit } if *commit > last => Err(Halt::Diverged(format!(
                "leader {} recorded entries up to index {commit} on this replica, but its log ends at {last}",
                message.from
            ))),
            Body::Append {
                previous, entries, ..
            } => {
                let committed = self.committed();
                let term_at = |index: u64| self.raft.raft.raft_log.term(index).ok();
                let end = previous.index + entries.len() as u64;
                if previous.index.max(self.log().truncated().index) >= committed {
                    return Ok(());
                }
                for index in previous.index.max(self.log().truncated().index) + 1..=end.min(committed) {
                    let offset = usize::try_from(index - previous.index - 1).unwrap_or(usize::MAX);
                    let (Some(entry), Some(term)) = (entries.get(offset), term_at(index)) else {
                        break;
                    };
                    if entry.term != term {
                        return Err(Halt::Diverged(format!(
                            "entry {index} is committed locally with term {term}, but leader {} sent it with \
                             term {}",
                            message.from, entry.term
                        )));
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
