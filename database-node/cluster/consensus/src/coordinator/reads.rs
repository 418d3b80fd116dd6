//! Short reads across shards, which hold no snapshots.
//!
//! Each shard responds from its current state, with the timestamps at which that response is valid. The read takes place at
//! the latest start among them. A response that ends earlier is fetched again, and still counts if no write has touched it.

use pliantdb_core::{GroupId, Timestamp};
use pliantdb_storage::internal::shard::{
    Observation, ShardRead, ShardResponse, Status, TransactionId, Validity,
};

use crate::routing::Failure;
use crate::seeded_bugs::{SeededBug, has};

/// How often a replica repeats a read that writes keep touching.
const MAX_REPEATS: usize = 3;

/// The node that coordinates a read.
pub trait Observer {
    /// Runs [`observe_settled`] on a replica of each group, and returns the results in order.
    async fn observe(
        &self,
        reads: &[(GroupId, ShardRead)],
        at: Timestamp,
    ) -> Result<Vec<(ShardResponse, Validity)>, Failure>;
}

/// A replica that has passed the read barrier.
pub trait ObservedReplica {
    /// Waits until it has every entry up to `at`, with a promise from its leader if necessary.
    async fn close(&self, at: Timestamp) -> Result<Status, Failure>;

    async fn observe(&self, read: &ShardRead) -> Result<Observation, Failure>;

    async fn wait_until_resolved(&self, transactions: &[TransactionId]) -> Result<(), Failure>;
}

/// Returns a response that includes every acknowledged write. Unless writes keep touching it, it is valid at `at` or later.
pub async fn observe_settled(
    replica: &impl ObservedReplica,
    read: &ShardRead,
    at: Timestamp,
) -> Result<(ShardResponse, Validity), Failure> {
    let mut repeats = 0;
    let earlier = replica.close(at).await?;
    loop {
        let Observation {
            response,
            validity,
            pending,
        } = replica.observe(read).await?;
        // A transaction that was prepared after the read arrived cannot have been acknowledged before it began.
        let is_fresh = !pending
            .iter()
            .any(|transaction| earlier.locks.contains(*transaction));
        if is_fresh && (validity.from.max(at) <= validity.until || repeats >= MAX_REPEATS) {
            return Ok((response, validity));
        }
        replica.wait_until_resolved(&pending).await?;
        repeats += 1;
    }
}

/// What one request has read so far.
#[derive(Debug, Default)]
pub struct ReadSet {
    reads: Vec<(GroupId, ShardRead, Timestamp)>,
    at: Timestamp,
}

impl ReadSet {
    /// Executes one step of the request. The responses may contradict each other until [`ReadSet::validate`] has succeeded.
    pub async fn read(
        &mut self,
        observer: &impl Observer,
        reads: Vec<(GroupId, ShardRead)>,
    ) -> Result<Vec<ShardResponse>, Failure> {
        let (observed, mut responses) = (
            observer.observe(&reads, self.at).await?,
            Vec::with_capacity(reads.len()),
        );
        for ((group, read), (response, validity)) in reads.into_iter().zip(observed) {
            self.at = self.at.max(validity.from);
            self.reads.push((group, read, validity.until));
            responses.push(response);
        }
        Ok(responses)
    }

    /// Returns a timestamp at which all responses are valid, or `None` if a write has come between them.
    pub async fn validate(self, observer: &impl Observer) -> Result<Option<Timestamp>, Failure> {
        let (mut reads, mut ends) = (Vec::new(), Vec::new());
        for (group, read, until) in self.reads {
            if until < self.at && !has(SeededBug::ReadsNotValidated) {
                reads.push((group, read));
                ends.push(until);
            }
        }
        if reads.is_empty() {
            return Ok(Some(self.at));
        }
        let mut repeated = observer.observe(&reads, self.at).await?.into_iter().zip(ends);
        let is_unchanged = repeated.all(|((_, again), until)| again.from <= until && self.at <= again.until);
        Ok(is_unchanged.then_some(self.at))
    }
}
