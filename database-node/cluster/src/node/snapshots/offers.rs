//! The sender's side of a snapshot transfer: it takes snapshots, serves their chunks and withdraws them.

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::group::{Chunk, Position};
use pliantdb_storage::store::OrderedStore;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::{CHUNK_PATIENCE, seal};
use crate::applier::Task;
use crate::ids::{LogPoint, NodeId, ReplicaId};
use crate::meta::META;
use crate::node::Node;
use crate::node::throttle::MAX_CHUNK_FACTOR;
use crate::timing::{Instant, Now};
use crate::wire::{Fetch, FetchedChunk, Message, Peer, SentChunk};

/// A snapshot is offered to new replicas for so long.
const OFFER_LIFE: Duration = Duration::from_secs(60);

pub(super) struct Offer {
    snapshot: u128,
    is_taken: bool,
    /// Up to which entry it goes.
    index: u64,
    since: Instant,
    /// When each replica asked last.
    fetched: BTreeMap<ReplicaId, Instant>,
}

impl<L: OrderedStore> Node<L> {
    /// Takes a snapshot when consensus has asked for one that is not there.
    pub(in crate::node) fn look_at_snapshot(&mut self, id: GroupId) {
        let Some(group) = self.groups.get(&id) else {
            return;
        };
        if !group.log().take_wanted() || group.is_installing() {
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
        self.snapshots.made += 1;
        let seed = self.settings.seed ^ self.snapshots.made;
        let snapshot = xxh3_128_with_seed(&id.get().to_be_bytes(), seed);
        self.snapshots.offers.insert(
            id,
            Offer {
                snapshot,
                is_taken: false,
                index: 0,
                since: self.last_tick,
                fetched: BTreeMap::new(),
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
        let bytes = seal(bytes);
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

    pub(in crate::node) fn snapshot_taken(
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
        (offer.is_taken, offer.index, offer.since) = (true, position.index, now.steady);
        let at = LogPoint {
            index: position.index,
            term: position.term,
        };
        if let (Ok(config), Some(group)) = (Self::position_config(position), self.groups.get_mut(&id)) {
            group.offer_snapshot(snapshot, at, &config.members);
        }
    }

    /// Offers a group's snapshot no longer, and lets go of it.
    pub(super) fn withdraw(&mut self, id: GroupId) {
        if let Some(group) = self.groups.get_mut(&id) {
            group.withdraw_snapshot();
        }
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
            .rebalancing()
            .moves
            .get(&id)
            .and_then(|running| running.change.copy_target());
        let target = target.and_then(|node| meta.group(id)?.replicas.get(&node).copied());
        let matched = target.and_then(|target| self.groups.get(&id)?.matched(target));
        // A target that is restarting does not fetch, but will resume.
        let awaits_snapshot = target.is_some() && matched.is_none();
        let offer = self.snapshots.offers.get(&id);
        let offer = offer.filter(|offer| offer.is_taken && (awaits_snapshot || !offer.fetched.is_empty()));
        matched.into_iter().chain(offer.map(|offer| offer.index)).min()
    }

    pub(in crate::node) fn fetch_asked(&mut self, now: Now, from: NodeId, fetch: Fetch, limit: usize) {
        let Fetch {
            group,
            to,
            snapshot,
            number,
            after,
        } = fetch;
        if let Some(offer) = self.snapshots.offers.get_mut(&group) {
            offer.fetched.insert(to, now.steady);
        }
        if limit == 0 {
            return;
        }
        let limit = limit.min(MAX_CHUNK_FACTOR * self.settings.limits.chunk_bytes);
        if group != META {
            return self.run(Task::ReadChunk {
                group,
                snapshot,
                number,
                after,
                limit,
                to: from,
            });
        }
        // Of the meta group the cursor is how many bytes have come.
        let start = <[u8; 8]>::try_from(after.as_slice()).map_or(0, u64::from_be_bytes);
        let start = usize::try_from(start).unwrap_or(usize::MAX);
        let chunk = self.snapshots.meta.get(&snapshot).and_then(|bytes| {
            let end = bytes.len().min(start.saturating_add(limit));
            let next = (end < bytes.len()).then(|| (end as u64).to_be_bytes().to_vec());
            let bytes = bytes.get(start..end)?.to_vec();
            Some(SentChunk { bytes, next })
        });
        self.send_chunk(group, snapshot, number, chunk, from);
    }

    pub(in crate::node) fn chunk_read(
        &mut self,
        group: GroupId,
        snapshot: u128,
        number: u32,
        chunk: Option<Chunk>,
        to: NodeId,
    ) {
        let offer = self.snapshots.offers.get(&group);
        if chunk.is_none() && offer.is_some_and(|offer| offer.snapshot == snapshot) {
            // It is not there any more: another is to be taken.
            self.withdraw(group);
        }
        let chunk = chunk.map(|chunk| SentChunk {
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
        chunk: Option<SentChunk>,
        to: NodeId,
    ) {
        let message = FetchedChunk {
            group,
            snapshot,
            number,
            chunk,
        };
        self.tell(Peer::Node(to), Message::Chunk(message));
    }

    pub(super) fn tick_offers(&mut self, now: Now) {
        let ids: Vec<GroupId> = self.snapshots.offers.keys().copied().collect();
        for id in ids {
            let (Some(offer), Some(group)) = (self.snapshots.offers.get_mut(&id), self.groups.get_mut(&id))
            else {
                continue;
            };
            // A replica that does not fetch the snapshot may have missed the offer, so Raft must send it again.
            for replica in group.waiting_for_snapshot() {
                let asked = *offer.fetched.entry(replica).or_insert(now.steady);
                if now.steady.since(asked) > 3 * CHUNK_PATIENCE {
                    offer.fetched.remove(&replica);
                    group.snapshot_failed(replica);
                    self.touched.insert(id);
                }
            }
            let last = offer.fetched.values().copied().max().unwrap_or(offer.since);
            if now.steady.since(last.max(offer.since)) > OFFER_LIFE {
                self.withdraw(id);
            }
        }
    }
}
