//! Scrubs, and the repairs that have ended.
//!
//! | Method | Path | Request | Response |
//! |---|---|---|---|
//! | `POST` | `/admin/v1/cluster/scrub` | | [`StartedScrub`] |

use std::fmt;

use serde::{Deserialize, Serialize};

use super::display;
use crate::DatabaseName;

/// A summary names at most this many findings.
const NAMED_FINDINGS: usize = 5;

/// What the cluster has checked and repaired.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Integrity {
    /// The scrub in progress.
    pub running_scrub: Option<Scrub>,
    /// The last scrub that has finished.
    pub last_scrub: Option<Scrub>,
    /// The last 16 repairs, oldest first.
    pub repairs: Vec<Repair>,
}

/// The response to a request for a scrub.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartedScrub {
    /// Its [`Scrub::number`].
    pub scrub: u64,
}

/// A scrub verifies the checksums of all replicas, and compares their contents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Scrub {
    /// Counts from 1.
    pub number: u64,
    /// When it started (RFC 3339).
    pub started: String,
    /// When it finished.
    pub finished: Option<String>,
    /// The number of shards that it has checked.
    pub shards: u32,
    /// The number of shards that it has still to check.
    pub remaining_shards: u32,
    /// The size of the checked shards, each counted once.
    pub bytes: u64,
    /// The number of their replicas that were unavailable.
    pub unchecked_replicas: u32,
    /// The replicas that have failed a check.
    pub findings: Vec<Finding>,
}

/// A replica that has failed a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The replica's database.
    pub database: DatabaseName,
    /// The shard's slots, if the database has several shards.
    pub slots: Option<String>,
    /// The replica's node.
    pub node: String,
    /// What the check found.
    pub fault: Fault,
    /// A digest of a disputed replica's contents. Replicas that agree have the same.
    pub digest: Option<String>,
    /// Whether the replica has passed a later check, or has been replaced.
    pub repaired: bool,
}

/// Why a replica has failed a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// A file is damaged or missing.
    Damaged,
    /// A majority of the shard's replicas agrees on other contents.
    Differs,
    /// The shard's replicas disagree, and none has a majority without recent copies. The administrator must decide which to replace.
    Disputed,
}

/// A node has rebuilt its damaged replicas from other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repair {
    /// Counts from 1.
    pub number: u64,
    /// The node's name.
    pub node: String,
    /// The first error.
    pub reason: String,
    /// The number of replicas that it has rebuilt.
    pub replicas: u32,
    /// Up to five of their databases.
    pub databases: Vec<DatabaseName>,
    /// When it found the damage (RFC 3339).
    pub found: String,
    /// When the repair ended.
    pub repaired: String,
}

impl Scrub {
    /// The number of findings that are not repaired.
    #[must_use]
    pub fn unrepaired(&self) -> usize {
        self.findings.iter().filter(|finding| !finding.repaired).count()
    }
}

fn count(number: u32, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

impl fmt::Display for Scrub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = display::bytes(self.bytes);
        match self.finished {
            Some(_) => write!(f, "checked {} ({bytes})", count(self.shards, "shard")),
            None => {
                let total = count(self.shards + self.remaining_shards, "shard");
                write!(f, "checked {} of {total} ({bytes})", self.shards)
            }
        }?;
        if self.unchecked_replicas > 0 {
            write!(
                f,
                ", except {}",
                count(self.unchecked_replicas, "unavailable replica")
            )?;
        }
        if self.findings.is_empty() {
            return write!(f, "; found no damage");
        }
        let mut findings = Vec::from_iter(&self.findings);
        findings.sort_by_key(|finding| finding.repaired);
        for finding in findings.iter().take(NAMED_FINDINGS) {
            write!(f, "; {finding}")?;
        }
        match findings.len().saturating_sub(NAMED_FINDINGS) {
            0 => Ok(()),
            more => write!(f, "; and {more} more"),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shard = display::shard(self.database.as_str(), self.slots.as_deref());
        let fault = match self.fault {
            Fault::Damaged => "was damaged",
            Fault::Differs => "differed from the other replicas",
            Fault::Disputed => "disagreed with another replica, without a majority",
        };
        let state = if self.repaired {
            "repaired"
        } else {
            "not known to be repaired"
        };
        let digest = self.digest.as_ref().map(|digest| format!(" (digest {digest})"));
        write!(
            f,
            "{shard} on {}{} {fault}, and is {state}",
            self.node,
            digest.unwrap_or_default()
        )
    }
}

impl fmt::Display for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let databases = Vec::from_iter(self.databases.iter().map(DatabaseName::as_str));
        write!(
            f,
            "{} found damaged data at {}, and rebuilt {} of {} from other nodes by {} ({})",
            self.node,
            self.found,
            count(self.replicas, "replica"),
            databases.join(", "),
            self.repaired,
            self.reason
        )
    }
}
