//! Volatile leader state, valid for one term.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::Clock;

use crate::ids::{Epoch, ReplicaId};
use crate::timing::Instant;

pub(crate) struct Leadership {
    term: u64,
    /// The index of the term's first entry.
    first_index: u64,
    /// The send time, by the leader's clock, of the latest message that each replica acknowledged.
    confirmed: BTreeMap<ReplicaId, Instant>,
    /// Like `confirmed`, but only for acknowledgements made while the replica's clock was trusted. The lease uses
    /// these.
    promised: BTreeMap<ReplicaId, Instant>,
    /// The send time of each replica's latest response, by that replica's clock.
    follower_times: BTreeMap<ReplicaId, Instant>,
    is_lease_revoked: bool,
    /// The replicas to which a leadership transfer was attempted.
    transfer_targets: BTreeSet<ReplicaId>,
    /// The index that a replica must reach before it is promoted to voter in this epoch.
    catch_up_index: Option<(Epoch, u64)>,
    /// The epoch of the last proposed fence. A leader's proposals stay in its log for the rest of its term.
    fenced: Option<Epoch>,
    /// Issues command timestamps. Set once all entries of earlier terms are applied.
    clock: Option<Clock>,
}

impl Leadership {
    pub(crate) fn new(term: u64, first_index: u64) -> Self {
        Self {
            term,
            first_index,
            confirmed: BTreeMap::new(),
            promised: BTreeMap::new(),
            follower_times: BTreeMap::new(),
            is_lease_revoked: false,
            transfer_targets: BTreeSet::new(),
            catch_up_index: None,
            fenced: None,
            clock: None,
        }
    }

    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    /// The index of the term's first entry. Once it is applied, so are all entries of earlier terms.
    pub(crate) fn first_index(&self) -> u64 {
        self.first_index
    }

    pub(crate) fn confirm(&mut self, replica: ReplicaId, at: Instant) {
        let confirmed = self.confirmed.entry(replica).or_default();
        *confirmed = at.max(*confirmed);
    }

    pub(crate) fn confirmed(&self, replica: ReplicaId) -> Option<Instant> {
        self.confirmed.get(&replica).copied()
    }

    /// The latest confirmation by any replica.
    pub(crate) fn last_confirmed(&self) -> Option<Instant> {
        self.confirmed.values().max().copied()
    }

    /// Records that a replica with a trusted clock promised not to vote for another candidate.
    pub(crate) fn promise(&mut self, replica: ReplicaId, at: Instant) {
        let promised = self.promised.entry(replica).or_default();
        *promised = at.max(*promised);
    }

    pub(crate) fn promised(&self, replica: ReplicaId) -> Option<Instant> {
        self.promised.get(&replica).copied()
    }

    /// An earlier time replaces a later one, because a restarted follower has a new clock.
    pub(crate) fn record_follower_time(&mut self, replica: ReplicaId, at: Instant) {
        self.follower_times.insert(replica, at);
    }

    pub(crate) fn follower_time(&self, replica: ReplicaId) -> Option<Instant> {
        self.follower_times.get(&replica).copied()
    }

    /// Gives up the lease for the rest of the term. A leadership transfer requires this, because its `TimeoutNow` may
    /// be delivered arbitrarily late.
    pub(crate) fn revoke_lease(&mut self) {
        self.is_lease_revoked = true;
    }

    pub(crate) fn is_lease_revoked(&self) -> bool {
        self.is_lease_revoked
    }

    pub(crate) fn record_transfer(&mut self, replica: ReplicaId) {
        self.transfer_targets.insert(replica);
    }

    /// Whether a transfer to `replica` was already attempted in this term.
    pub(crate) fn has_tried_transfer(&self, replica: ReplicaId) -> bool {
        self.transfer_targets.contains(&replica)
    }

    /// The index that a replica must reach before it is promoted to voter: the last log index when this leader first
    /// acted on `epoch`.
    pub(crate) fn catch_up_index(&mut self, epoch: Epoch, last: u64) -> u64 {
        match self.catch_up_index {
            Some((known, index)) if known == epoch => index,
            _ => {
                self.catch_up_index = Some((epoch, last));
                last
            }
        }
    }

    pub(crate) fn has_fenced(&self, epoch: Epoch) -> bool {
        self.fenced >= Some(epoch)
    }

    pub(crate) fn record_fence(&mut self, epoch: Epoch) {
        self.fenced = Some(epoch);
    }

    pub(crate) fn clock(&mut self) -> Option<&mut Clock> {
        self.clock.as_mut()
    }

    pub(crate) fn has_clock(&self) -> bool {
        self.clock.is_some()
    }

    pub(crate) fn set_clock(&mut self, clock: Clock) {
        self.clock = Some(clock);
    }
}
