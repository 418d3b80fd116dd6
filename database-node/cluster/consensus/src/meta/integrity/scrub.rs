//! The progress and the findings of a scrub.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pliantdb_core::{DatabaseName, GroupId};
use serde::{Deserialize, Serialize};

use super::Integrity;
use crate::ids::NodeId;
use crate::meta::{Meta, MetaRejection};

/// A scrub that could not check or repair every replica is repeated after this long.
const REPEAT_INTERVAL: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scrub {
    /// Counts from 1.
    pub number: u64,
    pub started_ms: u64,
    pub finished_ms: Option<u64>,
    /// The groups that have had their final check, while the scrub runs.
    checked: BTreeSet<GroupId>,
    /// The groups of inherited findings that had been merged before it started, so that it checks their slots elsewhere.
    merged: BTreeSet<GroupId>,
    /// The number of checked groups, and their size.
    pub shards: u32,
    pub bytes: u64,
    /// Their replicas that were unavailable.
    pub unchecked_replicas: u32,
    /// The number of the last repair before its end. A later one may have closed its findings.
    last_repair: u64,
    pub findings: BTreeMap<(GroupId, NodeId), Finding>,
}

/// A replica that has failed a check. The names outlast its group and its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub database: DatabaseName,
    pub slots: Option<String>,
    pub node: String,
    /// The first one that it got, unless a later one is [`Verdict::Disputed`].
    pub verdict: Verdict,
    /// Whether it has passed a later check, or has been replaced.
    pub is_repaired: bool,
}

/// The result of one check of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardCheck {
    pub group: GroupId,
    pub bytes: u64,
    pub replicas: BTreeMap<NodeId, Verdict>,
    /// Otherwise the scrub checks the group again.
    pub is_final: bool,
}

/// The order of variants is the encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    Intact,
    /// The replica was unavailable, or lagged too far.
    Unchecked,
    /// A read has failed.
    Damaged,
    /// A majority of the replicas agrees on other contents.
    Differs,
    /// The replicas disagree, and none has a majority without recent copies. Has a part of this replica's digest.
    Disputed(u32),
}

impl Verdict {
    pub(crate) fn is_fault(self) -> bool {
        !matches!(self, Self::Intact | Self::Unchecked)
    }
}

impl Scrub {
    #[must_use]
    pub fn unrepaired_replicas(&self) -> usize {
        let findings = self.findings.values();
        findings.filter(|finding| !finding.is_repaired).count()
    }

    fn is_clean(&self) -> bool {
        self.unchecked_replicas == 0 && self.unrepaired_replicas() == 0
    }

    fn record(&mut self, meta: &Meta, check: &ShardCheck) {
        let shard = meta.group(check.group).and_then(|record| record.shard.as_ref());
        let Some(shard) = shard.filter(|_| !self.checked.contains(&check.group)) else {
            return;
        };
        let earlier = (check.group, NodeId::new(0))..=(check.group, NodeId::new(u32::MAX));
        let is_unanimous = check.replicas.values().all(|verdict| *verdict == Verdict::Intact);
        for ((_, node), finding) in self.findings.range_mut(earlier) {
            match check.replicas.get(node) {
                None => finding.is_repaired = true,
                // Only a comparison with all other replicas shows that a difference is gone.
                Some(Verdict::Intact) => {
                    finding.is_repaired |= finding.verdict == Verdict::Damaged || is_unanimous;
                }
                Some(Verdict::Unchecked) => {}
                Some(verdict @ Verdict::Disputed(_)) => {
                    (finding.verdict, finding.is_repaired) = (*verdict, false);
                }
                Some(Verdict::Damaged | Verdict::Differs) => finding.is_repaired = false,
            }
        }
        for (node, verdict) in check.replicas.iter().filter(|(_, verdict)| verdict.is_fault()) {
            let name = meta.nodes().get(node).map(|record| record.name.clone());
            self.findings.entry((check.group, *node)).or_insert(Finding {
                database: shard.database.clone(),
                slots: meta.slot_range(check.group),
                node: name.unwrap_or_else(|| node.to_string()),
                verdict: *verdict,
                is_repaired: false,
            });
        }
        if check.is_final {
            let verdicts = check.replicas.values();
            self.unchecked_replicas +=
                verdicts.filter(|verdict| **verdict == Verdict::Unchecked).count() as u32;
            self.shards += 1;
            self.bytes += check.bytes;
            self.checked.insert(check.group);
        }
    }
}

impl Integrity {
    pub(super) fn last_repair(&self) -> u64 {
        self.repairs.back().map_or(0, |(number, _)| *number)
    }

    fn latest(&self) -> Option<&Scrub> {
        self.running_scrub.as_ref().or(self.last_scrub.as_ref())
    }

    /// The number of the scrub that started last, or 0.
    pub(crate) fn latest_scrub(&self) -> u64 {
        self.latest().map_or(0, |scrub| scrub.number)
    }

    /// Whether a replica disagrees with another, so that it may be the only correct one.
    pub(crate) fn is_disputed(&self, group: GroupId, node: NodeId) -> bool {
        let finding = self.latest().and_then(|scrub| scrub.findings.get(&(group, node)));
        finding.is_some_and(|finding| matches!(finding.verdict, Verdict::Disputed(_)) && !finding.is_repaired)
    }

    /// Whether the next scrub is due; `None` before the first.
    pub(crate) fn is_scrub_due(&self, wall_ms: u64, interval: Duration) -> Option<bool> {
        let last = self.last_scrub.as_ref()?;
        // A wall clock that was far ahead must not postpone it.
        let since = |ms: u64| Duration::from_millis(wall_ms.abs_diff(ms));
        let is_repeat_due = !last.is_clean() && since(last.finished_ms?) >= REPEAT_INTERVAL;
        let is_outdated = last.unrepaired_replicas() > 0 && self.last_repair() > last.last_repair;
        Some(since(last.started_ms) >= interval || is_repeat_due || is_outdated)
    }
}

impl Meta {
    /// The groups that the running scrub has still to check. A database that is being restored has no settled contents.
    pub fn unscrubbed_groups(&self) -> impl Iterator<Item = GroupId> {
        let scrub = self.integrity.running_scrub.as_ref();
        self.groups.iter().filter_map(move |(id, record)| {
            let has_slots = record
                .shard
                .as_ref()
                .is_some_and(|shard| !shard.range().is_empty());
            (has_slots && !self.is_restoring_group(record) && !scrub?.checked.contains(id)).then_some(*id)
        })
    }

    pub(super) fn start_scrub(&mut self, now_ms: u64) -> u64 {
        let before = self.integrity.running_scrub.take();
        let Scrub {
            number,
            mut findings,
            finished_ms,
            ..
        } = before
            .or_else(|| self.integrity.last_scrub.clone())
            .unwrap_or_default();
        findings.retain(|_, finding| !finding.is_repaired || finished_ms.is_none());
        let groups = findings.keys().map(|(group, _)| *group);
        self.integrity.running_scrub = Some(Scrub {
            number: number + 1,
            started_ms: now_ms,
            merged: groups.filter(|group| self.group(*group).is_none()).collect(),
            findings,
            ..Scrub::default()
        });
        number + 1
    }

    fn take_running_scrub(&mut self, number: u64) -> Result<Scrub, MetaRejection> {
        let running = self
            .integrity
            .running_scrub
            .take_if(|scrub| scrub.number == number);
        running.ok_or(MetaRejection::NothingToDo)
    }

    pub(super) fn record_checks(&mut self, number: u64, checks: &[ShardCheck]) -> Result<(), MetaRejection> {
        let mut scrub = self.take_running_scrub(number)?;
        for check in checks {
            scrub.record(self, check);
        }
        self.integrity.running_scrub = Some(scrub);
        Ok(())
    }

    pub(super) fn finish_scrub(&mut self, number: u64, now_ms: u64) -> Result<(), MetaRejection> {
        let mut scrub = self.take_running_scrub(number)?;
        let exists = |finding: &Finding| self.shards_of(&finding.database).next().is_some();
        scrub.findings.retain(|_, finding| exists(finding));
        for ((group, _), finding) in &mut scrub.findings {
            finding.is_repaired |= scrub.merged.contains(group);
        }
        scrub.checked.clear();
        scrub.last_repair = self.integrity.last_repair();
        scrub.finished_ms = Some(now_ms);
        if scrub.is_clean() {
            self.integrity.last_clean_scrub = number;
        }
        self.integrity.last_scrub = Some(scrub);
        Ok(())
    }
}
