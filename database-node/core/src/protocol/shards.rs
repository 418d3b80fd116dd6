//! The shard map that clients route by.

use serde::{Deserialize, Serialize};

use crate::admin::boundaries::Boundary;
use crate::{SlotCount, Subslot};

/// A built-in API that returns a database's [`ShardLeaders`] as JSON, or `null` unless it has several shards. With the input
/// `true`, it also returns one shard that has read replicas; clients of 0.1.2 would send all its reads to the leader. Protocol
/// version 3 has no request for this.
pub const SHARDS_API: &str = "pliantdb.shards";

/// The shards of a database and their leaders. It is only a hint, because every node forwards requests.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ShardLeaders {
    /// The database's number of slots.
    pub slots: SlotCount,
    /// The shards, in slot order.
    pub shards: Vec<ShardLeader>,
}

/// One shard. It ends where the next begins.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ShardLeader {
    /// The slot in which it starts. Older clients read only this, and send a divided slot to the last of its shards.
    pub first_slot: u16,
    /// Where it starts, if that is within the slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<Boundary>,
    /// The name of the node that leads it, if known.
    pub leader: Option<String>,
    /// If it has read replicas, the names of all nodes that serve its reads, sorted. Each client should choose one at random.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub readers: Vec<String>,
}

impl ShardLeader {
    /// The shard that starts at a subslot.
    #[must_use]
    pub fn new(start: Subslot, leader: Option<String>) -> Self {
        Self {
            first_slot: start.slot(),
            start: (!start.is_whole()).then(|| start.into()),
            leader,
            readers: Vec::new(),
        }
    }
}

impl ShardLeaders {
    /// The shard that owns a shard key: a document's ID, or a namespace, a zero byte and a key. `None` if the map is
    /// malformed.
    #[must_use]
    pub fn shard_of(&self, shard_key: &[u8]) -> Option<&ShardLeader> {
        let subslot = Boundary::from(self.slots.subslot_of(shard_key));
        let start = |shard: &ShardLeader| shard.start.unwrap_or(Boundary(shard.first_slot.into()));
        let next = self.shards.partition_point(|shard| start(shard) <= subslot);
        self.shards.get(next.checked_sub(1)?)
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

    #[test]
    fn distinguishes_shards_within_one_slot() {
        let slots = SlotCount::default();
        let shard = |start: Subslot| ShardLeader::new(start, Some(start.to_string()));
        let shards = (0..256).map(|index| shard(slots.subslot(index))).collect();
        let json = serde_json::to_string(&ShardLeaders { slots, shards }).unwrap();
        assert!(json.contains(r#"{"firstSlot":3,"start":3.25,"leader":"3.25"}"#));
        let map: ShardLeaders = serde_json::from_str(&json).unwrap();
        for key in 0..=u8::MAX {
            assert_eq!(map.shard_of(&[key]), Some(&shard(slots.subslot_of(&[key]))));
        }
    }
}
