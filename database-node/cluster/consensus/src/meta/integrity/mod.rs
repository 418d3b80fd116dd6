//! The record of scrubs and repairs, from apply version 12.

mod scrub;

use std::collections::VecDeque;

use pliantdb_core::DatabaseName;
use serde::{Deserialize, Serialize};

use super::{Meta, MetaOutcome, MetaRejection};
use crate::ids::NodeId;
pub use scrub::{Finding, Scrub, ShardCheck, Verdict};

/// The first apply version whose nodes repair and scrub.
pub(super) const INTEGRITY_VERSION: u16 = 12;
const KEPT_REPAIRS: usize = 16;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Integrity {
    pub running_scrub: Option<Scrub>,
    pub last_scrub: Option<Scrub>,
    /// The number of the last scrub after which all replicas were known to agree, or 0.
    pub last_clean_scrub: u64,
    /// The latest repairs, oldest first. Their numbers count from 1.
    pub repairs: VecDeque<(u64, Repair)>,
}

/// A node has rebuilt its damaged replicas. Most repairs end too soon for anything that polls the status to see them run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repair {
    pub node: NodeId,
    pub node_name: String,
    /// The first error.
    pub reason: String,
    /// The first few of the rebuilt replicas' databases.
    pub databases: Vec<DatabaseName>,
    pub replicas: u32,
    pub found_ms: u64,
    pub repaired_ms: u64,
}

/// The order of variants and fields is the encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum IntegrityCommand {
    /// Starts a scrub. It replaces a running one, and inherits the findings that are open or unreported.
    StartScrub {
        now_ms: u64,
    },
    RecordChecks {
        scrub: u64,
        checks: Vec<ShardCheck>,
    },
    FinishScrub {
        scrub: u64,
        now_ms: u64,
    },
    /// Has no effect if the repair is recorded already.
    RecordRepair(Repair),
}

impl IntegrityCommand {
    pub(crate) fn is_internal(&self) -> bool {
        !matches!(self, Self::StartScrub { .. })
    }
}

impl Integrity {
    pub(crate) fn has_repair(&self, repair: &Repair) -> bool {
        self.repairs.iter().any(|(_, recorded)| recorded == repair)
    }

    fn record_repair(&mut self, repair: &Repair) {
        if self.has_repair(repair) {
            return;
        }
        let number = self.last_repair() + 1;
        self.repairs.push_back((number, repair.clone()));
        if self.repairs.len() > KEPT_REPAIRS {
            self.repairs.pop_front();
        }
    }
}

impl Meta {
    /// Whether all nodes can repair and scrub.
    #[must_use]
    pub fn supports_integrity(&self) -> bool {
        self.apply_version >= INTEGRITY_VERSION
    }

    #[must_use]
    pub fn integrity(&self) -> &Integrity {
        &self.integrity
    }

    pub(crate) fn set_integrity(&mut self, integrity: Integrity) {
        self.integrity = integrity;
    }

    pub(super) fn apply_integrity(
        &mut self,
        command: &IntegrityCommand,
    ) -> Result<MetaOutcome, MetaRejection> {
        match command {
            IntegrityCommand::StartScrub { now_ms } => {
                return Ok(MetaOutcome::Scrub(self.start_scrub(*now_ms)));
            }
            IntegrityCommand::RecordChecks { scrub, checks } => self.record_checks(*scrub, checks)?,
            IntegrityCommand::FinishScrub { scrub, now_ms } => self.finish_scrub(*scrub, *now_ms)?,
            IntegrityCommand::RecordRepair(repair) => self.integrity.record_repair(repair),
        }
        Ok(MetaOutcome::Done)
    }
}
