//! Starts scrubs, and reports them and the repairs.

use jiff::Timestamp;
use pliantdb_cluster::Meta;
use pliantdb_cluster::meta::{self, IntegrityCommand, MetaCommand, MetaOutcome, Verdict};
use pliantdb_core::admin::integrity::{Fault, Finding, Integrity, Repair, Scrub, StartedScrub};

use super::Cluster;
use super::changes::{AdminError, AdminResult};

impl Cluster {
    /// Starts a scrub, which replaces a running one.
    pub(crate) async fn start_scrub(&self) -> AdminResult<StartedScrub> {
        let now_ms = u64::try_from(Timestamp::now().as_millisecond()).unwrap_or_default();
        let command = MetaCommand::Integrity(IntegrityCommand::StartScrub { now_ms });
        // A meta leader of the previous release could not decode the command.
        let supported = self.meta()?.check_version(&command);
        supported.map_err(|rejection| AdminError::Refused(rejection.to_string()))?;
        match self.change(command).await? {
            MetaOutcome::Scrub(scrub) => Ok(StartedScrub { scrub }),
            outcome => Err(AdminError::UnknownOutcome(format!(
                "the meta leader responded with {outcome:?}; check the cluster's status"
            ))),
        }
    }
}

/// RFC 3339, in whole seconds.
fn time(ms: u64) -> String {
    let seconds = i64::try_from(ms / 1000).unwrap_or(i64::MAX);
    Timestamp::from_second(seconds)
        .unwrap_or(Timestamp::MAX)
        .to_string()
}

fn scrub(scrub: &meta::Scrub, remaining_shards: usize) -> Scrub {
    let finding = |finding: &meta::Finding| Finding {
        database: finding.database.clone(),
        slots: finding.slots.clone(),
        node: finding.node.clone(),
        fault: match finding.verdict {
            Verdict::Differs => Fault::Differs,
            Verdict::Disputed(_) => Fault::Disputed,
            _ => Fault::Damaged,
        },
        digest: match finding.verdict {
            Verdict::Disputed(digest) => Some(format!("{digest:08x}")),
            _ => None,
        },
        repaired: finding.is_repaired,
    };
    Scrub {
        number: scrub.number,
        started: time(scrub.started_ms),
        finished: scrub.finished_ms.map(time),
        shards: scrub.shards,
        remaining_shards: remaining_shards as u32,
        bytes: scrub.bytes,
        unchecked_replicas: scrub.unchecked_replicas,
        findings: scrub.findings.values().map(finding).collect(),
    }
}

pub(super) fn status(meta: &Meta) -> Integrity {
    let meta::Integrity {
        running_scrub,
        last_scrub,
        repairs,
        ..
    } = meta.integrity();
    let repairs = repairs.iter().map(|(number, repair)| Repair {
        number: *number,
        node: repair.node_name.clone(),
        reason: repair.reason.clone(),
        replicas: repair.replicas,
        databases: repair.databases.clone(),
        found: time(repair.found_ms),
        repaired: time(repair.repaired_ms),
    });
    Integrity {
        running_scrub: running_scrub
            .as_ref()
            .map(|running| scrub(running, meta.unscrubbed_groups().count())),
        last_scrub: last_scrub.as_ref().map(|last| scrub(last, 0)),
        repairs: repairs.collect(),
    }
}
