//! Damaged data on a node, and its repair.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::DatabaseName;

/// A message names at most this many databases.
const NAMED_DATABASES: usize = 5;

/// The damaged replicas of a node. The node rebuilds them from other nodes by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Damage {
    /// The databases whose replicas must be rebuilt. That includes intact ones that share a file with damaged data.
    pub databases: Vec<DatabaseName>,
    /// The first error.
    pub reason: String,
    /// The progress of the repair.
    pub repair: RepairState,
    /// The database that holds up the repair.
    pub blocked_by: Option<DatabaseName>,
}

/// The progress of a repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairState {
    /// Other nodes are checking that their replicas are intact.
    Verifying,
    /// The node is copying the replicas from other nodes.
    Rebuilding,
    /// Other replicas are unavailable, or are being rebuilt themselves.
    AwaitsReplicas,
    /// Some nodes run a release without repairs.
    AwaitsUpgrade,
    /// No replica is intact. The node keeps its files, and serves what it can read.
    NoIntactCopy,
    /// A database shares a file with damaged data, and has no other intact replica to be rebuilt from.
    SoleCopy,
    /// A database shares a file with damaged data, and a scrub has found that its replicas disagree.
    Disputed,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named: Vec<_> = self
            .databases
            .iter()
            .take(NAMED_DATABASES)
            .map(DatabaseName::as_str)
            .collect();
        write!(f, "damaged files affect {}", named.join(", "))?;
        if self.databases.len() > named.len() {
            write!(f, " and {} more", self.databases.len() - named.len())?;
        }
        let blocking = self
            .blocked_by
            .as_ref()
            .map_or("a database", DatabaseName::as_str);
        match self.repair {
            RepairState::Verifying => write!(f, "; verifying the other replicas before the repair"),
            RepairState::Rebuilding => write!(f, "; rebuilding from the other replicas"),
            RepairState::AwaitsReplicas => {
                write!(f, "; the repair waits for the other replicas of {blocking}")
            }
            RepairState::AwaitsUpgrade => write!(f, "; the repair starts when all nodes are upgraded"),
            RepairState::SoleCopy => write!(
                f,
                "; the repair needs another intact replica of {blocking}, so take a backup, and then add a node or raise its replication factor"
            ),
            RepairState::Disputed => write!(
                f,
                "; the replicas of {blocking} disagree, so replace the disks of the nodes that are wrong, and scrub again"
            ),
            RepairState::NoIntactCopy => write!(
                f,
                "; {blocking} has no intact replica, so restore it from a backup under another name, and copy its later writes before you delete it"
            ),
        }?;
        write!(f, " ({})", self.reason)
    }
}
