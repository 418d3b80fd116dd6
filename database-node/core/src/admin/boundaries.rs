//! Fractional shard boundaries in the admin API. The types of [`super::shards`] cannot gain fields, because programs
//! construct them.

use std::fmt;
use std::ops::{Deref, Range};
use std::str::FromStr;

use serde::{Deserialize, Serialize, Serializer};

use super::display;
use super::shards::ShardStatus;
use crate::{SlotCount, Subslot};

/// A fractional slot number, such as 3.25.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd, Deserialize)]
pub struct Boundary(pub f64);

impl Boundary {
    /// The subslot that starts here, or the end of the last one.
    #[must_use]
    pub fn subslot(self, slots: SlotCount) -> Option<Subslot> {
        let subslot = slots.subslot((self.0 / slots.subslot(1).number()) as u16);
        (Self::from(subslot) == self).then_some(subslot)
    }

    /// The slot that starts here.
    #[must_use]
    pub fn whole(self) -> Option<u16> {
        let slot = self.0 as u16;
        (Self(slot.into()) == self).then_some(slot)
    }
}

impl From<Subslot> for Boundary {
    fn from(subslot: Subslot) -> Self {
        Self(subslot.number())
    }
}

impl Serialize for Boundary {
    /// Nodes before apply version 11 accept `4`, but not `4.0`.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.whole() {
            Some(slot) => serializer.serialize_u16(slot),
            None => serializer.serialize_f64(self.0),
        }
    }
}

impl FromStr for Boundary {
    type Err = &'static str;

    /// Refuses `inf` and `NaN`, which JSON would turn into an omitted value.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number = text.parse::<f64>().ok().filter(|number| number.is_finite());
        number.map(Self).ok_or("write a slot number, such as 4 or 3.25")
    }
}

impl fmt::Display for Boundary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// [`super::shards::Shards`] with exact boundaries.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ShardList {
    /// Whether the meta leader responded.
    pub supervised: bool,
    /// The shards, ordered by database name and start.
    pub shards: Vec<ShardReport>,
}

/// A shard with its exact boundaries.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ShardReport {
    /// The fields that every release reports.
    #[serde(flatten)]
    pub status: ShardStatus,
    /// Where it starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<Boundary>,
    /// Where the next shard starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<Boundary>,
    /// The number of its segments, if known.
    pub segments: Option<u16>,
    /// The bytes that its unfinished repack has rewritten; `None` without one.
    pub bytes_repacked: Option<u64>,
}

impl ShardReport {
    /// Its boundaries, whichever release reported it.
    #[must_use]
    pub fn range(&self) -> Range<Boundary> {
        let start = self.start.unwrap_or(Boundary(self.first_slot.into()));
        start..self.end.unwrap_or(Boundary(f64::from(self.last_slot) + 1.0))
    }
}

impl Deref for ShardReport {
    type Target = ShardStatus;

    fn deref(&self) -> &ShardStatus {
        &self.status
    }
}

/// [`super::shards::Split`] at any boundary.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SplitAt {
    /// The start of the new shard. Defaults to the middle of the widest shard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Boundary>,
}

/// The response to a split with `?wait=false`, and to `GET …/shards/split?at=`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum SplitStatus {
    /// Status 200.
    Finished(ShardList),
    /// Status 202.
    Running(SplitProgress),
}

/// An unfinished split.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SplitProgress {
    /// The start of the new shard.
    pub at: Boundary,
    /// The size of the shard; 0 while it is unknown.
    pub bytes: u64,
    /// The bytes that the repack before the split has rewritten.
    pub bytes_repacked: u64,
}

impl fmt::Display for SplitProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "splitting at slot {}", self.at)?;
        if self.bytes_repacked > 0 {
            let [done, total] =
                [self.bytes_repacked, self.bytes.max(self.bytes_repacked)].map(display::bytes);
            write!(f, ": repacked {done} of about {total}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::admin::shards::{Shards, Split};

    #[test]
    fn only_exact_boundaries_name_a_subslot() {
        for slots in [1, 3, 16, 4096].map(|count| SlotCount::try_from(count).unwrap()) {
            for subslot in (0..=slots.subslot_count()).map(|index| slots.subslot(index)) {
                let text = serde_json::to_string(&Boundary::from(subslot)).unwrap();
                let parsed: Boundary = serde_json::from_str(&text).unwrap();
                assert_eq!(parsed.subslot(slots), Some(subslot));
            }
        }
        for number in [-1.0, 3.3, 3.031_25, 16.5, 1e30, f64::NAN] {
            assert_eq!(Boundary(number).subslot(SlotCount::default()), None, "{number}");
        }
    }

    #[test]
    fn older_nodes_parse_a_split_at_a_whole_slot() {
        let at = Some(Boundary(4.0));
        assert_eq!(from_value::<Split>(json!(SplitAt { at })).unwrap().at, Some(4));
    }

    #[test]
    fn shard_lists_are_compatible_in_both_directions() {
        let old = json!({"supervised": true, "shards": [{
            "database": "shop", "firstSlot": 3, "lastSlot": 7, "voters": [], "learners": [], "settled": true, "forced": 0,
        }]});
        let SplitStatus::Finished(mut list) = from_value(old.clone()).unwrap() else {
            panic!("a list of shards ends a split");
        };
        assert_eq!(display::shard_row(&list.shards[0])[1], "3-7");
        list.shards[0].start = Some(Boundary(3.25));
        assert_eq!(display::shard_row(&list.shards[0])[1], "3.25..8");
        assert_eq!(
            from_value::<Shards>(json!(list)).unwrap(),
            from_value(old).unwrap()
        );
    }
}
