//! The cluster's usage over time. It exists from apply version 14.
//!
//! The meta group keeps it, so that decisions about the cluster's size outlast restarts and elections.

use std::collections::BTreeMap;

use pliantdb_core::DatabaseName;
use pliantdb_planner::capacity::{History, Sample};
use serde::{Deserialize, Serialize};

use super::Meta;

pub(super) const USAGE_VERSION: u16 = pliantdb_core::admin::capacity::CAPACITY_APPLY_VERSION;

/// Its field order is the storage format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedUsage {
    pub history: History,
    /// The percentage of a database's writes that went to one document when it was last busy, unless that is zero.
    pub hot_percents: BTreeMap<DatabaseName, u8>,
}

impl Meta {
    /// Whether all nodes report their disks.
    #[must_use]
    pub fn supports_usage(&self) -> bool {
        self.apply_version >= USAGE_VERSION
    }

    pub(crate) fn usage(&self) -> &RecordedUsage {
        &self.usage
    }

    pub(crate) fn restore_usage(&mut self, usage: RecordedUsage) {
        self.usage = usage;
    }

    pub(crate) fn hot_percent(&self, database: &DatabaseName) -> u8 {
        self.usage.hot_percents.get(database).copied().unwrap_or(0)
    }

    /// How many nodes have ever joined.
    pub(crate) fn joins(&self) -> u32 {
        self.last_node
    }

    pub(super) fn record_usage(&mut self, samples: &[Sample], hot_percents: &BTreeMap<DatabaseName, u8>) {
        for sample in samples {
            self.usage.history.record(*sample);
        }
        for (database, &percent) in hot_percents {
            if percent > 0 && self.database(database).is_some() {
                self.usage.hot_percents.insert(database.clone(), percent);
            } else {
                self.usage.hot_percents.remove(database);
            }
        }
    }
}
