//! The size that the operator has given a StatefulSet, as an annotation on it.

use jiff::{SignedDuration, Timestamp};
use pliant_crds::Quantity;
use serde::{Deserialize, Serialize};

/// If it is lost, the size is derived from the members and the PVCs, and an unfinished step is decided again.
pub const SIZE_ANNOTATION: &str = "pliantdb.dev/size";

/// How long new pods may take to start, and a drain to begin.
pub(super) const STEP_TIMEOUT: SignedDuration = SignedDuration::from_mins(15);
/// How long an abandoned step is not repeated.
pub(super) const RETRY_DELAY: SignedDuration = SignedDuration::from_hours(1);
const DAY_SECONDS: i64 = 86_400;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SizeRecord {
    /// Without the nodes that `step` adds, and with the one that it removes.
    pub(super) nodes: i32,
    /// The number of nodes in the spec when `nodes` was last fitted to it.
    pub(super) minimum: i32,
    pub(super) volume_size: Quantity,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) expansion: Option<Expansion>,
    /// The number of steps that have failed or lapsed. Operation names include it, so that an approval is not used twice.
    #[serde(default)]
    pub(super) failures: u32,
    /// The last day, since the epoch, on which a removal was due.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) removal_day: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) step: Option<Step>,
}

/// A change of the volumes' size that is running, or that the nodes may not have reported yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Expansion {
    /// The bytes of the smallest volume before.
    pub from: u64,
    pub since: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished: Option<Timestamp>,
}

/// A change of a StatefulSet's number of nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Step {
    pub nodes: i32,
    /// The name of its operation, as decisions match it.
    pub operation: String,
    pub reason: String,
    pub since: Timestamp,
    /// When and why it was given up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abandoned: Option<(Timestamp, String)>,
}

impl SizeRecord {
    /// A removal lapses, with its approval, if it is not due for a whole day.
    pub(super) fn note_due_removal(&mut self, now: Timestamp) {
        let today = now.as_second() / DAY_SECONDS;
        let has_lapsed = self.removal_day.replace(today).is_some_and(|day| today - day > 1);
        self.failures += u32::from(has_lapsed);
    }

    pub(super) fn running_step(&self) -> Option<&Step> {
        self.step.as_ref().filter(|step| step.abandoned.is_none())
    }

    /// The nodes that should be members. New pods count only once all of them run, so that one that cannot be scheduled
    /// blocks nothing and leaves no zone short.
    pub(super) fn members(&self) -> i32 {
        self.running_step()
            .map_or(self.nodes, |step| step.nodes.min(self.nodes))
    }

    /// The ordinal from which a running or abandoned step adds pods.
    pub fn first_new_ordinal(&self) -> Option<i32> {
        self.step
            .as_ref()
            .filter(|step| step.nodes > self.nodes)
            .map(|_| self.nodes)
    }

    /// The pods that should exist.
    pub fn pods(&self) -> i32 {
        self.running_step().map_or(self.nodes, |step| step.nodes)
    }
}
