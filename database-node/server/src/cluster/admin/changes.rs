//! Administrative changes to the cluster, with nodes identified by name.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use jiff::Timestamp;
use pliantdb_cluster::meta::{Consent, Failover, MetaCommand, MetaOutcome, NodeState};
use pliantdb_cluster::{META, Meta, Mode, NodeId};
use pliantdb_cluster_member::{ChangeError, NodeStatus, Status};
use pliantdb_cluster_transport::TokenError;
use pliantdb_core::admin;
use pliantdb_core::units::parse_positive_duration;

use super::{Cluster, integrity, status};

const DEFAULT_TOKEN_LIFETIME: Duration = Duration::from_secs(60 * 60);

/// A node that has been unreachable this long is not expected back soon.
const GONE_AFTER: Duration = Duration::from_secs(15);

/// The status does not probe a node that has been unreachable for longer, because it would wait for the timeout.
const PROBED_WITHIN: Duration = Duration::from_secs(3);

/// How long the surviving nodes get to rejoin a recovered meta group and report their replicas.
const REJOIN_WAIT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AdminError {
    /// A request field is invalid.
    #[error("{hint}")]
    Invalid {
        field: &'static str,
        value: String,
        /// How to fix the request.
        hint: String,
    },
    #[error("the cluster has no node named {name:?}; its nodes are {}", known.join(", "))]
    UnknownNode { name: String, known: Vec<String> },
    /// The cluster's current state does not allow the change.
    #[error("{0}")]
    Refused(String),
    /// The change cannot be committed right now, for example because there is no meta leader.
    #[error("{0}")]
    Unavailable(String),
    /// The change may or may not have been committed.
    #[error("{0}")]
    UnknownOutcome(String),
}

pub(super) type AdminResult<T = ()> = Result<T, AdminError>;

impl Cluster {
    pub(crate) async fn status(&self) -> AdminResult<admin::ClusterStatus> {
        let status = self.member.status().await;
        let status = status.map_err(|error| AdminError::Unavailable(error.to_string()))?;
        let meta = self.meta()?;
        Ok(admin::ClusterStatus {
            upgrade_pending: meta.check_upgraded().err().map(|pending| pending.to_string()),
            integrity: integrity::status(&meta),
            restoring: self.restoring(),
            ..status::to_admin_status(status, self.member.disk_space().is_full())
        })
    }

    /// Creates a single-use join token.
    pub(crate) async fn join_token(&self, request: admin::NewJoinToken) -> AdminResult<admin::JoinToken> {
        let lifetime = match &request.lifetime {
            None => DEFAULT_TOKEN_LIFETIME,
            Some(text) => parse_duration(
                "lifetime",
                text,
                "use a duration of up to 168h, such as 30m or 12h",
            )?,
        };
        let expires = SystemTime::now().checked_add(lifetime);
        let expires = expires.and_then(|expires| Timestamp::try_from(expires).ok());
        let created = self.member.create_join_token(lifetime).await;
        let (token, issuer) = created.map_err(|error| match error {
            TokenError::NotCreated(reason) => AdminError::Refused(reason),
            error => {
                tracing::error!(%error, "Failed to create a join token");
                AdminError::Unavailable(
                    "cannot store the join token; see the server log for details".to_owned(),
                )
            }
        })?;
        let meta = self.meta()?;
        let address = |node: &NodeId| {
            let record = meta.nodes().get(node)?;
            record.attributes.get(pliantdb_cluster_member::ADDRESS).cloned()
        };
        // List the node that issued the token first.
        let others = meta.nodes().keys().filter(|node| **node != issuer);
        Ok(admin::JoinToken {
            token: token.reveal(),
            seeds: [&issuer].into_iter().chain(others).filter_map(address).collect(),
            expires: expires
                .unwrap_or(Timestamp::MAX)
                .round(jiff::Unit::Second)
                .unwrap_or(Timestamp::MAX)
                .to_string(),
        })
    }

    /// Starts or cancels draining a node.
    pub(crate) async fn drain(&self, name: &str, is_draining: bool) -> AdminResult {
        let node = self.node(name)?;
        self.change(MetaCommand::SetDraining { node, is_draining })
            .await?;
        Ok(())
    }

    /// Removes a drained node, or a lost node together with its replicas.
    pub(crate) async fn remove(&self, name: &str, is_lost: bool) -> AdminResult {
        let node = self.node(name)?;
        self.change(MetaCommand::RemoveNode { node, is_lost }).await?;
        Ok(())
    }

    /// Starts a mode switch, or aborts the open switch if the requested mode is the current one.
    pub(crate) async fn set_mode(&self, request: admin::DesiredMode) -> AdminResult<admin::StartedSwitch> {
        let mut meta = self.meta()?;
        let to = match (request.mode, request.leader) {
            (admin::Mode::Quorum, None) => Mode::Quorum,
            (admin::Mode::Quorum, Some(leader)) => {
                let hint = "quorum mode has no single leader: omit the leader".to_owned();
                return Err(invalid("leader", &leader, hint));
            }
            (admin::Mode::OneLeader, Some(leader)) => Mode::OneLeader {
                leader: find_node(&meta, &leader)?,
            },
            (admin::Mode::OneLeader, None) => Mode::OneLeader {
                leader: default_leader(&meta),
            },
        };
        // A request for quorum mode keeps the default, so that the cluster still gets there if this request is refused.
        if to != Mode::Quorum && meta.has_default_mode() {
            self.change_and_apply(MetaCommand::OverrideDefaultMode).await?;
            meta = self.meta()?;
        }
        match meta.switch() {
            Some(switch) if !switch.is_aborting && switch.to == to => Ok(open_switch(&meta)),
            Some(switch) if switch.is_aborting && meta.mode() == to => Ok(open_switch(&meta)),
            Some(switch) if meta.mode() == to => {
                let abort = MetaCommand::AbortSwitch { switch: switch.id };
                self.change(abort).await?;
                Ok(open_switch(&meta))
            }
            None if meta.mode() == to => Ok(open_switch(&meta)),
            // Only the leader changes, or the local state is stale: let the meta leader decide.
            _ if matches!(to, Mode::Quorum) == matches!(meta.mode(), Mode::Quorum) => {
                self.start_switch(to).await
            }
            _ => {
                let status = self.member.status().await;
                let status = status.map_err(|error| AdminError::Unavailable(error.to_string()))?;
                require_reachable(&unreachable_nodes(&status))?;
                if to == Mode::Quorum {
                    self.prepare_quorum(&meta, &status).await?;
                }
                self.start_switch(to).await
            }
        }
    }

    /// Checks the disks and evaluates the placement rules, before a switch to quorum mode.
    pub(super) async fn prepare_quorum(&self, meta: &Arc<Meta>, status: &Status) -> AdminResult {
        self.refuse_full_disks(status).await?;
        self.refresh_now(meta).await
    }

    /// In quorum mode any active node may become a voter or leader, and one with a full disk would reject writes.
    async fn refuse_full_disks(&self, status: &Status) -> AdminResult {
        let active = status.nodes.iter().filter(|node| node.state == NodeState::Active);
        let full = self.probe_disks(active.collect()).await;
        if full.is_empty() {
            Ok(())
        } else {
            Err(AdminError::Refused(format!(
                "cannot switch to quorum mode because the disk of {} is nearly full: free up space, or drain the node",
                full.join(", ")
            )))
        }
    }

    /// The names of the reachable nodes that reject writes for lack of space.
    pub(crate) async fn full_disks(&self) -> AdminResult<Vec<String>> {
        let status = self.member.status().await;
        let status = status.map_err(|error| AdminError::Unavailable(error.to_string()))?;
        let is_reachable = |node: &&NodeStatus| {
            status.node == Some(node.node) || node.silent.is_some_and(|silent| silent < PROBED_WITHIN)
        };
        let reachable = status.nodes.iter().filter(is_reachable).collect();
        Ok(self.probe_disks(reachable).await)
    }

    /// The names of those `nodes` whose disks are full.
    async fn probe_disks(&self, nodes: Vec<&NodeStatus>) -> Vec<String> {
        let probes: Vec<_> = nodes
            .iter()
            .map(|node| self.member.is_disk_full(node.node))
            .collect();
        let results = nodes.iter().zip(join_all(probes).await);
        results
            .filter(|(_, is_full)| *is_full)
            .map(|(node, _)| node.name.clone())
            .collect()
    }

    /// Promotes a node to leader, by a planned switch or a forced failover.
    pub(crate) async fn promote(&self, request: admin::Promotion) -> AdminResult<admin::StartedSwitch> {
        let meta = self.meta()?;
        let node = request
            .node
            .as_deref()
            .map(|name| find_node(&meta, name))
            .transpose()?;
        let is_quorum = meta.mode() == Mode::Quorum;
        match (request.force, node) {
            (_, Some(_)) if is_quorum && !(request.force && request.unsafe_recovery) => {
                Err(AdminError::Refused(
                    "quorum mode has no single leader; to choose one, set the mode to OneLeader. To recover \
                 databases that have permanently lost a majority of their voters, force without naming a \
                 node"
                        .to_owned(),
                ))
            }
            (false, None) => Err(invalid("node", "", "name the node to promote".to_owned())),
            (false, Some(_))
                if request.old_leader_is_gone || request.accept_split_brain || request.unsafe_recovery =>
            {
                let hint = "oldLeaderIsGone, acceptSplitBrain and unsafeRecovery require force".to_owned();
                Err(invalid("force", "false", hint))
            }
            (false, Some(leader)) => {
                let to = Mode::OneLeader { leader };
                let is_in_progress = meta
                    .switch()
                    .is_some_and(|switch| switch.to == to && !switch.is_aborting);
                if is_in_progress || (meta.switch().is_none() && meta.mode() == to) {
                    Ok(open_switch(&meta))
                } else {
                    self.start_switch(to).await
                }
            }
            (true, None) if !is_quorum => {
                let hint = "name the node to promote".to_owned();
                Err(invalid("node", "", hint))
            }
            (true, node) => self.force(&request, node, &meta).await,
        }
    }

    async fn force(
        &self,
        request: &admin::Promotion,
        node: Option<NodeId>,
        meta: &Meta,
    ) -> AdminResult<admin::StartedSwitch> {
        let consent = match (request.old_leader_is_gone, request.accept_split_brain) {
            (true, false) => Consent::ProcessGone,
            (false, true) => Consent::AcceptSplitBrain,
            (true, true) | (false, false) => {
                let hint = "force requires exactly one of oldLeaderIsGone (the old leader's process has stopped and \
                     cannot restart until the promotion completes) and acceptSplitBrain (the old leader may \
                     keep acknowledging writes, which will be lost)";
                let value = if request.old_leader_is_gone {
                    "both"
                } else {
                    "neither"
                };
                return Err(invalid("force", value, hint.to_owned()));
            }
        };
        let outcome = match request.unsafe_recovery {
            false => self.member.force_failover(node, consent).await,
            true if node.is_some() && node != self.member.node() => {
                let hint = "with unsafeRecovery, send the request directly to the node to promote".to_owned();
                let name = request.node.as_deref().unwrap_or_default();
                return Err(invalid("node", name, hint));
            }
            true => self.member.unsafe_recover(consent).await,
        };
        outcome.map_err(|error| match from_change(error, meta) {
            AdminError::Unavailable(reason) if !request.unsafe_recovery => AdminError::Unavailable(format!(
                "{reason}. If a majority of the meta group is permanently lost, send this request to a \
                 surviving node with `unsafeRecovery: true` (--unsafe-recovery)"
            )),
            error => error,
        })?;
        if let Some(local) = self
            .member
            .node()
            .filter(|local| request.unsafe_recovery && lacks_databases(meta, *local))
        {
            self.recover_remote_databases(local, consent).await;
        }
        Ok(admin::StartedSwitch { switch: None })
    }

    /// After the meta group was recovered on this node, recovers the databases that only other surviving nodes hold.
    async fn recover_remote_databases(&self, local: NodeId, consent: Consent) {
        tokio::time::sleep(REJOIN_WAIT).await;
        // This is refused if those databases still have a majority, or if none of their replicas is reachable.
        if let Err(error) = self.member.force_failover(Some(local), consent).await {
            tracing::warn!(%error, "No database on another node was forced");
        }
    }

    /// Sets the failover policy of one-leader mode.
    pub(crate) async fn set_failover(&self, request: admin::Failover) -> AdminResult {
        let hint = "use a duration from 3s to 24h, such as 30s";
        let failover = match (request.policy, request.delay.as_deref()) {
            (admin::FailoverPolicy::Manual, None) => Failover::Manual,
            (admin::FailoverPolicy::Manual, Some(delay)) => {
                let hint = "a delay only applies to the policy Automatic: omit it".to_owned();
                return Err(invalid("delay", delay, hint));
            }
            (admin::FailoverPolicy::Automatic, None) => {
                return Err(invalid("delay", "", format!("with the policy Automatic, {hint}")));
            }
            (admin::FailoverPolicy::Automatic, Some(delay)) => Failover::Automatic {
                delay: parse_duration("delay", delay, hint)?,
            },
        };
        self.change(MetaCommand::SetFailover(failover)).await?;
        Ok(())
    }

    /// Sets the number of replicas per database in quorum mode.
    pub(crate) async fn set_replication_factor(&self, request: admin::ReplicationFactor) -> AdminResult {
        let factor = request.replication_factor;
        if ![3, 5, 7].contains(&factor) {
            let hint = "choose 3, 5 or 7".to_owned();
            return Err(invalid("replicationFactor", &factor.to_string(), hint));
        }
        self.change(MetaCommand::SetReplicationFactor(factor)).await?;
        Ok(())
    }

    async fn start_switch(&self, to: Mode) -> AdminResult<admin::StartedSwitch> {
        match self.change(MetaCommand::Switch { to }).await? {
            MetaOutcome::Switch(id) => Ok(admin::StartedSwitch {
                switch: Some(id.get()),
            }),
            MetaOutcome::Done | MetaOutcome::Node(_) | MetaOutcome::Group(_) | MetaOutcome::Scrub(_) => {
                Ok(admin::StartedSwitch { switch: None })
            }
        }
    }

    pub(super) async fn change(&self, command: MetaCommand) -> AdminResult<MetaOutcome> {
        let meta = self.meta_for(&command)?;
        let changed = self.member.change(command).await;
        changed.map_err(|error| from_change(error, &meta))
    }

    /// The meta state, unless `command` must wait for the upgrade of the cluster's nodes.
    pub(super) fn meta_for(&self, command: &MetaCommand) -> AdminResult<Arc<Meta>> {
        let meta = self.meta()?;
        match meta.check_upgraded() {
            Err(pending) if !command.is_allowed_before_upgrade() => {
                Err(AdminError::Unavailable(pending.to_string()))
            }
            _ => Ok(meta),
        }
    }

    pub(super) fn meta(&self) -> AdminResult<Arc<Meta>> {
        let not_yet = || AdminError::Unavailable("this node is not yet part of a cluster".to_owned());
        self.member.meta().ok_or_else(not_yet)
    }

    pub(super) fn node(&self, name: &str) -> AdminResult<NodeId> {
        let meta = self.meta()?;
        find_node(&meta, name)
    }
}

fn lacks_databases(meta: &Meta, node: NodeId) -> bool {
    let mut databases = meta.groups().values().filter(|record| record.shard.is_some());
    meta.mode() == Mode::Quorum && databases.any(|record| !record.voters.contains(&node))
}

/// The nodes that have been unreachable for longer than [`GONE_AFTER`].
fn unreachable_nodes(status: &Status) -> Vec<&str> {
    let is_unreachable = |node: &&NodeStatus| node.silent.is_some_and(|silent| silent > GONE_AFTER);
    let unreachable = status.nodes.iter().filter(is_unreachable);
    unreachable.map(|node| node.name.as_str()).collect()
}

/// A mode switch waits for all voters and blocks later changes, so it only starts if every node is reachable.
fn require_reachable(unreachable: &[&str]) -> AdminResult {
    match unreachable {
        [] => Ok(()),
        unreachable => Err(AdminError::Refused(format!(
            "cannot switch modes while {} is unreachable: start the node, or remove it as lost",
            unreachable.join(", ")
        ))),
    }
}

fn open_switch(meta: &Meta) -> admin::StartedSwitch {
    admin::StartedSwitch {
        switch: meta.switch().map(|switch| switch.id.get()),
    }
}

/// The current leader in one-leader mode, otherwise the meta leader.
fn default_leader(meta: &Meta) -> NodeId {
    match meta.mode() {
        Mode::OneLeader { leader } => leader,
        Mode::Quorum => meta.group(META).map_or(NodeId::FIRST, |group| group.leader),
    }
}

fn find_node(meta: &Meta, name: &str) -> AdminResult<NodeId> {
    let mut nodes = meta.nodes().iter();
    let found = nodes.find(|(_, record)| record.name == name);
    found
        .map(|(node, _)| *node)
        .ok_or_else(|| AdminError::UnknownNode {
            name: pliantdb_core::shorten(name).into_owned(),
            known: meta.nodes().values().map(|record| record.name.clone()).collect(),
        })
}

pub(super) fn invalid(field: &'static str, value: &str, hint: String) -> AdminError {
    AdminError::Invalid {
        field,
        value: value.to_owned(),
        hint,
    }
}

fn parse_duration(field: &'static str, text: &str, hint: &str) -> AdminResult<Duration> {
    parse_positive_duration(text).map_err(|_| invalid(field, text, hint.to_owned()))
}

pub(super) fn from_change(error: ChangeError, meta: &Meta) -> AdminError {
    let text = with_names(&error, meta);
    match error {
        ChangeError::Refused(_) | ChangeError::Rejected(_) => AdminError::Refused(text),
        ChangeError::Unavailable(_) => AdminError::Unavailable(text),
        ChangeError::Unknown => AdminError::UnknownOutcome(text),
    }
}

/// Appends the node's name to each node id in a message.
fn with_names(text: &impl fmt::Display, meta: &Meta) -> String {
    let text = text.to_string();
    let words = text.split(' ').map(|word| {
        let end = word
            .find(|c: char| !c.is_ascii_alphanumeric())
            .unwrap_or(word.len());
        let (number, rest) = word.split_at(end);
        let mut nodes = meta.nodes().iter();
        match nodes.find(|(node, _)| node.to_string() == number) {
            Some((_, record)) => format!("{number} ({}){rest}", record.name),
            None => word.to_owned(),
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use pliantdb_cluster::meta::NodeRecord;

    use super::*;

    fn meta() -> Meta {
        Meta::bootstrap(
            1,
            NodeRecord {
                name: "db-1".to_owned(),
                token: 1,
                attributes: BTreeMap::new(),
                state: NodeState::Active,
                apply_version: 1,
            },
        )
    }

    #[test]
    fn resolves_and_displays_node_names() {
        let meta = meta();
        assert_eq!(find_node(&meta, "db-1"), Ok(NodeId::FIRST));
        let unknown = find_node(&meta, "db-2").unwrap_err().to_string();
        assert!(
            unknown.contains("\"db-2\"") && unknown.ends_with("its nodes are db-1"),
            "{unknown}"
        );
        let message = with_names(&"node n1 still leads; n11, and n1; go on", &meta);
        assert_eq!(message, "node n1 (db-1) still leads; n11, and n1 (db-1); go on");
    }
}
