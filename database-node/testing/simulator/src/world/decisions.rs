//! Records when forced failovers are decided, and which hosts have not learned of them yet.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_cluster::wire::{Envelope, Message};
use pliantdb_cluster::{META, Meta};
use pliantdb_core::GroupId;

use super::{SECOND, Time, World};
use crate::forced_failover::{Decision, Decisions, StaleHost};

/// A host may be considered unreachable after this long without contact: 3 s on a clock that may be 35 % fast.
const UNREACHABLE_AFTER: Time = 2 * SECOND;

/// One host's contact with another.
#[derive(Debug, Clone, Copy, Default)]
struct Contact {
    last: Time,
    /// When contact last resumed after a long gap.
    resumed: Time,
}

/// The decisions, and the contact between each pair of hosts.
#[derive(Default)]
pub(super) struct DecisionTracker {
    pub(super) decisions: Decisions,
    contacts: BTreeMap<(usize, usize), Contact>,
}

impl DecisionTracker {
    /// Records the delivery of a message.
    pub(super) fn delivered(&mut self, from: usize, to: usize, envelope: &Envelope, now: Time) {
        let is_report = |message: &Message| matches!(message, Message::Report(_));
        if !envelope.messages.iter().any(is_report) {
            return;
        }
        let contact = self.contacts.entry((from, to)).or_default();
        if now >= contact.last + UNREACHABLE_AFTER {
            contact.resumed = now;
        }
        contact.last = now;
    }

    /// The last time at which host `to` considered host `from` unreachable.
    fn unreachable_until(&self, from: usize, to: usize, now: Time) -> Time {
        let contact = self.contacts.get(&(from, to)).copied().unwrap_or_default();
        if now >= contact.last + UNREACHABLE_AFTER {
            now
        } else {
            contact.resumed
        }
    }

    /// A process has ended.
    pub(super) fn crashed(&mut self, host: usize, now: Time) {
        let decisions = self.decisions.values_mut();
        // A restart does not help a member of a superseded meta incarnation: no peer in it knows the decision.
        for decision in decisions.filter(|decision| !decision.includes_meta) {
            decision.end(host, now);
        }
    }

    /// A host has lost its disks.
    pub(super) fn wiped(&mut self, host: usize, now: Time) {
        let decisions = self.decisions.values_mut();
        decisions.for_each(|decision| decision.end(host, now));
    }

    /// A host has applied a new meta state.
    fn learned(&mut self, host: usize, meta: &Meta, now: Time) {
        for decision in self.decisions.values_mut() {
            let record = meta.group(decision.group);
            if record.is_none_or(|record| record.incarnation >= decision.incarnation) {
                decision.end(host, now);
            }
        }
    }
}

impl Decision {
    fn end(&mut self, host: usize, now: Time) {
        let stale = self.stale_hosts.iter_mut().filter(|stale| stale.host == host);
        stale.for_each(|stale| stale.ended = stale.ended.or(Some(now)));
    }
}

impl World {
    /// The forced failovers that were decided.
    #[must_use]
    pub fn decisions(&self) -> &Decisions {
        &self.decision_tracker.decisions
    }

    /// Records the decisions between two meta states of a node, each given with its log index.
    pub(super) fn observe_decisions(
        &mut self,
        host: usize,
        before: Option<&(u64, Meta)>,
        after: (u64, &Meta),
    ) {
        let (applied, meta) = after;
        for (group, record) in meta.groups() {
            let Some((at, known)) = before.and_then(|(at, before)| Some((at, before.group(*group)?))) else {
                continue;
            };
            if *group == META || known.incarnation == record.incarnation {
                continue;
            }
            let was_open = before.is_some_and(|(_, before)| before.switch().is_some());
            let is_during_switch = at + 1 == applied && was_open && known.unconfirmed().is_none();
            let meta_incarnation =
                |meta: Option<&Meta>| meta.and_then(|meta| Some(meta.group(META)?.incarnation));
            let includes_meta =
                meta_incarnation(before.map(|(_, meta)| meta)) != meta_incarnation(Some(meta));
            let key = (*group, record.incarnation);
            if let Some(decision) = self.decision_tracker.decisions.get_mut(&key) {
                decision.is_during_switch |= is_during_switch;
                continue;
            }
            let decision = Decision {
                group: *group,
                incarnation: record.incarnation,
                at: self.now,
                includes_meta,
                is_during_switch,
                stale_hosts: self.stale_hosts(host, *group, includes_meta),
            };
            self.log(|| format!("forced failover decided: {decision:?}"));
            self.decision_tracker.decisions.insert(key, decision);
        }
        self.decision_tracker.learned(host, meta, self.now);
    }

    /// For each other host, the last time at which it considered `from` unreachable.
    fn unreachable_until(&self, from: usize) -> BTreeMap<usize, Time> {
        let others = (0..self.hosts.len()).filter(|to| *to != from);
        let until = |to| self.decision_tracker.unreachable_until(from, to, self.now);
        others.map(|to| (to, until(to))).collect()
    }

    /// The members of a group other than `first`, the host that learned of the failover first.
    fn stale_hosts(&self, first: usize, group: GroupId, includes_meta: bool) -> Vec<StaleHost> {
        let configs = self.observations.configs.iter();
        let of_group = configs.filter(|((_, of), _)| *of == group);
        let members = of_group.flat_map(|(_, config)| config.members.all().collect::<Vec<_>>());
        let hosts: BTreeSet<usize> = members
            .filter_map(|replica| self.host_of(replica.node()))
            .collect();
        let is_up = |host: &usize| self.hosts.get(*host).is_some_and(super::Host::is_up);
        let stale = hosts
            .into_iter()
            .filter(|host| *host != first && (includes_meta || is_up(host)));
        let stale = stale.map(|host| StaleHost {
            host,
            unreachable_until: self.unreachable_until(host),
            ended: None,
        });
        stale.collect()
    }
}
