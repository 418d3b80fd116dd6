//! Reports this node's free space, database sizes, load and transfer progress to the meta leader.

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::group::ShardSize;
use pliantdb_storage::internal::store::OrderedStore;

use super::{FreeSpaceLevel, Node};
use crate::meta::{META, Meta};
use crate::timing::Now;
use crate::wire::{LoadReport, Message, Peer, ResourceReport, UsageReport};

/// How often a node should measure its load.
pub const LOAD_INTERVAL: Duration = Duration::from_secs(10);
/// Unchanged sizes and loads are repeated in every this many reports, because a report can be lost.
const REPEAT_SIZES: u32 = 10;

/// What the node's driver has measured.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Usage {
    /// The disk space that the node can still use.
    pub free_bytes: Option<u64>,
    /// The logical sizes of the groups that the node leads.
    pub sizes: BTreeMap<GroupId, ShardSize>,
    /// The bytes per second at which the node can send snapshots and still serve its clients.
    pub send_rate: Option<u64>,
    /// The fraction of its time that the node spends applying entries.
    pub apply_load: f64,
    /// Whether the flushes or compactions of its state store are far behind.
    pub is_near_write_stall: bool,
}

#[derive(Default)]
pub(super) struct UsageReporter {
    measured: Usage,
    load: Option<LoadReport>,
    /// Until it is sent.
    resources: Option<ResourceReport>,
    free_space_level: FreeSpaceLevel,
    /// The meta term in which the sizes were last sent.
    term: u64,
    reports_until_sizes: u32,
}

impl UsageReporter {
    pub(super) fn measured(&self) -> &Usage {
        &self.measured
    }

    #[cfg(test)]
    pub(super) fn measured_mut(&mut self) -> &mut Usage {
        &mut self.measured
    }

    pub(super) fn free_space_level(&self) -> FreeSpaceLevel {
        self.free_space_level
    }

    pub(super) fn set_free_space_level(&mut self, level: FreeSpaceLevel) {
        self.free_space_level = level;
    }
}

impl<L: OrderedStore> Node<L> {
    /// Records new measurements for the planner.
    pub fn set_usage(&mut self, usage: Usage) {
        if usage.sizes != self.usage.measured.sizes {
            self.usage.reports_until_sizes = 0;
        }
        self.usage.measured = usage;
    }

    /// Records the load of the last [`LOAD_INTERVAL`] for the planner.
    pub fn set_load(&mut self, load: LoadReport) {
        (self.usage.load, self.usage.reports_until_sizes) = (Some(load), 0);
    }

    /// Records the resources at the end of a [`LOAD_INTERVAL`] for the usage history.
    pub fn set_resources(&mut self, resources: ResourceReport) {
        self.usage.resources = Some(resources);
    }

    pub(super) fn report_resources(&mut self, now: Now) {
        let is_supported = self.meta().is_some_and(Meta::supports_usage);
        let leader = self.leader(META).filter(|_| is_supported);
        match leader.and_then(|leader| Some((leader, self.usage.resources.take()?))) {
            Some((leader, report)) if self.id() == Some(leader) => {
                self.handle_resource_report(now, leader, report);
            }
            Some((leader, report)) => self.send_to(Peer::Node(leader), Message::Resources(report)),
            None => {}
        }
    }

    /// The databases' groups that this node leads, each with a counter of the command bytes that it has applied.
    #[must_use]
    pub fn led_groups(&self) -> BTreeMap<GroupId, u64> {
        let led = self
            .groups
            .iter()
            .filter(|(id, group)| **id != META && group.is_established_leader());
        led.map(|(id, _)| (*id, self.apply.applied_bytes(*id))).collect()
    }

    pub(super) fn report_usage(&mut self) {
        let is_needed = self.meta().is_some_and(|meta| {
            meta.is_upgraded() && (meta.is_planner_active() || meta.leased_leader().is_some())
        });
        let Some((leader, term)) = self.leader_in_term(META).filter(|_| is_needed) else {
            return;
        };
        let reports_load = self
            .meta()
            .is_some_and(|meta| meta.supports_capacity() && meta.is_planner_active());
        let reporter = &mut self.usage;
        let (mut sizes, mut load) = (Vec::new(), None);
        if reporter.term != term || reporter.reports_until_sizes == 0 {
            (reporter.term, reporter.reports_until_sizes) = (term, REPEAT_SIZES);
            load = reporter.load.clone().filter(|_| reports_load);
            sizes.extend(
                reporter
                    .measured
                    .sizes
                    .iter()
                    .map(|(group, size)| (*group, size.bytes)),
            );
        }
        reporter.reports_until_sizes -= 1;
        let report = UsageReport {
            free_bytes: match reporter.free_space_level {
                FreeSpaceLevel::Sufficient => reporter.measured.free_bytes,
                FreeSpaceLevel::Low | FreeSpaceLevel::Exhausted => Some(0),
            },
            sizes,
            transfers: self.active_transfers(),
            bytes_per_second: self.throttle.bytes_per_second(),
        };
        match load {
            Some(load) if self.id() == Some(leader) => self.handle_load_report(leader, load),
            Some(load) => self.send_to(Peer::Node(leader), Message::Load(load)),
            None => {}
        }
        match self.expected_move_rate() {
            Some(rate) if self.id() == Some(leader) => self.handle_move_rate(leader, rate),
            Some(rate) => self.send_to(Peer::Node(leader), Message::MoveRate(rate)),
            None => {}
        }
        if self.id() == Some(leader) {
            self.handle_usage_report(leader, report);
        } else {
            self.send_to(Peer::Node(leader), Message::Usage(report));
        }
    }
}
