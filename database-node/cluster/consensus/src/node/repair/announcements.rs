//! Reports this node's damage to all other nodes, and tracks theirs.

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::OrderedStore;

use crate::ids::NodeId;
use crate::node::{Event, Node};
use crate::timing::{Instant, Now};
use crate::wire::repair::{DamageLevel, DamageReport, RepairMessage, RepairPhase};

/// A node that has not repeated its report for this long has restarted or stopped.
const REPORT_TTL: Duration = Duration::from_secs(3);

/// The last report of each damaged node, including this one, and when it arrived.
#[derive(Default)]
pub(super) struct Announcements(BTreeMap<NodeId, (DamageReport, Instant)>);

impl<L: OrderedStore> Node<L> {
    /// The nodes that are known to have damaged replicas, including this one.
    pub fn damage_reports(&self) -> impl Iterator<Item = (NodeId, &DamageReport)> {
        let reports = self.repairs.announcements.0.iter();
        reports.map(|(node, (report, _))| (*node, report))
    }

    /// Records a node's damage, so that the local replicas choose their leaders by it.
    pub(super) fn handle_damage_report(&mut self, now: Now, node: NodeId, report: Option<DamageReport>) {
        let reports = &mut self.repairs.announcements.0;
        let before = reports
            .remove(&node)
            .into_iter()
            .flat_map(|(report, _)| report.replicas);
        let mut levels: BTreeMap<GroupId, Option<DamageLevel>> = before.map(|(id, _)| (id, None)).collect();
        if let Some(report) = report {
            levels.extend(report.replicas.iter().map(|(id, level)| (*id, Some(*level))));
            reports.insert(node, (report, now.monotonic));
        }
        // Without the other nodes' reports, the leadership would move back and forth.
        if !self.supports_repair() {
            return;
        }
        for (id, level) in levels {
            if self
                .groups
                .get_mut(&id)
                .is_some_and(|group| group.set_damage(node, level))
            {
                self.wake(id);
                self.dirty.mark(id);
            }
        }
    }

    /// Gives a replica that has just been opened the known damage of its group.
    pub(in crate::node) fn restore_damage_levels(&mut self, id: GroupId) {
        let supports_repair = self.supports_repair();
        let Some(group) = self.groups.get_mut(&id).filter(|_| supports_repair) else {
            return;
        };
        for (node, (report, _)) in &self.repairs.announcements.0 {
            let found = report.replicas.iter().find(|(other, _)| *other == id);
            group.set_damage(*node, found.map(|(_, level)| *level));
        }
    }

    pub(super) fn expire_damage_reports(&mut self, now: Now) {
        let reports = self.repairs.announcements.0.iter();
        let expired = reports
            .filter(|(node, (_, at))| Some(**node) != self.id() && now.monotonic.since(*at) > REPORT_TTL);
        for node in expired.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.handle_damage_report(now, node, None);
        }
    }

    /// Sends this node's report if it has changed, or if `repeats` is set.
    pub(super) fn announce_damage(&mut self, now: Now, repeats: bool) {
        let Some(local) = self.id() else { return };
        let before = self.repairs.announcements.0.get(&local).map(|(report, _)| report);
        let report = self.damage_report(before);
        if report.as_ref() == before && !(repeats && report.is_some()) {
            return;
        }
        let (before, reason) = before.map(|before| (before.phase, before.reason.clone())).unzip();
        if let Some(reason) = reason.filter(|_| report.is_none()) {
            self.end_repair(now, reason);
        }
        if let Some(report) = &report {
            if before.is_none() {
                self.repairs.history.begin(now);
                self.event(Event::DamageFound(report.reason.clone()));
            }
            if let RepairPhase::NoIntactCopy(group) = report.phase
                && before != Some(report.phase)
            {
                self.event(Event::NoIntactCopy(group));
            }
        }
        let meta = self.meta().filter(|_| self.supports_repair());
        let nodes: Vec<NodeId> = meta
            .into_iter()
            .flat_map(|meta| meta.nodes().keys().copied())
            .collect();
        for node in nodes.into_iter().filter(|node| *node != local) {
            self.send_repair_message(node, RepairMessage::Damage(report.clone()));
        }
        self.handle_damage_report(now, local, report);
    }

    fn damage_report(&self, before: Option<&DamageReport>) -> Option<DamageReport> {
        let levels = self.repairs.levels();
        if levels.is_empty() {
            return None;
        }
        // The store forgets the error before the rebuild ends.
        let reason = before.map(|before| &before.reason);
        let reason = reason.or(self
            .repairs
            .assessment
            .as_ref()
            .map(|assessment| &assessment.reason));
        Some(DamageReport {
            reason: reason.or(self.repairs.stalled.values().next())?.clone(),
            phase: self.repair_phase(),
            replicas: levels.into_iter().collect(),
        })
    }
}
