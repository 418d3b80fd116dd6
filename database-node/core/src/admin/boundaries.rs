//! Fractional shard boundaries in the admin API, and the progress of a split at one.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize, Serializer};

use super::display;
use super::shards::Shards;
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

/// The response to a split with `?wait=false`, and to `GET …/shards/split?at=`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum SplitStatus {
    /// Status 200.
    Finished(Shards),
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
    use crate::admin::shards::Split;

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
    fn whole_boundary_is_an_integer() {
        let at = Some(Boundary(4.0));
        assert_eq!(json!(Split { at }).to_string(), r#"{"at":4}"#);
    }

    #[test]
    fn shard_without_exact_boundaries_has_those_of_its_slots() {
        let old = json!({"supervised": true, "shards": [{
            "database": "shop", "firstSlot": 3, "lastSlot": 7, "voters": [], "learners": [], "settled": true, "forced": 0,
        }]});
        let SplitStatus::Finished(mut list) = from_value(old).unwrap() else {
            panic!("a list of shards ends a split");
        };
        assert_eq!(display::shard_row(&list.shards[0])[1], "3-7");
        list.shards[0].start = Some(Boundary(3.25));
        assert_eq!(display::shard_row(&list.shards[0])[1], "3.25..8");
    }
}
