//! The shard map that clients route by.

use serde::{Deserialize, Serialize};

use crate::SlotCount;

/// A built-in API that returns a database's [`ShardLeaders`] as JSON, or `null` unless it has several shards. Protocol
/// version 3 has no request for this.
pub const SHARDS_API: &str = "pliantdb.shards";

/// The shards of a database and their leaders. It is only a hint, because every node forwards requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardLeaders {
    /// The database's number of slots.
    pub slots: SlotCount,
    /// The shards, in slot order.
    pub shards: Vec<ShardLeader>,
}

/// One shard. It ends where the next begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ShardLeader {
    /// The first slot that it owns.
    pub first_slot: u16,
    /// The name of the node that leads it, if known.
    pub leader: Option<String>,
}

impl ShardLeaders {
    /// The shard that owns a shard key: a document's ID, or a namespace, a zero byte and a key. `None` if the map is
    /// malformed.
    #[must_use]
    pub fn shard_of(&self, shard_key: &[u8]) -> Option<&ShardLeader> {
        let slot = self.slots.slot_of(shard_key).get();
        self.shards.iter().rfind(|shard| shard.first_slot <= slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_shard_whose_range_contains_the_slot() {
        let json = r#"{"slots":16,"shards":[{"firstSlot":0,"leader":"a"},{"firstSlot":5,"leader":null}]}"#;
        let mut map: ShardLeaders = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&map).unwrap(), json);
        for key in 0..=u8::MAX {
            let first_slot = if map.slots.slot_of(&[key]).get() < 5 { 0 } else { 5 };
            assert_eq!(map.shard_of(&[key]).unwrap().first_slot, first_slot);
        }
        map.shards.clear();
        assert_eq!(map.shard_of(b"a"), None);
    }
}
