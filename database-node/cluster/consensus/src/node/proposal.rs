//! Turns a write to a shard into a log entry.

use pliantdb_core::{Clock, Command, Operation, Timestamp};
use pliantdb_storage::internal::shard::{RecoveryOperation, ShardCommand, ShardOperation};

use super::FreeSpaceLevel;
use crate::wire::payload::Payload;

/// The maximum size of a command, which is replicated in one piece: the largest write (64 MiB) plus overhead.
pub const MAX_COMMAND: usize = 72 << 20;

pub(super) enum Proposal {
    Write(Operation),
    Shard(ShardOperation),
}

impl Proposal {
    pub(super) fn needed_space(&self) -> FreeSpaceLevel {
        match self {
            Self::Shard(ShardOperation::Recovery(
                RecoveryOperation::Load { .. } | RecoveryOperation::StartArchive { .. },
            )) => FreeSpaceLevel::Sufficient,
            // Reads and locked documents wait for these, and trimming or stopping the archive frees space.
            Self::Shard(operation) if operation.part().is_none() => FreeSpaceLevel::Exhausted,
            Self::Shard(operation) if operation.frees() => FreeSpaceLevel::Low,
            Self::Write(operation) if operation.frees() => FreeSpaceLevel::Low,
            Self::Shard(_) | Self::Write(_) => FreeSpaceLevel::Sufficient,
        }
    }

    /// The timestamp that a reader needs, if a promise can replace the entry.
    pub(super) fn wanted_promise(&self) -> Option<Timestamp> {
        match self {
            Self::Shard(ShardOperation::Advance { to }) if *to > Timestamp::ZERO => Some(*to),
            _ => None,
        }
    }

    pub(super) fn timestamp(&self, clock: &mut Clock, wall_ms: u64) -> Timestamp {
        if let Self::Shard(operation) = self {
            clock.observe(operation.after());
        }
        clock.next(wall_ms)
    }

    /// Encodes the command. The error says why it cannot be proposed.
    pub(super) fn into_payload(self, version: u16, timestamp: Timestamp) -> Result<Payload, String> {
        let checked = |encoded: postcard::Result<Vec<u8>>| match encoded.map_err(|error| error.to_string())? {
            bytes if bytes.len() > MAX_COMMAND => Err(format!(
                "the operation is {} bytes, but the limit is {MAX_COMMAND}; split it into smaller writes",
                bytes.len()
            )),
            bytes => Ok(bytes),
        };
        match self {
            Self::Write(operation) => {
                let command = Command {
                    version,
                    timestamp,
                    operation,
                };
                checked(postcard::to_stdvec(&command)).map(Payload::Command)
            }
            Self::Shard(operation) => {
                let command = ShardCommand {
                    version,
                    timestamp,
                    operation,
                };
                checked(postcard::to_stdvec(&command)).map(Payload::ShardCommand)
            }
        }
    }
}
