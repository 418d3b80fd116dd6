//! Holds a cluster of an earlier release until all its nodes are upgraded.
//!
//! Below [`MIN_APPLY_VERSION`], a member may be unable to apply what this release proposes. So nodes run Raft, apply their
//! logs and report, but serve no client and start no move, split, merge or repack. Their reports raise the version.

use pliantdb_core::MIN_APPLY_VERSION;

use super::{Meta, MetaCommand};

/// The cluster is below [`MIN_APPLY_VERSION`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster is at apply version {apply_version}, and serves clients only from version {MIN_APPLY_VERSION}. These nodes \
     have not reported their upgrade: {}. Start them with this release, or remove a permanently lost one with `pliant-node \
     cluster remove NAME --lost`",
    .behind.join(", ")
)]
pub struct UpgradePending {
    apply_version: u16,
    behind: Vec<String>,
}

impl Meta {
    /// Whether the cluster has reached [`MIN_APPLY_VERSION`].
    #[must_use]
    pub fn is_upgraded(&self) -> bool {
        self.apply_version >= MIN_APPLY_VERSION
    }

    /// Checks that the cluster may serve clients.
    ///
    /// # Errors
    /// [`UpgradePending`], which names the nodes that are behind.
    pub fn check_upgraded(&self) -> Result<(), UpgradePending> {
        if self.is_upgraded() {
            return Ok(());
        }
        Err(UpgradePending {
            apply_version: self.apply_version,
            behind: self.nodes_below(MIN_APPLY_VERSION),
        })
    }

    /// The names of the nodes that announce a lower apply version.
    pub(super) fn nodes_below(&self, version: u16) -> Vec<String> {
        let behind = self.nodes.values().filter(|node| node.apply_version < version);
        behind.map(|node| node.name.clone()).collect()
    }
}

impl MetaCommand {
    /// Whether the command may be requested below [`MIN_APPLY_VERSION`]. Every release applies these, and an upgrade may
    /// need them: to announce a new address, to remove a lost node, or to end a switch that waits for one.
    #[must_use]
    pub fn is_allowed_before_upgrade(&self) -> bool {
        matches!(
            self,
            Self::SetAttributes { .. } | Self::RemoveNode { .. } | Self::AbortSwitch { .. }
        )
    }
}
