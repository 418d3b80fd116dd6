//! Reads local replicas from start to end, one at a time, for the nodes that want to discard theirs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::{OrderedStore, Verified};

use crate::applier::Task;
use crate::node::Node;
use crate::node::throttle::Bucket;
use crate::timing::{Instant, Now};

/// One task reads as much as this many snapshot chunks.
const SLICE_CHUNKS: usize = 64;
/// A verification is dropped this long after the last request.
const REQUEST_TTL: Duration = Duration::from_secs(5);
/// A result expires even if the requests continue.
const RESULT_TTL: Duration = Duration::from_secs(24 * 3600);

#[derive(Default)]
pub(super) struct Verifications {
    groups: BTreeMap<GroupId, Verification>,
    is_reading: bool,
    throttle: Bucket,
}

struct Verification {
    requested_at: Instant,
    /// The repairs that had begun when it started.
    repairs: BTreeSet<u128>,
    progress: Progress,
}

enum Progress {
    /// The next slice starts at this key.
    Next(Vec<u8>),
    Reading,
    Passed(Instant),
}

impl Verifications {
    /// Returns whether a replica has passed, and otherwise starts or continues its verification.
    pub(super) fn request(&mut self, id: GroupId, repair: u128, now: Instant) -> bool {
        let verification = self.groups.entry(id).or_insert(Verification {
            requested_at: now,
            repairs: BTreeSet::new(),
            progress: Progress::Next(Vec::new()),
        });
        verification.requested_at = now;
        if verification.repairs.insert(repair) {
            verification.progress = Progress::Next(Vec::new());
        }
        matches!(verification.progress, Progress::Passed(_))
    }

    pub(super) fn forget(&mut self, id: GroupId) {
        self.groups.remove(&id);
    }
}

impl<L: OrderedStore> Node<L> {
    pub(in crate::node) fn is_verifying(&self) -> bool {
        let mut verifications = self.repairs.verifications.groups.values();
        verifications.any(|verification| !matches!(verification.progress, Progress::Passed(_)))
    }

    pub(super) fn slice_bytes(&self) -> usize {
        SLICE_CHUNKS * self.settings.limits.chunk_bytes
    }

    pub(super) fn verify_next(&mut self, now: Now) {
        if self.repairs.verifications.groups.is_empty() {
            return;
        }
        let (now, bytes, rate) = (now.monotonic, self.slice_bytes(), self.send_rate());
        let Verifications {
            groups,
            is_reading,
            throttle,
        } = &mut self.repairs.verifications;
        groups.retain(|_, verification| {
            let has_expired =
                matches!(verification.progress, Progress::Passed(at) if now.since(at) > RESULT_TTL);
            !has_expired && now.since(verification.requested_at) < REQUEST_TTL
        });
        let next = groups
            .iter_mut()
            .find_map(|(id, verification)| match &verification.progress {
                Progress::Next(from) => Some((*id, from.clone(), verification)),
                Progress::Reading | Progress::Passed(_) => None,
            });
        if let Some((group, from, verification)) = next
            && !*is_reading
            && throttle.reserve(now, rate, bytes)
        {
            (verification.progress, *is_reading) = (Progress::Reading, true);
            self.run(Task::Verify { group, from, bytes });
        }
    }

    /// After a failure, the store reports any damage, or else the next request starts again.
    pub(in crate::node) fn handle_verified(&mut self, now: Now, id: GroupId, verified: Option<Verified>) {
        let reserved = self.slice_bytes();
        let verifications = &mut self.repairs.verifications;
        verifications.is_reading = false;
        let read = verified.as_ref().map_or(0, |verified| verified.bytes);
        verifications.throttle.settle(reserved, read);
        match (verifications.groups.get_mut(&id), verified) {
            (
                Some(Verification {
                    progress: progress @ Progress::Reading,
                    ..
                }),
                Some(verified),
            ) => {
                *progress = verified
                    .next
                    .map_or(Progress::Passed(now.monotonic), Progress::Next);
            }
            (_, None) => verifications.forget(id),
            _ => {}
        }
        self.verify_next(now);
    }
}
