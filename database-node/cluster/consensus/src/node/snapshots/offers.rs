//! The sender's side of a snapshot transfer: it takes snapshots, serves their chunks and withdraws them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::group::{Chunk, Position};
use pliantdb_storage::internal::store::OrderedStore;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::{CHUNK_TIMEOUT, FETCH_TIMEOUT, append_checksum};
use crate::applier::{ChunkRequest, Task};
use crate::ids::{EntryId, NodeId, ReplicaId};
use crate::meta::META;
use crate::node::{FreeSpaceLevel, Node};

use crate::timing::{Instant, Now};
use crate::wire::repair::{Needed, RepairMessage};
use crate::wire::{ChunkData, Fetch, FetchedChunk, Message, Peer};

/// An offer is withdrawn after this long without a request.
const OFFER_TTL: Duration = Duration::from_secs(60);

/// The throttle holds back a requested chunk for at most this long, or the receiver would abandon the transfer.
const MAX_PAUSE: Duration = Duration::from_secs(3);
/// A chunk is at most this many times [`crate::node::Limits::chunk_bytes`].
const MAX_CHUNK_FACTOR: usize = 16;
/// A suspended move may always keep this much of the log. Beyond that and the shard's size, a new copy is cheaper than the replay.
const MIN_SUSPENDED_LOG: u64 = 256 << 20;

pub(super) struct Offer {
    snapshot: u128,
    is_taken: bool,
    /// Whether every receiver has installed the snapshot. The offer then only keeps the log for them.
    is_released: bool,
    /// The last index in the snapshot.
    index: u64,
    since: Instant,
    /// The node's free space when the snapshot was taken.
    free_bytes: u64,
    /// When each replica last requested a chunk.
    last_request: BTreeMap<ReplicaId, Instant>,
    /// The receivers that are being rebuilt. Their logs do not show when they have installed the snapshot.
    rebuilding: BTreeSet<ReplicaId>,
}

impl<L: OrderedStore> Node<L> {
    /// Takes a snapshot if Raft has requested one and none is available.
    pub(in crate::node) fn maybe_take_snapshot(&mut self, id: GroupId) {
        let Some(group) = self.groups.get(&id) else {
            return;
        };
        if !group.log().take_snapshot_request() || group.is_installing() || group.is_unreadable() {
            return;
        }
        if self
            .snapshots
            .offers
            .get(&id)
            .is_some_and(|offer| !offer.is_taken)
        {
            return;
        }
        self.take_snapshot(id);
    }

    /// Offers a snapshot to a replica that is being rebuilt, at once or when it has been taken.
    pub(in crate::node) fn offer_for_rebuild(&mut self, now: Now, needed: Needed, to: ReplicaId) {
        let id = needed.group;
        let is_usable =
            |offer: &Offer| !offer.is_taken || (!offer.is_released && offer.index >= needed.applied);
        if !self.snapshots.offers.get(&id).is_some_and(is_usable) {
            self.withdraw(id);
            self.take_snapshot(id);
        }
        if let Some(offer) = self.snapshots.offers.get_mut(&id) {
            offer.rebuilding.insert(to);
            offer.last_request.insert(to, now.monotonic);
        }
        self.send_rebuild_offers(id);
    }

    fn send_rebuild_offers(&mut self, id: GroupId) {
        let offer = self.snapshots.offers.get(&id).filter(|offer| offer.is_taken);
        let Some((offer, incarnation)) = offer.zip(self.incarnation(id)) else {
            return;
        };
        let (snapshot, index) = (offer.snapshot, offer.index);
        for to in offer.rebuilding.clone() {
            let offer = RepairMessage::SnapshotOffer {
                group: id,
                to,
                incarnation,
                snapshot,
                index,
            };
            self.send_repair_message(to.node(), offer);
        }
    }

    fn take_snapshot(&mut self, id: GroupId) {
        self.snapshots.streams.retain(|(group, _), _| *group != id);
        self.snapshots.taken_count += 1;
        let seed = self.settings.seed ^ self.snapshots.taken_count;
        let snapshot = xxh3_128_with_seed(&id.get().to_be_bytes(), seed);
        self.snapshots.offers.insert(
            id,
            Offer {
                snapshot,
                is_taken: false,
                is_released: false,
                index: 0,
                since: self.ticker.last_tick(),
                free_bytes: self.usage.measured().free_bytes.unwrap_or(0),
                last_request: BTreeMap::new(),
                rebuilding: BTreeSet::new(),
            },
        );
        match id {
            META => self.take_meta_snapshot(snapshot),
            _ => self.run(Task::TakeSnapshot { group: id, snapshot }),
        }
    }

    fn take_meta_snapshot(&mut self, snapshot: u128) {
        let Some(checkpoint) = &self.meta else {
            return;
        };
        let Ok(bytes) = postcard::to_stdvec(checkpoint) else {
            return;
        };
        let bytes = append_checksum(bytes);
        let (at, members) = (checkpoint.at, checkpoint.config.members.clone());
        self.snapshots.meta.clear();
        self.snapshots.meta.insert(snapshot, bytes);
        if let Some(offer) = self.snapshots.offers.get_mut(&META) {
            (offer.is_taken, offer.index) = (true, at.index);
        }
        if let Some(group) = self.groups.get_mut(&META) {
            group.offer_snapshot(snapshot, at, &members);
        }
    }

    pub(in crate::node) fn handle_snapshot_taken(
        &mut self,
        now: Now,
        id: GroupId,
        snapshot: u128,
        position: &Position,
    ) {
        let Some(offer) = self
            .snapshots
            .offers
            .get_mut(&id)
            .filter(|offer| offer.snapshot == snapshot)
        else {
            return;
        };
        (offer.is_taken, offer.index, offer.since) = (true, position.index, now.monotonic);
        let at = EntryId {
            index: position.index,
            term: position.term,
        };
        if let (Ok(config), Some(group)) = (Self::position_config(position), self.groups.get_mut(&id)) {
            group.offer_snapshot(snapshot, at, &config.members);
        }
        self.send_rebuild_offers(id);
    }

    /// Withdraws a group's offer and releases its snapshot.
    pub(in crate::node) fn withdraw(&mut self, id: GroupId) {
        if let Some(group) = self.groups.get_mut(&id) {
            group.withdraw_snapshot();
        }
        self.snapshots.streams.retain(|(group, _), _| *group != id);
        match self.snapshots.offers.remove(&id) {
            Some(_) if id == META => self.snapshots.meta.clear(),
            Some(Offer { snapshot, .. }) => self.run(Task::DropSnapshot { group: id, snapshot }),
            None => {}
        }
    }

    /// The log index after which a replica that is fetching a snapshot, or the target of a move, still needs all entries.
    pub(in crate::node) fn needed_by_transfers(&self, id: GroupId) -> Option<u64> {
        let meta = self.meta()?;
        let target = meta
            .copy_target(id)
            .and_then(|node| meta.group(id)?.replicas.get(&node).copied());
        let matched = target.and_then(|target| self.groups.get(&id)?.matched(target));
        // A target that is restarting does not fetch, but will resume.
        let awaits_snapshot = target.is_some() && matched.is_none();
        let offer = self.snapshots.offers.get(&id);
        let group = self
            .groups
            .get(&id)
            .filter(|group| group.leadership().is_some())?;
        let needed = offer
            .filter(|offer| offer.is_taken)
            .into_iter()
            .flat_map(|offer| {
                let receivers = offer
                    .last_request
                    .keys()
                    .map(|replica| group.matched(*replica).unwrap_or(0).max(offer.index));
                receivers.chain(awaits_snapshot.then_some(offer.index))
            });
        needed.chain(matched).min()
    }

    /// Only a pipelined request has a number of `chunks`.
    pub(in crate::node) fn handle_fetch(
        &mut self,
        now: Now,
        from: NodeId,
        fetch: Fetch,
        limit: usize,
        chunks: Option<u32>,
    ) {
        let Fetch {
            group,
            to,
            snapshot,
            number,
            after,
        } = fetch;
        let offer = self.snapshots.offers.get_mut(&group);
        let Some(offer) = offer.filter(|offer| offer.snapshot == snapshot && !offer.is_released) else {
            return self.send_chunk(group, snapshot, number, None, from);
        };
        offer.last_request.insert(to, now.monotonic);
        offer.since = now.monotonic;
        if limit == 0 {
            return;
        }
        let limit = limit.min(MAX_CHUNK_FACTOR * self.settings.limits.chunk_bytes);
        if group != META {
            let stream = self.snapshots.streams.entry((group, from)).or_default();
            (
                stream.snapshot,
                stream.chunk_bytes,
                stream.is_compressed,
                stream.requested_at,
            ) = (snapshot, limit, chunks.is_some(), now.monotonic);
            return stream.request(number, after, chunks.unwrap_or(1));
        }
        // The meta group's cursor is a byte offset.
        let start = <[u8; 8]>::try_from(after.as_slice()).map_or(0, u64::from_be_bytes);
        let start = usize::try_from(start).unwrap_or(usize::MAX);
        let chunk = self.snapshots.meta.get(&snapshot).and_then(|bytes| {
            let end = bytes.len().min(start.saturating_add(limit));
            let next = (end < bytes.len()).then(|| (end as u64).to_be_bytes().to_vec());
            let bytes = bytes.get(start..end)?.to_vec();
            Some(ChunkData { bytes, next })
        });
        self.send_chunk(group, snapshot, number, chunk, from);
    }

    /// Reads the requested chunks that the throttle allows, first for the receivers that have waited longest.
    pub(in crate::node) fn read_chunks(&mut self, now: Now) {
        let ready = self
            .snapshots
            .streams
            .iter()
            .filter(|(_, stream)| stream.is_ready());
        let mut ready: Vec<_> = ready.map(|(key, stream)| (stream.served_at, *key)).collect();
        if ready.is_empty() {
            return;
        }
        ready.sort_unstable();
        let rate = self.send_rate();
        for (_, (group, to)) in ready {
            let Some(stream) = self.snapshots.streams.get_mut(&(group, to)) else {
                continue;
            };
            let reserved = if self
                .throttle
                .outgoing
                .reserve(now.monotonic, rate, stream.chunk_bytes)
            {
                stream.chunk_bytes
            } else if now.monotonic.since(stream.served_at) > MAX_PAUSE {
                0
            } else {
                break;
            };
            (stream.reading, stream.served_at) = (Some(reserved), now.monotonic);
            let task = Task::ReadChunk(ChunkRequest {
                group,
                snapshot: stream.snapshot,
                number: stream.number,
                after: stream.after.clone().unwrap_or_default(),
                limit: stream.chunk_bytes,
                is_compressed: stream.is_compressed,
                to,
            });
            self.run(task);
        }
    }

    pub(in crate::node) fn handle_chunk_read(
        &mut self,
        group: GroupId,
        snapshot: u128,
        number: u32,
        chunk: Option<Chunk>,
        to: NodeId,
    ) {
        let stream = self
            .snapshots
            .streams
            .get_mut(&(group, to))
            .filter(|stream| stream.snapshot == snapshot);
        if let Some((stream, chunk)) = stream.zip(chunk.as_ref()) {
            self.throttle
                .outgoing
                .settle(stream.reading.take().unwrap_or(0), chunk.size());
            stream.advance(number, chunk);
        }
        let offer = self.snapshots.offers.get(&group);
        if chunk.is_none() && offer.is_some_and(|offer| offer.snapshot == snapshot) {
            // The snapshot no longer exists or is damaged, so a new one must be taken.
            self.withdraw(group);
        }
        let chunk = chunk.map(|chunk| ChunkData {
            bytes: chunk.bytes,
            next: chunk.next,
        });
        self.send_chunk(group, snapshot, number, chunk, to);
    }

    fn send_chunk(
        &mut self,
        group: GroupId,
        snapshot: u128,
        number: u32,
        chunk: Option<ChunkData>,
        to: NodeId,
    ) {
        let message = FetchedChunk {
            group,
            snapshot,
            number,
            chunk,
        };
        self.send_to(Peer::Node(to), Message::Chunk(message));
    }

    /// Whether a group's suspended move costs more than it saves. Its snapshot also keeps the node's overwritten data on disk.
    fn is_suspension_too_costly(&self, id: GroupId) -> bool {
        let Some(offer) = self.snapshots.offers.get(&id).filter(|offer| offer.is_taken) else {
            return false;
        };
        let usage = self.usage.measured();
        let size = usage.sizes.get(&id).map_or(0, |size| size.bytes);
        self.meta()
            .is_some_and(|meta| meta.rebalancing().suspended.contains_key(&id))
            && (self.apply.bytes_after(id, offer.index) > size.max(MIN_SUSPENDED_LOG)
                || self.usage.free_space_level() != FreeSpaceLevel::Sufficient
                || usage.free_bytes.is_some_and(|free| free < offer.free_bytes / 2))
    }

    pub(super) fn tick_offers(&mut self, now: Now) {
        self.snapshots
            .streams
            .retain(|_, stream| now.monotonic.since(stream.requested_at) < 2 * CHUNK_TIMEOUT);
        let ids: Vec<GroupId> = self.snapshots.offers.keys().copied().collect();
        for id in ids {
            let (Some(offer), Some(group)) = (self.snapshots.offers.get_mut(&id), self.groups.get_mut(&id))
            else {
                continue;
            };
            // A replica that does not fetch the snapshot may have missed the offer, so Raft must send it again.
            for replica in group.waiting_for_snapshot() {
                let requested_at = *offer.last_request.entry(replica).or_insert(now.monotonic);
                if now.monotonic.since(requested_at) > 3 * CHUNK_TIMEOUT {
                    offer.last_request.remove(&replica);
                    group.snapshot_failed(replica);
                    self.dirty.mark(id);
                }
            }
            let last = offer.last_request.values().copied().max().unwrap_or(offer.since);
            let (has_expired, snapshot, index) = (
                now.monotonic.since(last.max(offer.since)) > OFFER_TTL,
                offer.snapshot,
                offer.index,
            );
            let is_installed = |(replica, at): (&ReplicaId, &Instant)| {
                if offer.rebuilding.contains(replica) {
                    now.monotonic.since(*at) > FETCH_TIMEOUT
                } else {
                    group.matched(*replica) >= Some(index)
                }
            };
            if id != META
                && offer.is_taken
                && !offer.is_released
                && !offer.last_request.is_empty()
                && offer.last_request.iter().all(is_installed)
            {
                offer.is_released = true;
                group.withdraw_snapshot();
                self.run(Task::DropSnapshot { group: id, snapshot });
            }
            if has_expired || self.is_suspension_too_costly(id) {
                self.withdraw(id);
            }
        }
    }
}
