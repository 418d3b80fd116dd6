//! `spec.bootstrap` of clusters. `status.restore` records the phase, and every Job can be repeated without harm.
//!
//! ```text
//! seed Job ─┬─► Pending ─(the nodes join, and reach spec.mode)─► Running ─(load Job)─► Completed
//!           ├─► Completed   a backup of format 1, which the seed Job restores in full
//!           └─► Skipped     an empty source, with ifMissing: StartEmpty
//! ```
//!
//! - `seed`: the first node's volume
//! - `databases`: the databases of a seeded cluster
//! - `load`: the Job that restores into a running cluster, also for a `PliantDatabase`

pub(super) mod databases;
pub(super) mod load;
pub(super) mod seed;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pliant_crds::{BackupSource, RestorePhase, RestoreStatus};
use pliantdb_core::admin::ARCHIVE_BEHIND;
use serde::Deserialize;

use super::cluster::reconcile_result::Problem;
use crate::runtime::resources;

/// What `pliant-node restore --report-file` writes.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Report {
    backup: Option<String>,
    time: Option<String>,
    origin: Option<String>,
    /// Only from images that choose between clusters by time.
    newest_of_other_origins: Vec<String>,
    seeded: bool,
    missing: bool,
    resume: Vec<String>,
    /// Only from images up to 0.1.2. Later ones refuse instead.
    warnings: Vec<String>,
}

impl Report {
    pub(super) fn status(&self) -> RestoreStatus {
        let phase = match (self.missing, self.seeded) {
            (true, _) => RestorePhase::Skipped,
            (false, true) => RestorePhase::Pending,
            (false, false) => RestorePhase::Completed,
        };
        RestoreStatus {
            phase,
            progress: None,
            backup: self.backup.clone(),
            time: self.time.clone(),
            arguments: self.resume.clone(),
            finished_at: (phase != RestorePhase::Pending).then(|| Time(resources::now())),
        }
    }

    /// Whether an older image has chosen the most recent of several clusters. Current ones refuse to.
    fn is_ambiguous(&self) -> bool {
        !self.newest_of_other_origins.is_empty()
            || self
                .warnings
                .iter()
                .any(|warning| warning.contains("archive of another cluster"))
    }

    /// The note of the event `RestoreWarning`.
    pub(super) fn warning(&self) -> Option<String> {
        (!self.warnings.is_empty()).then(|| self.warnings.join(". Also, "))
    }

    /// Names the restored data.
    pub(super) fn describe(&self) -> String {
        let origin = self
            .origin
            .as_ref()
            .map(|id| format!(" of the cluster {id}"))
            .unwrap_or_default();
        match (&self.backup, &self.time) {
            (Some(id), _) => format!("the backup {id}{origin}"),
            (None, Some(time)) => format!("the archive{origin} up to {time}"),
            (None, None) => "spec.bootstrap.backup".into(),
        }
    }
}

/// The flags that have a value, as arguments.
pub(super) fn flags<const N: usize>(values: [(&str, Option<&str>); N]) -> Vec<String> {
    values
        .into_iter()
        .filter_map(|(name, value)| Some(format!("--{name}={}", value?)))
        .collect()
}

/// Adds the flag of `allowMissingDatabases`, which the arguments in a report may already have.
fn with_missing_databases(mut arguments: Vec<String>, source: &BackupSource) -> Vec<String> {
    let flag = "--allow-missing-databases".to_owned();
    if source.allow_missing_databases && !arguments.contains(&flag) {
        arguments.push(flag);
    }
    arguments
}

/// Whether a restore has failed only because a running archiver has yet to reach its time.
fn is_early(error: &str) -> bool {
    error.contains(ARCHIVE_BEHIND)
}

fn failed(error: String) -> Problem {
    Problem::RestoreFailed(format!("cannot restore spec.bootstrap.backup; retrying: {error}"))
}
