//! The health of the consensus groups: the field `health` of `GET /admin/v1/cluster`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::DatabaseName;

/// What the meta leader has observed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// False for up to ten seconds after an election or a join, until each node has reported or counts as unreachable.
    /// `unhealthy` can lack groups meanwhile.
    pub complete: bool,
    /// The groups that lack a leader or a voter.
    pub unhealthy: Vec<GroupHealth>,
}

/// The state of a group's actual voters, which differ from the desired ones during a repair or a move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupHealth {
    /// The shard's database, or `None` for the meta group.
    pub database: Option<DatabaseName>,
    /// The shard's slots, such as `4-7`; empty for the meta group.
    pub slots: String,
    /// Whether a majority of the voters is running. If not, requests fail until a node returns or recovery is forced.
    pub has_quorum: bool,
    /// Whether it has a quorum and a reachable leader. An election makes this false for a moment.
    pub has_leader: bool,
    /// The number of voters that it should have.
    pub desired: usize,
    /// The nodes whose voters are running and have caught up.
    pub healthy: Vec<String>,
    /// The nodes whose voters are unreachable or lagging, and can return with their data.
    pub behind: Vec<String>,
    /// The number of healthy voters beyond a majority. At 0, stopping any of them stops writes.
    pub spare: i32,
}

impl GroupHealth {
    /// How many more healthy voters it should have.
    #[must_use]
    pub fn missing(&self) -> usize {
        self.desired.saturating_sub(self.healthy.len())
    }

    /// Whether it has a leader and all its voters.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.has_leader
            && self.missing() == 0
            && self.behind.is_empty()
            && (self.spare > 0 || self.desired == 1)
    }
}

impl fmt::Display for GroupHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (slots, healthy, desired) = (&self.slots, self.healthy.len(), self.desired);
        match &self.database {
            Some(database) => write!(f, "{database} (slots {slots}, {healthy} of {desired} voters)"),
            None => write!(f, "the meta group ({healthy} of {desired} voters)"),
        }
    }
}
