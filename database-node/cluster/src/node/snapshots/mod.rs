//! How a replica that is far behind gets the state: it is told of a snapshot, and fetches it chunk by chunk.
//!
//! This is the receiver; `offers` is the sender.

mod offers;

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::group::{Chunk, Position, Staged};
use pliantdb_storage::store::OrderedStore;
use xxhash_rust::xxh3::xxh3_64;

use super::replicas::Unmatched;
use super::throttle::{InstallPace, chunk_size};
use super::{Checkpoint, Event, Node};
use crate::applier::Task;
use crate::group::{Group, Halt};
use crate::ids::{LogPoint, NodeId};
use crate::log;
use crate::meta::META;
use crate::timing::{Instant, Now};
use crate::wire::raft::{Body, RaftMessage};
use crate::wire::{Fetch, FetchedChunk, Message, Peer};
use offers::Offer;

/// A chunk that does not come is asked for again after this.
const CHUNK_PATIENCE: Duration = Duration::from_millis(1_000);
/// A snapshot of which nothing comes for so long is given up.
const FETCH_PATIENCE: Duration = Duration::from_secs(10);

/// The snapshots on their way.
#[derive(Default)]
pub(super) struct Snapshots {
    /// Those that are fetched.
    fetching: BTreeMap<GroupId, Fetching>,
    /// Those that are offered.
    offers: BTreeMap<GroupId, Offer>,
    /// Those of the meta group, as bytes.
    meta: BTreeMap<u128, Vec<u8>>,
    made: u64,
}

struct Fetching {
    from: NodeId,
    /// What consensus gets when all is there.
    message: RaftMessage,
    snapshot: u128,
    /// Of the meta group: what has come.
    bytes: Vec<u8>,
    number: u32,
    after: Vec<u8>,
    /// When the last request or keepalive was sent.
    asked: Instant,
    heard: Instant,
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

    /// Asks for nothing more of the snapshot that is fetched, if one is.
    pub(super) fn forget_fetching(&mut self, id: GroupId) {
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
        let is_recent = |at: Instant| self.last_tick.since(at) < FETCH_PATIENCE;
        let active = self.snapshots.fetching.iter().filter(|(id, fetching)| {
            let is_installing = self.groups.get(id).is_some_and(Group::is_installing);
            let is_advancing = fetching.queued.is_some() || fetching.advanced.is_some_and(is_recent);
            **id != META && (is_installing || is_advancing)
        });
        active.map(|(id, fetching)| (*id, fetching.received)).collect()
    }

    /// A leader's offer of a snapshot is kept back until it is fetched; any other message is given back.
    pub(super) fn take_snapshot_offer(&mut self, now: Now, message: RaftMessage) -> Option<RaftMessage> {
        let Body::Snapshot { snapshot, at, .. } = &message.body else {
            return Some(message);
        };
        let (id, snapshot) = (message.group, *snapshot);
        let group = self.groups.get(&id)?;
        // One that brings nothing new only tells where this replica stands.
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
        if !self.may_fetch(now, id) {
            return None;
        }
        let staged = self
            .found
            .staged
            .remove(&id)
            .filter(|staged| staged.snapshot == snapshot);
        let (number, after) = match staged {
            Some(staged) => (staged.chunks, staged.next.unwrap_or_default()),
            None => (0, Vec::new()),
        };
        let fetching = Fetching {
            from: message.from.node(),
            message,
            snapshot,
            bytes: Vec::new(),
            number,
            after,
            asked: now.steady,
            heard: now.steady,
            advanced: None,
            queued: None,
            requested: 0,
            round_trip: Duration::ZERO,
            received: 0,
            install_pace: None,
        };
        self.snapshots.fetching.insert(id, fetching);
        self.ask_for_chunk(now, id);
        None
    }

    /// Requests the next chunk, as soon as the throttle allows it.
    fn ask_for_chunk(&mut self, now: Now, id: GroupId) {
        if id == META || self.fetch_rate().is_none() {
            return self.send_fetch(now, id, None);
        }
        if let Some(fetching) = self.snapshots.fetching.get_mut(&id) {
            fetching.queued.get_or_insert(now.steady);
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
            if !self.throttle.reserve(now.steady, rate, bytes) {
                break;
            }
            (fetching.queued, fetching.requested, fetching.heard) = (None, bytes, now.steady);
            self.send_fetch(now, id, Some(bytes));
        }
    }

    /// Requests a chunk of the given size, or of the sender's choice. A size of zero is a keepalive.
    fn send_fetch(&mut self, now: Now, id: GroupId, bytes: Option<usize>) {
        let Some(fetching) = self.snapshots.fetching.get_mut(&id) else {
            return;
        };
        fetching.asked = now.steady;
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
        self.tell(to, message);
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

    pub(super) fn chunk_came(&mut self, now: Now, from: NodeId, fetched: FetchedChunk) {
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
        // Everything is here. That it goes on asking tells the sender only that it is there.
        if self.groups.get(&id).is_some_and(Group::is_installing) {
            return;
        }
        let Some(chunk) = chunk else {
            // The sender does not have it any more, and will offer another.
            self.give_up(id);
            return;
        };
        fetching.heard = now.steady;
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
                self.ask_for_chunk(now, id);
            }
            None if is_sealed(&fetching.bytes) => self.fetched(now, id),
            // Damaged on its way: another is offered.
            None => self.give_up(id),
        }
    }

    pub(super) fn chunk_staged(&mut self, now: Now, id: GroupId, staged: Option<Staged>) {
        // A chunk that has come twice.
        if self.groups.get(&id).is_some_and(Group::is_installing) {
            return;
        }
        let Some(fetching) = self.snapshots.fetching.get_mut(&id) else {
            return;
        };
        match staged.filter(|staged| staged.snapshot == fetching.snapshot) {
            Some(staged) if staged.is_complete => {
                fetching.queued = None;
                self.fetched(now, id);
                self.send_queued_fetches(now);
            }
            // One that has come twice, and the next is asked for already; or one that was damaged, and is asked for again.
            Some(staged) if staged.chunks == fetching.number => {}
            Some(staged) => {
                fetching.advanced = Some(now.steady);
                fetching.round_trip = match now.steady.since(fetching.asked) {
                    slow if slow > CHUNK_PATIENCE / 2 => fetching.round_trip / 2,
                    latest => (3 * fetching.round_trip + latest) / 4,
                };
                (fetching.number, fetching.after) = (staged.chunks, staged.next.unwrap_or_default());
                self.ask_for_chunk(now, id);
            }
            // It could not be kept. From the beginning, when some time has passed.
            None => (fetching.number, fetching.after) = (0, Vec::new()),
        }
    }

    /// Everything is there: now consensus may decide whether it wants it.
    fn fetched(&mut self, now: Now, id: GroupId) {
        let Some(fetching) = self.snapshots.fetching.get_mut(&id) else {
            return;
        };
        let message = fetching.message.clone();
        let timing = &self.settings.timing;
        if let Some(group) = self.groups.get_mut(&id) {
            // It confirms nobody.
            group.receive(now, timing, message, false);
            self.touched.insert(id);
            if group.begin_install().is_some() {
                return self.install(id);
            }
        }
        self.give_up(id);
    }

    fn give_up(&mut self, id: GroupId) {
        self.snapshots.fetching.remove(&id);
        if id != META {
            self.run(Task::Discard { group: id });
        }
    }

    /// Consensus has accepted the snapshot that is here.
    pub(super) fn install(&mut self, id: GroupId) {
        if id != META {
            return self.run(Task::Install { group: id });
        }
        let bytes = self.snapshots.fetching.remove(&id).map(|fetching| fetching.bytes);
        // The checksum behind it is left over.
        let checkpoint = postcard::from_bytes::<Checkpoint>(&bytes.unwrap_or_default());
        let Some(group) = self.groups.get_mut(&META) else {
            return;
        };
        let mut checkpoint = match checkpoint {
            Ok(checkpoint) => checkpoint,
            Err(error) => {
                let reason = format!("the snapshot of the meta group cannot be read: {error}");
                return group.stop(Halt::State(reason));
            }
        };
        checkpoint.config.incarnation = checkpoint.config.incarnation.max(group.incarnation());
        group.installed(checkpoint.config.clone());
        self.work.must_sync = true;
        let put = log::put_checkpoint(&mut self.work.batch, checkpoint.record_version(), &checkpoint);
        if let Err(error) = put {
            return self.log_failed(&error);
        }
        self.note_installed(META, checkpoint.at.index);
        // What waited may be in it.
        self.refuse_all(META, &super::Refusal::Unknown);
        self.meta = Some(checkpoint);
        self.unmatched = Unmatched::All;
        self.touched.insert(META);
    }

    /// The next step. One that is not wanted any more ended when its replica was destroyed.
    pub(super) fn installing(&mut self, group: GroupId, is_written: bool) {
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

    pub(super) fn installed(&mut self, id: GroupId, position: &Position) {
        self.snapshots.fetching.remove(&id);
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        let at = LogPoint {
            index: position.index,
            term: position.term,
        };
        match Self::position_config(position) {
            Ok(config) => group.installed(config),
            Err(halt) => group.stop(halt),
        }
        self.note_installed(id, position.index);
        // What waited may be in the snapshot.
        self.refuse_all(id, &super::Refusal::Unknown);
        self.event(Event::Installed {
            group: id,
            at,
            timestamp: position.timestamp,
        });
        self.touched.insert(id);
    }

    /// Asks again for what did not come, and forgets what nobody fetches.
    pub(super) fn tick_snapshots(&mut self, now: Now) {
        let is_late = |moment: Instant, patience| now.steady.since(moment) > patience;
        self.throttle.tick(
            now.steady,
            self.meta.as_ref().map(|checkpoint| checkpoint.meta.as_ref()),
        );
        let ids: Vec<GroupId> = self.snapshots.fetching.keys().copied().collect();
        for id in ids {
            let fetching = self.snapshots.fetching.get(&id);
            let has_timed_out = fetching
                .is_some_and(|fetching| fetching.queued.is_none() && is_late(fetching.heard, FETCH_PATIENCE));
            let pace = fetching.and_then(|fetching| fetching.install_pace.as_ref());
            if pace.is_some_and(|pace| pace.is_waiting) {
                self.installing(id, false);
            }
            let is_installing = self.groups.get(&id).is_some_and(Group::is_installing);
            if !is_installing && (has_timed_out || !self.may_fetch(now, id)) {
                self.give_up(id);
            }
        }
        self.send_queued_fetches(now);
        let asked = self.snapshots.fetching.iter();
        let asked = asked.filter(|(_, fetching)| is_late(fetching.asked, CHUNK_PATIENCE));
        let asked: Vec<GroupId> = asked.map(|(id, _)| *id).collect();
        for id in asked {
            self.retry_fetch(now, id);
        }
        self.tick_offers(now);
    }
}

/// Bytes with a checksum behind them.
fn seal(mut bytes: Vec<u8>) -> Vec<u8> {
    let checksum = xxh3_64(&bytes);
    bytes.extend(checksum.to_be_bytes());
    bytes
}

/// Whether bytes are as they were sealed.
fn is_sealed(bytes: &[u8]) -> bool {
    let parts = bytes.split_last_chunk::<8>();
    parts.is_some_and(|(sealed, checksum)| xxh3_64(sealed).to_be_bytes() == *checksum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_of_the_meta_group_that_was_damaged_on_its_way_is_noticed() {
        let whole = seal(vec![7; 100]);
        assert!(is_sealed(&whole));
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 0x10;
            assert!(!is_sealed(&damaged) && !is_sealed(&whole[..at]), "{at}");
        }
    }
}
