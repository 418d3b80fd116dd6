//! The contents of log entries.

use bytes::Bytes;
use pliantdb_storage::internal::group::HandoverCommand;
use serde::{Deserialize, Serialize};

use crate::ids::Epoch;
use crate::membership::MembershipChange;
use crate::meta::MetaCommand;

/// The contents of a log entry. Add new variants at the end: their order is the encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    /// A [`postcard`]-encoded command for a shard's state machine.
    Command(#[serde(with = "serde_bytes")] Vec<u8>),
    /// A fence: membership requests from earlier epochs are ignored from here on.
    Epoch(Epoch),
    /// A membership change.
    Membership {
        /// The epoch that requested the change.
        epoch: Epoch,
        change: MembershipChange,
    },
    /// A command for the meta group's state machine.
    Meta(MetaCommand),
    /// An encoded [`pliantdb_storage::internal::shard::ShardCommand`], from apply version 3.
    ShardCommand(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Releases or adopts slots, from apply version 3.
    Handover(HandoverCommand),
    /// Changes nothing. Each replica takes its snapshot for this check of a scrub here. From apply version 12.
    Check(u64),
}

/// A log entry that cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPayload {
    /// The entry was written by a newer release.
    #[error(
        "a log entry has format version {found}, but this release supports version {supported}; upgrade this node"
    )]
    Newer {
        /// The entry's version.
        found: u8,
        /// The version that this release supports.
        supported: u8,
    },
    /// The entry is corrupt.
    #[error("cannot decode a log entry: {0}")]
    Malformed(String),
}

/// The format version, stored in the first byte.
const VERSION: u8 = 1;

impl Payload {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        // Cannot fail: the output is in memory, and no type has a map of unknown length.
        postcard::to_stdvec(&(VERSION, self)).unwrap_or_default()
    }

    /// Decodes a payload only if it is a handover, without the cost of decoding any other.
    pub(crate) fn decode_handover(bytes: &[u8]) -> Option<HandoverCommand> {
        const VARIANT: u8 = 5;
        postcard::from_bytes(bytes.strip_prefix(&[VERSION, VARIANT])?).ok()
    }

    /// The contents of a [`Self::ShardCommand`], without a copy. `None` for any other payload.
    pub(crate) fn share_shard_command(bytes: &Bytes) -> Option<Bytes> {
        const VARIANT: u8 = 4;
        let command: &[u8] = postcard::from_bytes(bytes.strip_prefix(&[VERSION, VARIANT])?).ok()?;
        Some(bytes.slice_ref(command))
    }

    /// Decodes a payload. Returns `None` for the empty entry that starts a leader's term.
    ///
    /// # Errors
    /// [`InvalidPayload`].
    pub fn decode(bytes: &[u8]) -> Result<Option<Self>, InvalidPayload> {
        match bytes.split_first() {
            None => Ok(None),
            Some((&VERSION, rest)) => {
                let payload = postcard::from_bytes(rest);
                payload
                    .map(Some)
                    .map_err(|error| InvalidPayload::Malformed(error.to_string()))
            }
            Some((&found, _)) => Err(InvalidPayload::Newer {
                found,
                supported: VERSION,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_shard_command_is_shared() {
        let encoded = Bytes::from(Payload::ShardCommand(vec![7; 300]).encode());
        let command = Payload::share_shard_command(&encoded).unwrap();
        assert_eq!(command, vec![7; 300]);
        assert_eq!(command.as_ptr_range().end, encoded.as_ptr_range().end);
        for other in [
            Bytes::new(),
            encoded.slice(..300),
            Payload::Command(vec![7]).encode().into(),
        ] {
            assert_eq!(Payload::share_shard_command(&other), None);
        }
    }
}
