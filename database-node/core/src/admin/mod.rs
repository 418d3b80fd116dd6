//! The JSON types of the cluster admin API, which a node's admin listener serves under `/admin/v1/cluster`.
//!
//! | Method | Path | Request | Response |
//! |---|---|---|---|
//! | `GET` | `/admin/v1/cluster` | | [`ClusterStatus`] |
//! | `POST` | `…/bootstrap` | [`Bootstrap`] | |
//! | `POST` | `…/join-tokens` | [`NewJoinToken`] | [`JoinToken`] |
//! | `POST` | `…/nodes/{name}/drain`, `…/undrain` | | |
//! | `DELETE` | `…/nodes/{name}` (`?lost=true`) | | |
//! | `PUT` | `…/mode` | [`DesiredMode`] | [`StartedSwitch`] |
//! | `POST` | `…/promote` | [`Promotion`] | [`StartedSwitch`] |
//! | `PUT` | `…/failover` | [`Failover`] | |
//! | `PUT` | `…/replication-factor` | [`ReplicationFactor`] | |
//! | `GET` | `…/lost-writes` (`?after=PLACE`) | | [`LostWrites`] |
//! | `DELETE` | `…/lost-writes?until=PLACE` | | |
//!
//! [`rebalance`], [`placement`], [`shards`], [`capacity`] and [`integrity`] describe further routes.

pub mod boundaries;
pub mod capacity;
pub mod capacity_tables;
pub mod damage;
pub mod display;
pub mod health;
pub mod integrity;
pub mod placement;
pub mod rebalance;
pub mod repack;
pub mod shards;

use std::collections::BTreeMap;

use health::{GroupHealth, Health};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{CollectionName, DatabaseName, DocumentId, KeyName, NamespaceName};

/// The path prefix of all routes.
pub const PATH: &str = "/admin/v1/cluster";

/// Starts the error of a restore whose time a running archiver will soon reach. A failed Job reports only its output, so
/// the operator recognizes that error by this string, also in images of earlier releases.
pub const ARCHIVE_BEHIND: &str = "the archive has not reached";

/// The node attribute that is set if the node encrypts data at rest.
pub const ENCRYPTED: &str = "encrypted";

/// The state of a cluster, as seen by one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterStatus {
    /// The cluster ID, as 32 hexadecimal digits.
    pub cluster: String,
    /// The responding node, or `None` while it is joining.
    pub node: Option<String>,
    /// The replication mode.
    pub mode: Mode,
    /// The leader, in one-leader mode.
    pub leader: Option<String>,
    /// Whether an acknowledged write survives the loss of any minority of its voters.
    pub survives_minorities: bool,
    /// Whether a meta leader with a majority responded. Without one, the other nodes' state is unknown and the cluster
    /// cannot be reconfigured.
    pub supervised: bool,
    /// The mode or leader change in progress.
    pub switch: Option<Switch>,
    /// The number of consensus groups: one per shard, plus the meta group.
    pub groups: usize,
    /// The number of groups that have their desired members and leader. A switch ends when all do.
    pub settled: usize,
    /// The failover policy.
    pub failover: Failover,
    /// The number of replicas per database in quorum mode.
    pub replication_factor: u8,
    /// The apply version of the commands that the cluster writes.
    pub apply_version: u16,
    /// Whether the responding node rejects writes because its disk is nearly full. Earlier versions omit this field.
    #[serde(default)]
    pub disk_full: bool,
    /// The nodes.
    pub nodes: Vec<NodeStatus>,
    /// The databases.
    pub databases: Vec<DatabaseStatus>,
    /// `None` without a meta leader, and from nodes up to 0.1.1.
    pub health: Option<Health>,
    /// The databases that are being restored, or await their restore. They are not served yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restoring: Vec<DatabaseName>,
    /// Why the responding node serves no clients, if it waits for the upgrade of other nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade_pending: Option<String>,
    /// The scrubs and repairs.
    #[serde(default)]
    pub integrity: integrity::Integrity,
}

impl ClusterStatus {
    /// The groups that are known to lack a leader or a voter.
    #[must_use]
    pub fn unhealthy(&self) -> &[GroupHealth] {
        self.health.as_ref().map_or(&[], |health| &health.unhealthy)
    }
}

/// The replication mode, which determines when a write is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// The leader acknowledges a write after its own sync.
    OneLeader,
    /// A write is acknowledged once a majority of the voters has it.
    Quorum,
}

/// A mode or leader change in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Switch {
    /// The switch's ID.
    pub id: u64,
    /// The target mode.
    pub to: Mode,
    /// The target leader, if the target mode is one-leader mode.
    pub leader: Option<String>,
    /// Whether the switch is proceeding or being rolled back.
    pub phase: SwitchPhase,
}

/// The phase of a mode or leader change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwitchPhase {
    /// The switch is proceeding.
    Running,
    /// The switch was aborted and is being rolled back.
    Aborting,
}

/// The state of a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeStatus {
    /// The node ID, which is never reused.
    pub id: String,
    /// The node's name.
    pub name: String,
    /// The node's role in replication.
    pub role: Role,
    /// Whether the node is active or draining.
    pub state: NodeState,
    /// The address for other nodes, as `host:port`.
    pub address: Option<String>,
    /// The HTTP address for clients.
    pub http: Option<String>,
    /// The QUIC address for clients, as `host:port`.
    pub quic: Option<String>,
    /// The SHA-256 fingerprint of the certificate that it presents to clients.
    pub fingerprint: Option<String>,
    /// The version of PliantDB that it runs.
    pub version: Option<String>,
    /// Attributes set by the administrator, such as the zone.
    pub attributes: BTreeMap<String, String>,
    /// The seconds since the meta leader's last contact with the node, or `None` if unknown. If there has been no
    /// contact, this counts from when the meta leader learned of the node.
    pub silent_seconds: Option<f64>,
    /// The number of groups that it leads.
    pub leads: usize,
    /// The number of shards of which it should have a replica.
    pub holds: usize,
    /// The largest lag of its replicas behind their leaders, in log entries.
    pub lag: Option<u64>,
    /// Its replicas that have halted.
    pub halted: Vec<Halted>,
    /// Its damaged replicas, until they are repaired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<damage::Damage>,
}

/// A node's role in replication.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// It is the current or designated leader in one-leader mode.
    Leader,
    /// It is a voter of at least one database.
    Voter,
    /// It replicates without voting.
    Replica,
}

/// Whether a node should hold data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    /// The node holds data normally.
    Active,
    /// The node keeps serving until its replicas have moved to other nodes.
    Draining,
}

/// A replica that has halted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Halted {
    /// The database, or `None` for the meta group.
    pub database: Option<DatabaseName>,
    /// Why it halted.
    pub reason: String,
}

/// The replication state of a database, summarized over its shards. [`shards`] describes each of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseStatus {
    /// The database's name.
    pub name: DatabaseName,
    /// The current or designated leader of the first shard.
    pub leader: String,
    /// The nodes with a voting replica of any shard.
    pub voters: Vec<String>,
    /// The other nodes with a replica (learners).
    pub replicas: Vec<String>,
    /// Whether every shard has its desired members and leader.
    pub settled: bool,
    /// The number of forced failovers of all shards, manual or automatic. Each may have lost unreplicated writes.
    #[serde(default)]
    pub forced: u32,
    /// Whether a forced failover is awaiting confirmation. That shard serves no requests yet. If a node with a longer
    /// log returns meanwhile, the shard continues from that log.
    #[serde(default)]
    pub forcing: bool,
}

/// Tells a node started with `awaitBootstrap` how to enter a cluster: `"bootstrap"`, or `{"join": ["db-1:6482"]}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Bootstrap {
    /// Bootstrap a new cluster with the node's existing databases.
    #[serde(rename = "bootstrap")]
    NewCluster,
    /// Join an existing cluster through these seed nodes, given as `host:port`. At least one is required.
    Join(Vec<String>),
}

/// A request for a join token.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewJoinToken {
    /// How long the token is valid, such as `30m`. The default is one hour, and the maximum is `168h`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifetime: Option<String>,
}

/// A token that lets one node join.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// The secret token.
    pub token: String,
    /// The seed nodes, as `host:port`. The first is the node that knows the token.
    pub seeds: Vec<String>,
    /// When the token expires (RFC 3339).
    pub expires: String,
}

/// Omits the secret.
impl std::fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinToken")
            .field("seeds", &self.seeds)
            .field("expires", &self.expires)
            .finish_non_exhaustive()
    }
}

/// A request to change the mode. Requesting the previous mode aborts a switch in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DesiredMode {
    /// The desired mode.
    pub mode: Mode,
    /// The desired leader in one-leader mode. Defaults to the current leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
}

/// A request to change the leader in one-leader mode. In quorum mode it must be forced: each database that has lost a
/// majority of its voters then continues from the longest surviving log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Promotion {
    /// The new leader, or `None` in quorum mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Do not wait for the old leader. Its unreplicated writes are lost. Requires one of the next two fields.
    #[serde(default)]
    pub force: bool,
    /// Confirms that the old leader's process has stopped, and will not restart until the failover has finished.
    #[serde(default)]
    pub old_leader_is_gone: bool,
    /// Accepts that the old leader may keep acknowledging writes, which will be lost.
    #[serde(default)]
    pub accept_split_brain: bool,
    /// Unsafe recovery after a majority of the meta group is permanently lost: the node continues on its own. Send the
    /// request directly to that node.
    #[serde(default)]
    pub unsafe_recovery: bool,
}

/// The response to a mode change or promotion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartedSwitch {
    /// The [`Switch::id`] of the switch in progress, or `None` if the cluster is already in the desired state.
    pub switch: Option<u64>,
}

/// The failover settings for one-leader mode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Failover {
    /// Whether failover is manual or automatic.
    pub policy: FailoverPolicy,
    /// How long the leader must be unreachable before an automatic failover, such as `30s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay: Option<String>,
}

/// How an unreachable leader is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailoverPolicy {
    /// An administrator promotes another node.
    Manual,
    /// The other nodes replace it after a delay.
    Automatic,
}

/// The number of replicas per database in quorum mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ReplicationFactor {
    /// 3, 5 or 7.
    pub replication_factor: u8,
}

/// Unreplicated writes that the responding node held when a forced failover discarded them. The node keeps them until
/// they are deleted. Some may have been rejected or never acknowledged.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LostWrites {
    /// One page of writes, grouped by shard and in write order. Empty if there are no more.
    pub writes: Vec<LostWrite>,
}

/// A write that a forced failover discarded.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LostWrite {
    /// Its position among the node's lost writes, for `after` and `until`. Changes of one transaction share a position.
    pub place: String,
    /// The database.
    pub database: DatabaseName,
    /// The time of the write (RFC 3339).
    pub time: String,
    /// The write's precondition. If it did not hold, the write changed nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// The change.
    pub change: LostChange,
}

/// The change that a lost write requested.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LostChange {
    /// It wrote a document.
    Document {
        /// The collection.
        collection: CollectionName,
        /// The document's id.
        id: DocumentId,
        /// The document's contents.
        contents: Box<RawValue>,
    },
    /// It deleted a document.
    DeletedDocument {
        /// The collection.
        collection: CollectionName,
        /// The document's id.
        id: DocumentId,
    },
    /// It set the value of a key.
    Key {
        /// The namespace.
        namespace: NamespaceName,
        /// The key.
        key: KeyName,
        /// The value.
        value: Box<RawValue>,
        /// The TTL in seconds, or `None` if the write set no expiry or kept the previous one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        seconds: Option<f64>,
    },
    /// It deleted a key.
    DeletedKey {
        /// The namespace.
        namespace: NamespaceName,
        /// The key.
        key: KeyName,
    },
    /// It set a key's expiry.
    Expiry {
        /// The namespace.
        namespace: NamespaceName,
        /// The key.
        key: KeyName,
        /// The TTL in seconds, or `None` for no expiry.
        seconds: Option<f64>,
    },
    /// It incremented a key.
    Increment {
        /// The namespace.
        namespace: NamespaceName,
        /// The key.
        key: KeyName,
        /// The amount, as a JSON number.
        by: Box<RawValue>,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_format_is_stable() {
        let promotion: Promotion =
            serde_json::from_str(r#"{"node": "b", "acceptSplitBrain": true}"#).unwrap();
        assert!(promotion.accept_split_brain && !promotion.force);
        let unknown = serde_json::from_str::<Promotion>(r#"{"node": "b", "split": true}"#).unwrap_err();
        assert!(unknown.to_string().contains("acceptSplitBrain"), "{unknown}");
        let wanted: DesiredMode = serde_json::from_str(r#"{"mode": "Quorum"}"#).unwrap();
        assert_eq!(
            wanted,
            DesiredMode {
                mode: Mode::Quorum,
                leader: None
            }
        );
        let mode = serde_json::from_str::<DesiredMode>(r#"{"mode": "quorum"}"#).unwrap_err();
        assert!(mode.to_string().contains("`OneLeader` or `Quorum`"), "{mode}");
        let join = Bootstrap::Join(vec!["db-1:6482".to_owned()]);
        assert_eq!(serde_json::to_string(&join).unwrap(), r#"{"join":["db-1:6482"]}"#);
        assert_eq!(
            serde_json::from_str::<Bootstrap>(r#""bootstrap""#).unwrap(),
            Bootstrap::NewCluster
        );
        let failover = Failover {
            policy: FailoverPolicy::Automatic,
            delay: Some("30s".to_owned()),
        };
        let text = serde_json::to_string(&failover).unwrap();
        assert_eq!(text, r#"{"policy":"Automatic","delay":"30s"}"#);
    }

    #[test]
    fn bootstrap_and_unsafe_recovery_have_their_documented_names() {
        assert_eq!(serde_json::to_value(Bootstrap::NewCluster).unwrap(), "bootstrap");
        let promotion: Promotion = serde_json::from_str(r#"{"unsafeRecovery": true}"#).unwrap();
        assert_eq!(serde_json::to_value(promotion).unwrap()["unsafeRecovery"], true);
    }

    #[test]
    fn debug_output_hides_the_join_token() {
        let token = JoinToken {
            token: "secret".to_owned(),
            seeds: vec!["a:1".to_owned()],
            expires: "2026-01-01T00:00:00Z".to_owned(),
        };
        let shown = format!("{token:?}");
        assert!(!shown.contains("secret") && shown.contains("a:1"), "{shown}");
    }
}
