//! The meta group's state at a log position, as stored in the log and sent in snapshots.

use std::fmt;
use std::sync::Arc;

use pliantdb_storage::internal::store::OrderedStore;
use serde::de::{Deserializer, Error, SeqAccess, Visitor};
use serde::ser::{SerializeTuple, Serializer};
use serde::{Deserialize, Serialize};

use super::Node;
use crate::ids::EntryId;
use crate::membership::GroupConfig;
use crate::meta::{Meta, Resharding};

/// The meta group's state at a log position.
///
/// Under apply version 1 it is encoded as its three fields. From version 2,
/// the state of rebalancing follows, from version 3 that of resharding, from version 7 each `maxShards`, from
/// version 8 the suspended moves, from version 10 the restores, from version 11 the groups that started packed,
/// from version 12 whether the mode is the default and the scrubs and repairs, from version 13 the read replicas and the peaks,
/// and from version 14 the usage history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) at: EntryId,
    pub(crate) config: GroupConfig,
    /// Shared, so that the supervisor can read it while it acts.
    pub(crate) meta: Arc<Meta>,
}

impl Checkpoint {
    /// The version of its log record, which follows the apply version. An older build refuses the record instead of
    /// dropping the placement rules (version 2), taking one shard for a whole database (version 3), or breaking the promises
    /// of other leaders (version 4, from apply version 6). Version 5 adds `maxShards`, version 6 suspended moves,
    /// version 7 restores, version 8 segments, version 9 the default mode and the scrubs, version 10 read replicas,
    /// and version 11 the usage history.
    pub(crate) fn record_version(&self) -> u8 {
        self.states() + u8::from(self.meta.has_promises())
    }

    /// How many parts of the meta state it encodes.
    fn states(&self) -> u8 {
        1 + u8::from(self.meta.has_rebalancing())
            + u8::from(self.meta.has_sharding())
            + u8::from(self.meta.has_max_shards())
            + u8::from(self.meta.has_suspended_moves())
            + u8::from(self.meta.has_recovery())
            + u8::from(self.meta.has_segments())
            + u8::from(self.meta.supports_default_mode())
            + u8::from(self.meta.supports_capacity())
            + u8::from(self.meta.supports_usage())
    }
}

impl<L: OrderedStore> Node<L> {
    /// The encoded size of the local meta state.
    #[must_use]
    pub fn meta_bytes(&self) -> Option<usize> {
        postcard::experimental::serialized_size(self.meta.as_ref()?).ok()
    }
}

impl Serialize for Checkpoint {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_tuple(2 + usize::from(self.states()))?;
        fields.serialize_element(&self.at)?;
        fields.serialize_element(&self.config)?;
        fields.serialize_element(&self.meta)?;
        if self.meta.has_rebalancing() {
            fields.serialize_element(self.meta.rebalancing())?;
        }
        if self.meta.has_sharding() {
            fields.serialize_element(self.meta.resharding())?;
        }
        if self.meta.has_max_shards() {
            fields.serialize_element(&self.meta.resharding().maximums)?;
        }
        if self.meta.has_suspended_moves() {
            fields.serialize_element(&self.meta.rebalancing().suspended)?;
        }
        if self.meta.has_recovery() {
            fields.serialize_element(self.meta.recovery())?;
        }
        if self.meta.has_segments() {
            fields.serialize_element(&self.meta.resharding().initially_packed)?;
        }
        if self.meta.supports_default_mode() {
            fields.serialize_element(&(self.meta.has_default_mode(), self.meta.integrity()))?;
        }
        if self.meta.supports_capacity() {
            fields.serialize_element(&(self.meta.read_replica_state(), self.meta.capacity()))?;
        }
        if self.meta.supports_usage() {
            fields.serialize_element(self.meta.usage())?;
        }
        fields.end()
    }
}

impl<'de> Deserialize<'de> for Checkpoint {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(12, CheckpointVisitor)
    }
}

struct CheckpointVisitor;

impl<'de> Visitor<'de> for CheckpointVisitor {
    type Value = Checkpoint;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a checkpoint of the meta group")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<Checkpoint, A::Error> {
        let missing = A::Error::missing_field;
        let at = fields.next_element()?.ok_or_else(|| missing("at"))?;
        let config = fields.next_element()?.ok_or_else(|| missing("config"))?;
        let mut meta: Meta = fields.next_element()?.ok_or_else(|| missing("meta"))?;
        if meta.has_rebalancing() {
            meta.restore_rebalancing(fields.next_element()?.ok_or_else(|| missing("rebalancing"))?);
        }
        if meta.has_sharding() {
            let mut resharding: Resharding = fields.next_element()?.ok_or_else(|| missing("resharding"))?;
            if meta.has_max_shards() {
                resharding.maximums = fields.next_element()?.ok_or_else(|| missing("maximums"))?;
            }
            meta.restore_resharding(resharding);
        }
        if meta.has_suspended_moves() {
            meta.restore_suspended(fields.next_element()?.ok_or_else(|| missing("suspended"))?);
        }
        if meta.has_recovery() {
            meta.set_recovery(fields.next_element()?.ok_or_else(|| missing("recovery"))?);
        }
        if meta.has_segments() {
            meta.restore_initially_packed(
                fields
                    .next_element()?
                    .ok_or_else(|| missing("initially_packed"))?,
            );
        }
        if meta.supports_default_mode() {
            let (has_default_mode, integrity) = fields.next_element()?.ok_or_else(|| missing("integrity"))?;
            meta.set_default_mode(has_default_mode);
            meta.set_integrity(integrity);
        }
        if meta.supports_capacity() {
            let (read_replicas, capacity) = fields.next_element()?.ok_or_else(|| missing("capacity"))?;
            meta.restore_read_replicas(read_replicas);
            meta.restore_capacity(capacity);
        }
        if meta.supports_usage() {
            meta.restore_usage(fields.next_element()?.ok_or_else(|| missing("usage"))?);
        }
        let meta = Arc::new(meta);
        Ok(Checkpoint { at, config, meta })
    }
}
