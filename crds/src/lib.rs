//! The custom resources of PliantDB (group `pliantdb.dev`) as Rust types.
//!
//! The types are the single source of the API: their doc comments become the text of
//! `kubectl explain`, their validation attributes become the CEL rules that the API server enforces,
//! and `cargo run -p pliant-crds` writes the manifests in `crds/yaml/` from them.

#![warn(missing_docs)]

mod accounts;
mod backup;
mod backup_schedule;
mod cluster;
mod database;
mod duration;
mod metadata_rules;
mod quantity;
mod raw_object;
mod rebalance;
mod restore;
mod tenants;
mod yaml;

pub use accounts::{
    AccountDeletionPolicy, PliantRole, PliantRoleSpec, PliantRoleStatus, PliantUser, PliantUserSpec,
    PliantUserStatus, Rotation, SecretTemplate,
};
pub use backup::{
    BackupLocation, BackupPhase, BackupVolume, PliantBackup, PliantBackupSpec, PliantBackupStatus,
};
pub use backup_schedule::{
    ArchiveGap, BackupRetention, Continuous, JOB_TEMPLATE_KEY, PliantBackupSchedule,
    PliantBackupScheduleSpec, PliantBackupScheduleStatus, RecoverableRange, SCHEDULE_LABEL, Verification,
};
pub use cluster::autoscaling::{Autoscaling, CapacitySummary, NextChange};
pub use cluster::inherited_metadata::InheritedMetadata;
pub use cluster::integrity::{RepairSummary, ScrubSummary};
pub use cluster::maintenance::{
    Apply, ApplyPolicy, Decision, Exclusion, Maintenance, MaintenanceWindow, OperationKind,
};
pub use cluster::mode::{Failover, FailoverPolicy, ForceMode, Mode, Promotion};
pub use cluster::node_features::{Encryption, Jwt, KeyReference, MetricsPort};
pub use cluster::node_group::NodeGroup;
pub use cluster::pod_template::{PodTemplate, RESERVED_LABEL_PREFIXES, RESERVED_VARIABLES};
pub use cluster::resources::ComputeResources;
pub use cluster::roles::{Roles, RolesStatus, Servers, Workers};
pub use cluster::service_account::ServiceAccountTemplate;
pub use cluster::services::{ExternalTrafficPolicy, Protocol, ServiceTemplate, ServiceType, Services};
pub use cluster::status::{
    ConditionType, Member, MemberState, ModeStatus, PastWindow, PendingOperation, PliantClusterStatus,
    PromotionPhase, PromotionStatus, Role, SwitchPhase, UpcomingWindow,
};
pub use cluster::storage::{GroupStorage, Retention, Storage};
pub use cluster::tls::{Issuer, IssuerKind, IssuerRef, Tls};
pub use cluster::{MAX_NAME_LENGTH, PliantCluster, PliantClusterSpec, spread_nodes};
pub use database::function::{Function, FunctionStatus};
pub use database::schema::{IndexStatus, InvalidDocuments, SchemaStatus, SchemaVersion};
pub use database::{
    DeletionPolicy, NodePlacement, Placement, PliantDatabase, PliantDatabaseSpec, PliantDatabaseStatus,
};
pub use duration::{Duration, InvalidDuration};
pub use quantity::{InvalidQuantity, Quantity};
pub use raw_object::RawObject;
pub use rebalance::{
    Approval, BlockedDatabase, Move, NodeBytes, PlanCapacity, PliantRebalance, PliantRebalanceSpec,
    PliantRebalanceStatus, Rebalance, RebalancePhase, RebalanceSummary,
};
pub use restore::{
    BackupSource, Bootstrap, DatabaseBootstrap, DatabaseSource, IfMissing, RestorePhase, RestoreStatus,
};
pub use tenants::{Subject, TENANT_SEPARATOR, Tenants};
pub use yaml::{MANIFEST_FOLDERS, Manifest, manifests};
