//! Maintenance windows, exclusions and decisions about pending operations.

use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Duration;
use crate::duration::cel_seconds;

/// When non-urgent operations may run. Repair and failover never wait for a window.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Maintenance {
    /// Recurring periods in which operations may start. Overlapping or adjacent windows are merged.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 32),
        extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"])
    )]
    pub windows: Vec<MaintenanceWindow>,

    /// Periods in which no operation starts unless it is approved, with or without windows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub exclusions: Vec<Exclusion>,

    /// Which kinds of operation wait for a window.
    #[serde(default)]
    pub apply: Apply,

    /// Approvals, deferrals and cancellations of individual operations, by their name in status.pendingOperations.
    /// Written by `kubectl pliant approve`, `defer` and `cancel`. An entry for a finished operation has no effect and
    /// can be removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 32),
        extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["operation"])
    )]
    pub decisions: Vec<Decision>,
}

/// A recurring period in which operations may run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new(format!("{0} >= 60 && {0} <= 604800", cel_seconds("self.duration")))
        .message("duration must be from 1m to 168h"),
    validation = Rule::new(format!("!has(self.startCutoff) || {} < {}", cel_seconds("self.startCutoff"), cel_seconds("self.duration")))
        .message("startCutoff must be shorter than duration, or no operation could ever start")
)]
pub struct MaintenanceWindow {
    /// The name of the window.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// When the window opens, as a CronJob schedule: five fields (minute, hour, day of the month, month, day of the
    /// week) such as 0 2 * * SAT, or one of @hourly, @daily, @midnight, @weekly, @monthly, @yearly and @annually. If
    /// both day fields are set, the window opens on days that match either.
    #[schemars(length(min = 6, max = 128), regex(pattern = r"^(@[A-Za-z]+|\S+(\s+\S+){4})$"))]
    pub start: String,

    /// How long the window stays open, in whole minutes, such as 3h.
    pub duration: Duration,

    /// The IANA time zone of start, such as Europe/Berlin.
    #[serde(default = "default_zone")]
    #[schemars(length(min = 1, max = 64))]
    pub time_zone: String,

    /// No operation starts within this time before the window closes. In whole minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_cutoff: Option<Duration>,

    /// The kinds of operation that may run in this window. Defaults to all.
    #[serde(default = "default_allow")]
    #[schemars(length(min = 1, max = 8))]
    #[x_kube(
        validation = Rule::new("self.all(kind, !(kind in ['GrowVolumes', 'AddNodes', 'RemoveNodes']))")
            .message("allow Rebalance instead: nodes are added and removed with its windows, and volumes need none")
    )]
    pub allow: Vec<OperationKind>,
}

fn default_zone() -> String {
    "UTC".into()
}

/// `Rebalance` includes `LeaderTransfer`, which the tools of 0.1.2 cannot read.
fn default_allow() -> Vec<OperationKind> {
    let kinds = OperationKind::ALL.into_iter();
    kinds
        .filter(|kind| *kind != OperationKind::LeaderTransfer)
        .collect()
}

/// A period in which no operation starts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.from < self.to").message("an exclusion must end after it starts: to must be later than from"))]
pub struct Exclusion {
    /// The start of the exclusion, inclusive.
    pub from: Time,
    /// The end of the exclusion, exclusive.
    pub to: Time,
    /// A free-form explanation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256))]
    pub reason: Option<String>,
}

/// Which kinds of operation wait for a window. If any window is defined, rebalancing, splits and merges always wait.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Apply {
    /// A change of spec.mode.
    #[serde(default)]
    pub mode_switch: ApplyPolicy,
    /// A rolling update, caused by a change of version, image, resources or podTemplate, or by an operator upgrade.
    /// Nodes that have not restarted when the window closes restart in the next window.
    #[serde(default)]
    pub upgrade: ApplyPolicy,
    /// Certificate rotation. A certificate that is about to expire is rotated without waiting.
    #[serde(default)]
    pub certificate_rotation: ApplyPolicy,
}

/// When an operation starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ApplyPolicy {
    /// Without waiting for a window, but not during an exclusion.
    #[default]
    Immediately,
    /// In a maintenance window that allows it.
    InWindow,
}

/// An approval, deferral or cancellation of a pending operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Decision {
    /// The name of the operation in status.pendingOperations. Its last part identifies this PliantCluster, so an approval
    /// does not apply to a recreated one.
    #[schemars(length(min = 1, max = 128))]
    pub operation: String,

    /// Defers the operation until this time, even if a window opens earlier. If this and inWindow are unset, the
    /// operation starts immediately, even outside a window.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_before: Option<Time>,

    /// Blocks the operation until it is approved. The requested change stays in the spec, and a different change counts
    /// as a new operation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancelled: bool,

    /// Approves the operation for the maintenance windows that allow it, instead of starting it immediately. With
    /// spec.rebalance.approval Manual, a decision with notBefore approves a plan only if this is true.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_window: bool,
}

impl Decision {
    /// Whether this cancels or defers `operation`, which is named without the suffix that identifies the cluster. Any suffix
    /// matches, because a cluster that is recreated over its volumes still has its plans.
    pub fn holds(&self, operation: &str) -> bool {
        let suffix = self.operation.strip_prefix(operation);
        (self.cancelled || self.not_before.is_some())
            && suffix.is_some_and(|suffix| suffix.is_empty() || suffix.starts_with('-'))
    }
}

/// A kind of operation that can wait for a maintenance window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum OperationKind {
    /// Replicas and leaders move to other nodes, and shards are split, merged or repacked.
    Rebalance,
    /// Shards are repacked and split, in a plan that moves nothing. Rebalance includes this.
    Split,
    /// Shards are merged or only repacked, in a plan that moves nothing. Rebalance includes this.
    Merge,
    /// Leaders move to other replicas, in a plan that does nothing else. It copies no data. Rebalance includes this.
    LeaderTransfer,
    /// The mode changes.
    ModeSwitch,
    /// The nodes run another version or image.
    Upgrade,
    /// Certificates are replaced.
    CertificateRotation,
    /// Stored documents are converted after a schema migration that sets maintenanceWindow.
    Migration,
    /// Volumes grow towards storage.maxSize. This needs no window.
    GrowVolumes,
    /// Autoscaling adds nodes, shortly before a window that allows Rebalance.
    AddNodes,
    /// Autoscaling removes nodes, in a window that allows Rebalance.
    RemoveNodes,
}

impl OperationKind {
    /// All kinds that a window can allow.
    pub const ALL: [Self; 8] = [
        Self::Rebalance,
        Self::Split,
        Self::Merge,
        Self::LeaderTransfer,
        Self::ModeSwitch,
        Self::Upgrade,
        Self::CertificateRotation,
        Self::Migration,
    ];

    /// The start of the name of every `RemoveNodes`. A hold on one holds all, because their target changes with the load.
    pub const REMOVAL_PREFIX: &str = "remove-nodes";

    /// Whether it changes the cluster's size.
    pub fn is_sizing(self) -> bool {
        matches!(self, Self::GrowVolumes | Self::AddNodes | Self::RemoveNodes)
    }
}

impl fmt::Display for OperationKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::OperationKind;

    #[test]
    fn operation_kind_is_case_sensitive() {
        let read = serde_json::from_str::<OperationKind>;
        assert_eq!(read("\"Upgrade\"").expect("a kind"), OperationKind::Upgrade);
        let error = read("\"upgrade\"").expect_err("another spelling");
        assert!(error.to_string().contains("CertificateRotation"), "{error}");
        assert_eq!(OperationKind::Upgrade.to_string(), "Upgrade");
    }
}
