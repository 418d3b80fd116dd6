//! When the owner of a database allows what kind of work.

use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Duration;

/// When work may be done that can wait. Healing and failover never wait.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Maintenance {
    /// The times at which work may begin. Windows that overlap or touch count as one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 32),
        extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"])
    )]
    pub windows: Vec<MaintenanceWindow>,

    /// Times at which nothing begins, whatever the windows say.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub exclusions: Vec<Exclusion>,

    /// What waits for a window, and what is done at once.
    #[serde(default)]
    pub apply: Apply,

    /// Decisions about single pieces of work that wait, by their name in status.pendingOperations. `kubectl pliant
    /// approve`, `defer` and `cancel` write them here. One whose work is done is of no account and can be removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 32),
        extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["operation"])
    )]
    pub decisions: Vec<Decision>,
}

/// A time that comes again, in which work may be done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("duration(self.duration) >= duration('1m') && duration(self.duration) <= duration('168h')")
        .message("duration must be from 1m to 168h"),
    validation = Rule::new("!has(self.startCutoff) || duration(self.startCutoff) < duration(self.duration)")
        .message("startCutoff must be shorter than duration, or nothing could begin")
)]
pub struct MaintenanceWindow {
    /// The name of the window.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// When it opens, as the schedule of a CronJob: five fields (minute, hour, day of the month, month, day of the week)
    /// such as 0 2 * * SAT, or one of @hourly, @daily, @midnight, @weekly, @monthly, @yearly and @annually. With both a
    /// day of the month and a day of the week, it opens on days that match either.
    #[schemars(length(min = 6, max = 128), regex(pattern = r"^(@[A-Za-z]+|\S+(\s+\S+){4})$"))]
    pub start: String,

    /// For how long it is open, in whole minutes, such as 3h.
    pub duration: Duration,

    /// The time zone of start, by its name in the IANA database, such as Europe/Berlin.
    #[serde(default = "default_zone")]
    #[schemars(length(min = 1, max = 64))]
    pub time_zone: String,

    /// For how long before it closes nothing begins any more, in whole minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_cutoff: Option<Duration>,

    /// What may be done in it. Left out: everything.
    #[serde(default = "everything")]
    #[schemars(length(min = 1, max = 6))]
    pub allow: Vec<Work>,
}

fn default_zone() -> String {
    "UTC".into()
}

fn everything() -> Vec<Work> {
    Work::ALL.into()
}

/// A time at which nothing begins.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.from < self.to").message("an exclusion must end later than it begins"))]
pub struct Exclusion {
    /// From then on.
    pub from: Time,
    /// Until then; work may begin at that moment.
    pub to: Time,
    /// Why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256))]
    pub reason: Option<String>,
}

/// What waits for a window. Rebalancing, splits and merges do whenever there are windows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Apply {
    /// A change of spec.mode.
    #[serde(default)]
    pub mode_switch: When,
    /// A change of what the nodes run: version, image, resources, podTemplate, and what the operator's own upgrade
    /// brings. Nodes that have not restarted when the window closes do so in the next one.
    #[serde(default)]
    pub upgrade: When,
    /// New certificates. One that is about to expire does not wait.
    #[serde(default)]
    pub certificate_rotation: When,
}

/// When something is done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum When {
    /// At once.
    #[default]
    Immediately,
    /// In a maintenance window that allows it.
    InWindow,
}

/// What was decided about a piece of work that waits.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Decision {
    /// The name of the work in status.pendingOperations.
    #[schemars(length(min = 1, max = 128))]
    pub operation: String,

    /// Not before that moment, whatever the windows say. Left out: at once, whatever they say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_before: Option<Time>,

    /// Not at all, until it is approved. What was asked for stays in the spec; whatever else is asked for is other work.
    /// `kubectl pliant` writes a `notBefore` in the year 9999 beside it, for operators that do not know this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancelled: bool,

    /// Approves the operation for the maintenance windows that allow it, instead of at once. With spec.rebalance.approval
    /// Manual, a decision with notBefore approves a plan only if this is true.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_window: bool,
}

/// A kind of work that can wait for a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum Work {
    /// Replicas and leaders move to other nodes.
    Rebalance,
    /// A shard is split.
    Split,
    /// Shards are merged.
    Merge,
    /// The mode changes.
    ModeSwitch,
    /// The nodes run another version or image.
    Upgrade,
    /// Certificates are replaced.
    CertificateRotation,
}

impl Work {
    /// All kinds.
    pub const ALL: [Self; 6] = [
        Self::Rebalance,
        Self::Split,
        Self::Merge,
        Self::ModeSwitch,
        Self::Upgrade,
        Self::CertificateRotation,
    ];
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::Work;

    #[test]
    fn a_kind_of_work_is_known_by_its_name_alone() {
        let read = serde_json::from_str::<Work>;
        assert_eq!(read("\"Upgrade\"").expect("a kind"), Work::Upgrade);
        let error = read("\"upgrade\"").expect_err("another spelling");
        assert!(error.to_string().contains("CertificateRotation"), "{error}");
        assert_eq!(Work::Upgrade.to_string(), "Upgrade");
    }
}
