//! Snapshot transfer. The leader offers a snapshot to a replica that is too far behind, which fetches it chunk by
//! chunk. A replica that is being rebuilt fetches one in the same way, from any other replica.
//!
//! This is the receiver; `offers` is the sender. Chunks are compressed and pipelined: `window` and
//! `stream` hold the two ends of that pipeline.

mod offers;
mod stream;
mod window;

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::group::{Chunk, Position, Staged};
use pliantdb_storage::internal::store::OrderedStore;
use xxhash_rust::xxh3::xxh3_64;

use super::{Checkpoint, Event, Node};
use crate::applier::Task;
use crate::group::{Group, Halt};
use crate::ids::{EntryId, NodeId, ReplicaId};
use crate::log;
use crate::meta::META;
use crate::timing::{Instant, Now};
use crate::wire::raft::{Body, RaftMessage};
use crate::wire::{Fetch, FetchedChunk, Message, Peer};
use offers::Offer;
use stream::Stream;
use window::{MAX_CHUNKS, Window};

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
    /// The transfers of outgoing database snapshots, by receiver.
    streams: BTreeMap<(GroupId, NodeId), Stream>,
    /// The encoded outgoing snapshots of the meta group.
    meta: BTreeMap<u128, Vec<u8>>,
    taken_count: u64,
}

struct IncomingSnapshot {
    from: NodeId,
    to: ReplicaId,
    /// The leader's offer, which is passed to Raft once the snapshot is complete. A rebuild has none.
    message: Option<RaftMessage>,
    snapshot: u128,
    /// The bytes received so far; only used for the meta group.
    bytes: Vec<u8>,
    window: Window,
    /// When the last request or keepalive was sent.
    requested_at: Instant,
    /// Since when the window's first chunk has been awaited.
    awaited_since: Instant,
    last_contact: Instant,
    /// When the transfer last got further than ever before.
    advanced: Option<Instant>,
    furthest: u32,
    received: u64,
    phase: Phase,
}

impl IncomingSnapshot {
    fn new(now: Instant, (from, to): (NodeId, ReplicaId), snapshot: u128, phase: Phase) -> Self {
        Self {
            from,
            to,
            message: None,
            snapshot,
            bytes: Vec::new(),
            window: Window::default(),
            requested_at: now,
            awaited_since: now,
            last_contact: now,
            advanced: None,
            furthest: 0,
            received: 0,
            phase,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Fetching,
    /// The move's permit has closed. Both ends keep their state for the next one.
    Suspended,
    Installing,
}

impl Snapshots {
    pub(super) fn is_fetching(&self, id: GroupId) -> bool {
        self.fetching.contains_key(&id)
    }

    /// The databases' groups whose snapshots are being fetched or installed.
    pub(super) fn incoming(&self) -> impl Iterator<Item = GroupId> {
        let active = self
            .fetching
            .iter()
            .filter(|(id, fetching)| **id != META && fetching.phase != Phase::Suspended);
        active.map(|(id, _)| *id)
    }

    /// The databases' groups whose snapshots are being sent.
    pub(super) fn outgoing(&self) -> impl Iterator<Item = GroupId> {
        self.streams
            .iter()
            .filter(|(_, stream)| stream.after.is_some())
            .map(|((id, _), _)| *id)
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

    /// The bytes received of each database snapshot that is advancing, waiting for the throttle or a permit, or being installed.
    ///
    /// A stalled transfer is left out, so that the meta leader rolls its move back.
    pub(super) fn active_transfers(&self) -> Vec<(GroupId, u64)> {
        let is_recent = |at: Instant| self.ticker.last_tick().since(at) < FETCH_TIMEOUT;
        let active = self.snapshots.fetching.iter().filter(|(id, fetching)| {
            let is_installing = self.groups.get(id).is_some_and(Group::is_installing);
            let is_advancing = fetching.window.requested() == 0 || fetching.advanced.is_some_and(is_recent);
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
        if group.is_installing() {
            return None;
        }
        // An offer with nothing new goes straight to Raft, which responds with this replica's position.
        if at.index <= group.committed() {
            return Some(message);
        }
        // Its rebuild fetches a snapshot by itself.
        if group.is_stalled() {
            return None;
        }
        if let Some(fetching) = self.snapshots.fetching.get_mut(&id)
            && fetching.snapshot == snapshot
        {
            fetching.message = Some(message);
            return None;
        }
        let is_resumed = self.inventory.has_staged(id, snapshot);
        let phase = self
            .fetch_phase(now, id)
            .filter(|phase| *phase == Phase::Fetching || is_resumed);
        let Some(phase) = phase.filter(|_| !self.is_donor_behind(id)) else {
            // A new leader cannot continue from its predecessor's snapshot.
            if self
                .snapshots
                .fetching
                .get(&id)
                .and_then(|fetching| fetching.message.as_ref())
                .is_some_and(|offer| offer.term < message.term)
            {
                self.abandon_fetch(id);
            }
            return None;
        };
        let staged = self.inventory.take_staged(id).filter(|_| is_resumed);
        let mut fetching =
            IncomingSnapshot::new(now.monotonic, (message.from.node(), message.to), snapshot, phase);
        fetching.message = Some(message);
        self.snapshots.fetching.insert(id, fetching);
        self.handle_chunk_staged(now, id, staged);
        None
    }

    pub(super) fn fetch_for_rebuild(
        &mut self,
        now: Now,
        id: GroupId,
        ends: (NodeId, ReplicaId),
        snapshot: u128,
    ) {
        if self.fetch_phase(now, id) == Some(Phase::Fetching) {
            let fetching = IncomingSnapshot::new(now.monotonic, ends, snapshot, Phase::Fetching);
            self.snapshots.fetching.insert(id, fetching);
        }
    }

    /// `None` if the node must not keep a transfer of this group.
    fn fetch_phase(&mut self, now: Now, id: GroupId) -> Option<Phase> {
        if id != META && self.awaits_file_removal()(id) {
            return None;
        }
        if self.may_fetch(now, id) {
            return Some(Phase::Fetching);
        }
        (self.meta()?.copy_target(id) == self.id()).then_some(Phase::Suspended)
    }

    /// Requests as many chunks as the windows and the throttle allow, first for the transfers that have waited longest.
    pub(super) fn request_chunks(&mut self, now: Now) {
        if self.snapshots.fetching.is_empty() {
            return;
        }
        let standard = self.settings.limits.chunk_bytes;
        let pipelined = (MAX_CHUNKS / self.snapshots.incoming().count().max(1)).max(1);
        let limit = |id| if id == META { 1 } else { pipelined };
        let open = self.snapshots.fetching.iter().filter(|(id, fetching)| {
            fetching.phase == Phase::Fetching && fetching.window.can_grow(limit(**id))
        });
        let mut open: Vec<_> = open.map(|(id, fetching)| (fetching.awaited_since, *id)).collect();
        open.sort_unstable();
        let rate = self.fetch_rate();
        for (_, id) in open {
            let may_fetch = self.may_fetch(now, id);
            let Some(fetching) = self.snapshots.fetching.get_mut(&id).filter(|_| may_fetch) else {
                continue;
            };
            let (rate, before) = (rate.filter(|_| id != META), fetching.window.requested());
            // Small enough for a smooth rate.
            let bytes = rate.map_or(standard, |rate| (rate / 10).clamp(1, standard as u64) as usize);
            while fetching.window.can_grow(limit(id))
                && rate.is_none_or(|rate| self.throttle.incoming.reserve(now.monotonic, rate, bytes))
            {
                fetching.window.request(bytes);
            }
            if fetching.window.requested() > before {
                if before == 0 {
                    (fetching.awaited_since, fetching.last_contact) = (now.monotonic, now.monotonic);
                }
                self.send_fetch(now, id, false);
            }
        }
    }

    /// Requests the chunks of the window, or only keeps the snapshot available.
    fn send_fetch(&mut self, now: Now, id: GroupId, is_keepalive: bool) {
        let Some(fetching) = self.snapshots.fetching.get_mut(&id) else {
            return;
        };
        fetching.requested_at = now.monotonic;
        let window = &fetching.window;
        let fetch = Fetch {
            group: id,
            to: fetching.to,
            snapshot: fetching.snapshot,
            number: window.number,
            after: window.after.clone(),
        };
        let (bytes, chunks) = (window.chunk_bytes() as u32, window.requested() as u32);
        let message = if id == META {
            Message::Fetch(fetch)
        } else if is_keepalive {
            Message::FetchUpTo { fetch, bytes: 0 }
        } else {
            Message::FetchAhead { fetch, bytes, chunks }
        };
        let to = Peer::Node(fetching.from);
        self.send_to(to, message);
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
        if fetching.from != from || fetching.snapshot != snapshot || fetching.phase == Phase::Installing {
            return;
        }
        let Some(chunk) = chunk else {
            // The sender no longer has the snapshot, and will offer another.
            return self.abandon_fetch(id);
        };
        fetching.last_contact = now.monotonic;
        fetching.window.receive(
            number,
            Chunk {
                bytes: chunk.bytes,
                next: chunk.next,
            },
        );
        self.stage_next(now, id);
    }

    fn stage_next(&mut self, now: Now, id: GroupId) {
        let Some(fetching) = self.snapshots.fetching.get_mut(&id) else {
            return;
        };
        let Some(chunk) = fetching.window.begin_staging() else {
            return;
        };
        let (snapshot, number) = (fetching.snapshot, fetching.window.number);
        if id != META {
            self.record_copy();
            return self.run(Task::Stage {
                group: id,
                snapshot,
                number,
                chunk,
            });
        }
        fetching.bytes.extend(chunk.bytes);
        match chunk.next {
            Some(next) => drop(fetching.window.end_staging(number + 1, next)),
            None if has_valid_checksum(&fetching.bytes) => self.complete_fetch(now, id),
            // Corrupted in transit. The leader will offer another snapshot.
            None => self.abandon_fetch(id),
        }
    }

    pub(super) fn handle_chunk_staged(&mut self, now: Now, id: GroupId, staged: Option<(Staged, u64)>) {
        let fetching = self.snapshots.fetching.get_mut(&id);
        let Some(fetching) = fetching.filter(|fetching| fetching.phase != Phase::Installing) else {
            return;
        };
        (fetching.awaited_since, fetching.last_contact) = (now.monotonic, now.monotonic);
        // After a failure, the retry timer requests the first chunk that is missing.
        let Some((staged, bytes)) = staged.filter(|(staged, _)| staged.snapshot == fetching.snapshot) else {
            fetching.window.end_staging(0, Vec::new());
            fetching.received = 0;
            return;
        };
        let (reserved, size) = fetching
            .window
            .end_staging(staged.chunks, staged.next.unwrap_or_default())
            .unwrap_or_default();
        self.throttle.incoming.settle(reserved, size);
        fetching.received = if bytes > 0 {
            bytes
        } else {
            fetching.received + size as u64
        };
        if staged.chunks > fetching.furthest {
            (fetching.furthest, fetching.advanced) = (staged.chunks, Some(now.monotonic));
        }
        if staged.is_complete {
            self.throttle.incoming.settle(fetching.window.shrink(0), 0);
            self.complete_fetch(now, id);
        } else {
            self.stage_next(now, id);
        }
    }

    /// Passes the offer of a completely fetched snapshot to Raft, which decides whether to install it.
    fn complete_fetch(&mut self, now: Now, id: GroupId) {
        let Some(fetching) = self.snapshots.fetching.get_mut(&id) else {
            return;
        };
        fetching.phase = Phase::Installing;
        let Some(message) = fetching.message.clone() else {
            return self.install(id);
        };
        let timing = &self.settings.timing;
        if let Some(group) = self.groups.get_mut(&id).filter(|group| !group.is_stalled()) {
            // The delayed offer must not count towards a lease.
            group.receive(now, timing, message, false);
            self.dirty.mark(id);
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

    /// Installs the fetched snapshot that Raft has accepted, or that a rebuild needs.
    pub(super) fn install(&mut self, id: GroupId) {
        if id != META {
            self.handovers.discard_held(id);
            self.abandon_checks(id);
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
        let put = log::put_checkpoint(self.batch(), checkpoint.record_version(), &checkpoint);
        if let Err(error) = put {
            return self.log_failed(&error);
        }
        self.record_installed(META, checkpoint.at.index);
        // The snapshot may or may not contain the pending writes.
        self.refuse_all(META, &super::Refusal::OutcomeUnknown);
        self.meta = Some(checkpoint);
        self.inventory.mark_all_unreconciled();
        self.dirty.mark(META);
    }

    /// Runs the next installation step, unless the replica was destroyed meanwhile.
    pub(super) fn continue_install(&mut self, group: GroupId, is_written: bool) {
        if !self.groups.get(&group).is_some_and(Group::is_installing) && !self.is_rebuilding(group) {
            return;
        }
        self.run(if is_written {
            Task::CompleteInstall { group }
        } else {
            Task::InstallChunk { group }
        });
    }

    pub(super) fn handle_installed(&mut self, id: GroupId, position: Position) {
        self.snapshots.fetching.remove(&id);
        if self.is_rebuilding(id) {
            self.run(Task::Discard { group: id });
            return self.handle_rebuilt_state(id, position);
        }
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        let at = EntryId {
            index: position.index,
            term: position.term,
        };
        match Self::position_config(&position) {
            Ok(config) => group.installed(config),
            Err(halt) => group.stop(halt),
        }
        self.record_installed(id, position.index);
        self.run(Task::Discard { group: id });
        // The snapshot may or may not contain the pending writes.
        self.refuse_all(id, &super::Refusal::OutcomeUnknown);
        self.event(Event::Installed {
            group: id,
            at,
            timestamp: position.timestamp,
        });
        self.dirty.mark(id);
    }

    /// Retries chunk requests, and expires stalled transfers and unused offers.
    pub(super) fn tick_snapshots(&mut self, now: Now) {
        self.tick_throttle(now.monotonic);
        for id in self.snapshots.fetching.keys().copied().collect::<Vec<_>>() {
            self.tick_fetch(now, id);
        }
        self.tick_offers(now);
    }

    fn tick_fetch(&mut self, now: Now, id: GroupId) {
        let is_late = |at: Instant, timeout| now.monotonic.since(at) > timeout;
        let phase = self.fetch_phase(now, id);
        let Some(fetching) = self.snapshots.fetching.get_mut(&id) else {
            return;
        };
        let is_waiting = fetching.window.requested() > 0 && !fetching.window.is_staging();
        let before = fetching.phase;
        if before != Phase::Installing {
            match phase.filter(|_| !(is_waiting && is_late(fetching.last_contact, FETCH_TIMEOUT))) {
                Some(phase) => fetching.phase = phase,
                None => return self.abandon_fetch(id),
            }
        }
        let is_suspended = fetching.phase == Phase::Suspended;
        if is_waiting && is_late(fetching.awaited_since, CHUNK_TIMEOUT) {
            fetching.awaited_since = now.monotonic;
            self.throttle
                .incoming
                .settle(fetching.window.shrink(usize::from(!is_suspended)), 0);
            self.send_fetch(now, id, is_suspended);
        } else if is_late(fetching.requested_at, CHUNK_TIMEOUT) {
            self.send_fetch(now, id, true);
        }
        // The progress must survive a crash before the next permit.
        if is_suspended && before == Phase::Fetching {
            self.flush();
        }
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
