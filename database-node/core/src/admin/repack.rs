//! Repacking a standalone node's databases through the admin API.
//!
//! | Method | Path | Response |
//! |---|---|---|
//! | `POST` | `/admin/v1/repack` (`?database=NAME`) | [`RepackReport`] |
//! | `GET` | `/admin/v1/repack` (`?database=NAME`) | [`RepackReport`] |

use serde::{Deserialize, Serialize};

use crate::DatabaseName;

/// The path of both routes.
pub const PATH: &str = "/admin/v1/repack";

/// The latest repack of each database since the node started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepackReport {
    /// In the order in which they run.
    pub databases: Vec<DatabaseRepack>,
}

/// The repack of one database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DatabaseRepack {
    /// The database.
    pub database: DatabaseName,
    /// How far it is.
    pub state: RepackState,
    /// The bytes rewritten so far: keys and values before compression.
    pub bytes_repacked: u64,
    /// Why it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// How far a repack is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepackState {
    /// It waits for the repack of another database.
    Pending,
    /// It is rewriting records.
    Running,
    /// The database has one segment. It may have had one before.
    Done,
    /// The database keeps its segments.
    Failed,
}

impl RepackState {
    /// Whether the state is final.
    #[must_use]
    pub fn has_ended(self) -> bool {
        matches!(self, Self::Done | Self::Failed)
    }
}
