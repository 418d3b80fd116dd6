//! Snapshot transfer. The leader offers a snapshot to a replica that is too far behind, which fetches it chunk by
//! chunk.
//!
//! This is the receiver; `offers` is the sender.

mod offers;

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::group::{Chunk, Position, Staged};
use pliantdb_storage::store::OrderedStore;
use xxhash_rust::xxh3::xxh3_64;

use super::replicas::Unreconciled;
use super::throttle::{InstallPace, chunk_size};
use super::{Checkpoint, Event, Node};
use crate::applier::Task;
use crate::group::{Group, Halt};
use crate::ids::{EntryId, NodeId};
use crate::log;
use crate::meta::META;
use crate::timing::{Instant, Now};
use crate::wire::raft::{Body, RaftMessage};
use crate::wire::{Fetch, FetchedChunk, Message, Peer};
use offers::Offer;

/// A chunk request is retried after this long.
const CHUNK_TIMEOUT: Duration = Duration::from_millis(1_000);
/// A transfer is abandoned after this long without a chunk.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The snapshot transfers in progress.
#[derive(Default)]
pub(super) struct Snapshots {
    fetching: BTreeMap<GroupId, IncomingSnapshot>,
    /// Outgoing snapshots.
    offers: BTreeMap<GroupId, Offer>,
    /// The encoded outgoing snapshots of the meta group.
    meta: BTreeMap<u128, Vec<u8>>,
    taken_count: u64,
}

struct IncomingSnapshot {
    from: NodeId,
    /// The offer, which is passed to Raft once the snapshot is complete.
    message: RaftMessage,
    snapshot: u128,
    /// The bytes received so far; only used for the meta group.
    bytes: Vec<u8>,
    number: u32,
    after: Vec<u8>,
    /// When the last request or keepalive was sent.
    requested_at: Instant,
    last_contact: Instant,
    /// When a new chunk was last staged.
    advanced: Option<Instant>,
    /// Since when the next request has been waiting for the throttle.
    queued: Option<Instant>,
    /// The size of the outstanding request, which is reserved in the throttle.
    requested: usize,
    /// The average time from a request until its chunk is staged. Slow chunks halve it, so that the next ones are smaller.
    round_trip: Duration,
    received: u64,
    /// Set once the installation has begun.
    install_pace: Option<InstallPace>,
}

impl Snapshots {
    pub(super) fn is_fetching(&self, id: GroupId) -> bool {
        self.fetching.contains_key(&id)
    }

    /// The number of database snapshots that are being fetched or installed.
    pub(super) fn transfer_count(&self) -> usize {
        self.fetching.keys().filter(|id| **id != META).count()
    }

    /// Stops fetching a group's snapshot.
    pub(super) fn cancel_fetch(&mut self, id: GroupId) {
        self.fetching.remove(&id);
    }
}

impl<L: OrderedStore> Node<L> {
    pub(super) fn forget_snapshots(&mut self, id: GroupId) {
        self.snapshots.fetching.remove(&id);
        self.withdraw(id);
    }

    /// The bytes received of each database snapshot that is advancing, waiting for the throttle, or being installed.
    ///
    /// A stalled transfer is left out, so that the meta leader rolls its move back.
    pub(super) fn active_transfers(&self) -> Vec<(GroupId, u64)> {
        let is_recent = |at: Instant| self.last_tick.since(at) < FETCH_TIMEOUT;
        let active = self.snapshots.fetching.iter().filter(|(id, fetching)| {
            let is_installing = self.groups.get(id).is_some_and(Group::is_installing);
            let is_advancing = fetching.queued.is_some() || fetching.advanced.is_some_and(is_recent);
            **id != META && (is_installing || is_advancing)
        });
        active.map(|(id, fetching)| (*id, fetching.received)).collect()
    }

    /// Intercepts a snapshot offer, which reaches Raft only after the snapshot is fetched. Returns any other message.
    pub(super) fn take_snapshot_offer(&mut self, now: Now, message: RaftMessage) -> Option<RaftMessage> {
        let Body::Snapshot { snapshot, at, .. } = &message.body else {
            return Some(message);
        };
        let (id, snapshot) = (message.group, *snapshot);
        let group = self.groups.get(&id)?;
        // An offer with nothing new goes straight to Raft, which responds with this replica's position.
        if group.is_installing() {
            return None;
        }
        if at.index <= group.committed() {
            return Some(message);
        }
        if let Some(fetching) = self.snapshots.fetching.get_mut(&id)
            && fetching.snapshot == snapshot
        {
            fetching.message = message;
            return None;
        }
        if !self.may_fetch(now, id) || self.is_donor_behind(id) {
            return None;
        }
        let staged = self
            .recovered
            .staged
            .remove(&id)
            .filter(|staged| staged.snapshot == snapshot);
        let (number, after) = match staged {
            Some(staged) => (staged.chunks, staged.next.unwrap_or_default()),
            None => (0, Vec::new()),
        };
        let fetching = IncomingSnapshot {
            from: message.from.node(),
            message,
            snapshot,
            bytes: Vec::new(),
            number,
            after,
            requested_at: now.monotonic,
            last_contact: now.monotonic,
            advanced: None,
            queued: None,
            requested: 0,
            round_trip: Duration::ZERO,
            received: 0,
            install_pace: None,
        };
        self.snapshots.fetching.insert(id, fetching);
        self.request_chunk(now, id);
        None
    }

    /// Requests the next chunk, as soon as the throttle allows it.
    fn request_chunk(&mut self, now: Now, id: GroupId) {
        if id == META || self.fetch_rate().is_none() {
            return self.send_fetch(now, id, None);
        }
        if let Some(fetching) = self.snapshots.fetching.get_mut(&id) {
            fetching.queued.get_or_insert(now.monotonic);
        }
        self.send_queued_fetches(now);
    }

    /// Sends as many of the waiting requests as the throttle allows, oldest first.
    fn send_queued_fetches(&mut self, now: Now) {
        let queued = self
            .snapshots
            .fetching
            .iter()
            .filter_map(|(id, fetching)| Some((fetching.queued?, *id)));
        let mut queued: Vec<(Instant, GroupId)> = queued.collect();
        let Some(rate) = self.fetch_rate().filter(|_| !queued.is_empty()) else {
            return;
        };
        queued.sort_unstable();
        for (_, id) in queued {
            let may_fetch = self.may_fetch(now, id);
            let Some(fetching) = self.snapshots.fetching.get_mut(&id).filter(|_| may_fetch) else {
                continue;
            };
            let bytes = chunk_size(rate, fetching.round_trip, self.settings.limits.chunk_bytes);
            if !self.throttle.reserve(now.monotonic, rate, bytes) {
                break;
            }
            (fetching.queued, fetching.requested, fetching.last_contact) = (None, bytes, now.monotonic);
            self.send_fetch(now, id, Some(bytes));
        }
    }

    /// Requests a chunk of the given size, or of the sender's choice. A size of zero is a keepalive.
    fn send_fetch(&mut self, now: Now, id: GroupId, bytes: Option<usize>) {
        let Some(fetching) = self.snapshots.fetching.get_mut(&id) else {
            return;
        };
        fetching.requested_at = now.monotonic;
        let fetch = Fetch {
            group: id,
            to: fetching.message.to,
            snapshot: fetching.snapshot,
            number: fetching.number,
            after: fetching.after.clone(),
        };
        let message = match bytes.map(|bytes| u32::try_from(bytes).unwrap_or(u32::MAX)) {
            Some(bytes) => Message::FetchUpTo { fetch, bytes },
            None => Message::Fetch(fetch),
        };
        let to = Peer::Node(fetching.from);
        self.send_to(to, message);
    }

    /// Repeats a request that got no response, or sends a keepalive if none is outstanding.
    fn retry_fetch(&mut self, now: Now, id: GroupId) {
        let is_installing = self.groups.get(&id).is_some_and(Group::is_installing);
        let is_throttled = id != META && self.fetch_rate().is_some();
        let Some(fetching) = self.snapshots.fetching.get_mut(&id) else {
            return;
        };
        if is_throttled && (is_installing || fetching.queued.is_some()) {
            return self.send_fetch(now, id, Some(0));
        }
        fetching.round_trip /= 2;
        let bytes = is_throttled
            .then_some(fetching.requested)
            .filter(|bytes| *bytes > 0);
        self.send_fetch(now, id, bytes);
    }

    pub(super) fn handle_chunk(&mut self, now: Now, from: NodeId, fetched: FetchedChunk) {
        let FetchedChunk {
            group: id,
            snapshot,
            number,
            chunk,
        } = fetched;
        let Some(fetching) = self.snapshots.fetching.get_mut(&id) else {
            return;
        };
        if fetching.from != from || fetching.snapshot != snapshot || fetching.number != number {
            return;
        }
        // The transfer is complete. Further requests are only keepalives.
        if self.groups.get(&id).is_some_and(Group::is_installing) {
            return;
        }
        let Some(chunk) = chunk else {
            // The sender no longer has the snapshot, and will offer another.
            self.abandon_fetch(id);
            return;
        };
        fetching.last_contact = now.monotonic;
        if id != META {
            let requested = std::mem::take(&mut fetching.requested);
            // Otherwise it is a duplicate, or the request was not throttled.
            if requested > 0 {
                fetching.received += chunk.bytes.len() as u64;
                self.throttle.settle(requested, chunk.bytes.len());
            }
            let chunk = Chunk {
                bytes: chunk.bytes,
                next: chunk.next,
            };
            return self.run(Task::Stage {
                group: id,
                snapshot,
                number,
                chunk,
            });
        }
        fetching.bytes.extend(chunk.bytes);
        match chunk.next {
            Some(next) => {
                (fetching.number, fetching.after) = (number + 1, next);
                self.request_chunk(now, id);
            }
            None if has_valid_checksum(&fetching.bytes) => self.complete_fetch(now, id),
            // Corrupted in transit. The leader will offer another snapshot.
            None => self.abandon_fetch(id),
        }
    }

    pub(super) fn handle_chunk_staged(&mut self, now: Now, id: GroupId, staged: Option<Staged>) {
        // A duplicate chunk.
        if self.groups.get(&id).is_some_and(Group::is_installing) {
            return;
        }
        let Some(fetching) = self.snapshots.fetching.get_mut(&id) else {
            return;
        };
        match staged.filter(|staged| staged.snapshot == fetching.snapshot) {
            Some(staged) if staged.is_complete => {
                fetching.queued = None;
                self.complete_fetch(now, id);
                self.send_queued_fetches(now);
            }
            // Either a duplicate, and the next chunk is already requested, or a corrupt chunk, which the retry timer
            // requests again.
            Some(staged) if staged.chunks == fetching.number => {}
            Some(staged) => {
                fetching.advanced = Some(now.monotonic);
                fetching.round_trip = match now.monotonic.since(fetching.requested_at) {
                    slow if slow > CHUNK_TIMEOUT / 2 => fetching.round_trip / 2,
                    latest => (3 * fetching.round_trip + latest) / 4,
                };
                (fetching.number, fetching.after) = (staged.chunks, staged.next.unwrap_or_default());
                self.request_chunk(now, id);
            }
            // Staging failed. The next retry starts from the first chunk.
            None => (fetching.number, fetching.after) = (0, Vec::new()),
        }
    }

    /// Passes the offer of a completely fetched snapshot to Raft, which decides whether to install it.
    fn complete_fetch(&mut self, now: Now, id: GroupId) {
        let Some(fetching) = self.snapshots.fetching.get_mut(&id) else {
            return;
        };
        let message = fetching.message.clone();
        let timing = &self.settings.timing;
        if let Some(group) = self.groups.get_mut(&id) {
            // The delayed offer must not count towards a lease.
            group.receive(now, timing, message, false);
            self.dirty.insert(id);
            if group.begin_install().is_some() {
                return self.install(id);
            }
        }
        self.abandon_fetch(id);
    }

    fn abandon_fetch(&mut self, id: GroupId) {
        self.snapshots.fetching.remove(&id);
        if id != META {
            self.run(Task::Discard { group: id });
        }
    }

    /// Installs the fetched snapshot that Raft has accepted.
    pub(super) fn install(&mut self, id: GroupId) {
        if id != META {
            self.handovers.discard_held(id);
            return self.run(Task::Install { group: id });
        }
        let bytes = self.snapshots.fetching.remove(&id).map(|fetching| fetching.bytes);
        // The decoder ignores the trailing checksum.
        let checkpoint = postcard::from_bytes::<Checkpoint>(&bytes.unwrap_or_default());
        let Some(group) = self.groups.get_mut(&META) else {
            return;
        };
        let mut checkpoint = match checkpoint {
            Ok(checkpoint) => checkpoint,
            Err(error) => {
                let reason = format!("cannot decode the meta group's snapshot: {error}");
                return group.stop(Halt::State(reason));
            }
        };
        checkpoint.config.incarnation = checkpoint.config.incarnation.max(group.incarnation());
        group.installed(checkpoint.config.clone());
        self.io.must_sync = true;
        let put = log::put_checkpoint(&mut self.io.batch, checkpoint.record_version(), &checkpoint);
        if let Err(error) = put {
            return self.log_failed(&error);
        }
        self.record_installed(META, checkpoint.at.index);
        // The snapshot may or may not contain the pending writes.
        self.refuse_all(META, &super::Refusal::OutcomeUnknown);
        self.meta = Some(checkpoint);
        self.unreconciled = Unreconciled::All;
        self.dirty.insert(META);
    }

    /// Runs the next installation step, unless the replica was destroyed meanwhile.
    pub(super) fn continue_install(&mut self, group: GroupId, is_written: bool) {
        if !self.groups.get(&group).is_some_and(Group::is_installing) {
            return;
        }
        if is_written {
            return self.run(Task::CompleteInstall { group });
        }
        let (now, rate) = (self.last_tick, self.install_rate(group));
        // An installation that resumes after a restart has no transfer, and runs at full speed.
        let is_admitted = self.snapshots.fetching.get_mut(&group).is_none_or(|fetching| {
            let chunk_bytes = (fetching.received / u64::from(fetching.number + 1)) as usize;
            let pace = fetching
                .install_pace
                .get_or_insert_with(|| InstallPace::new(chunk_bytes));
            pace.admit(now, rate)
        });
        if is_admitted {
            self.run(Task::InstallChunk { group });
        }
    }

    pub(super) fn handle_installed(&mut self, id: GroupId, position: &Position) {
        self.snapshots.fetching.remove(&id);
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        let at = EntryId {
            index: position.index,
            term: position.term,
        };
        match Self::position_config(position) {
            Ok(config) => group.installed(config),
            Err(halt) => group.stop(halt),
        }
        self.record_installed(id, position.index);
        // The snapshot may or may not contain the pending writes.
        self.refuse_all(id, &super::Refusal::OutcomeUnknown);
        self.event(Event::Installed {
            group: id,
            at,
            timestamp: position.timestamp,
        });
        self.dirty.insert(id);
    }

    /// Retries chunk requests, and expires stalled transfers and unused offers.
    pub(super) fn tick_snapshots(&mut self, now: Now) {
        let is_late = |at: Instant, timeout| now.monotonic.since(at) > timeout;
        self.throttle.tick(
            now.monotonic,
            self.meta.as_ref().map(|checkpoint| checkpoint.meta.as_ref()),
        );
        let ids: Vec<GroupId> = self.snapshots.fetching.keys().copied().collect();
        for id in ids {
            let fetching = self.snapshots.fetching.get(&id);
            let has_timed_out = fetching.is_some_and(|fetching| {
                fetching.queued.is_none() && is_late(fetching.last_contact, FETCH_TIMEOUT)
            });
            let pace = fetching.and_then(|fetching| fetching.install_pace.as_ref());
            if pace.is_some_and(|pace| pace.is_waiting) {
                self.continue_install(id, false);
            }
            let is_installing = self.groups.get(&id).is_some_and(Group::is_installing);
            if !is_installing && (has_timed_out || !self.may_fetch(now, id)) {
                self.abandon_fetch(id);
            }
        }
        self.send_queued_fetches(now);
        let overdue = self.snapshots.fetching.iter();
        let overdue = overdue.filter(|(_, fetching)| is_late(fetching.requested_at, CHUNK_TIMEOUT));
        let overdue: Vec<GroupId> = overdue.map(|(id, _)| *id).collect();
        for id in overdue {
            self.retry_fetch(now, id);
        }
        self.tick_offers(now);
    }
}

fn append_checksum(mut bytes: Vec<u8>) -> Vec<u8> {
    let checksum = xxh3_64(&bytes);
    bytes.extend(checksum.to_be_bytes());
    bytes
}

fn has_valid_checksum(bytes: &[u8]) -> bool {
    let parts = bytes.split_last_chunk::<8>();
    parts.is_some_and(|(payload, checksum)| xxh3_64(payload).to_be_bytes() == *checksum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_meta_snapshot_is_detected() {
        let intact = append_checksum(vec![7; 100]);
        assert!(has_valid_checksum(&intact));
        for at in 0..intact.len() {
            let mut corrupt = intact.clone();
            corrupt[at] ^= 0x10;
            assert!(
                !has_valid_checksum(&corrupt) && !has_valid_checksum(&intact[..at]),
                "{at}"
            );
        }
    }
}
