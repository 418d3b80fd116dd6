//! The two-phase commit of a transaction, on the leader of its home shard.
//!
//! The first attempt prepares all shards at once, and aborts if it meets a lock. Later attempts prepare them in the order of
//! their groups, and queue for each lock. No transaction then waits for one that waits for it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use pliantdb_core::backoff::Backoff;
use pliantdb_core::{GroupId, Operation, Outcome, Rejection, Subslot};
use pliantdb_storage::internal::shard::{
    Conclusion, Part, Plan, ShardOperation, ShardOutcome, TransactionId, Votes,
};

use crate::routing::{Failure, MAX_BACKOFF};

const INITIAL_BACKOFF: Duration = Duration::from_millis(4);
/// How often a schema change checks whether a shard's earlier transactions are resolved.
const DRAIN_INTERVAL: Duration = Duration::from_millis(10);

/// What a shard's leader does with an entry whose keys are locked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnLock {
    Conflict,
    /// The wait is limited, because a split or merge can change the order of the locks.
    Queue,
}

/// The node that coordinates one transaction.
pub trait TransactionHost {
    /// The group of the home shard.
    fn home(&self) -> GroupId;

    /// Waits until the transaction may use [`OnLock::Queue`]. It holds no lock meanwhile. Returns `false` if it has
    /// become late.
    async fn admit_to_queues(&self) -> bool;

    /// Whether the time for retries is over.
    fn is_late(&self) -> bool;

    /// Sleeps for a random part of `limit`.
    async fn back_off(&self, limit: Duration);

    /// Fails unless this node leads the home shard: a former leader would take locks for a commit that it cannot propose.
    async fn plan(&self, operation: &Operation) -> Result<Plan, Failure>;

    /// Names a new attempt. The resolver leaves it alone until [`TransactionHost::end`].
    fn begin(&self, home_slot: Subslot) -> Result<TransactionId, Failure>;

    fn end(&self, transaction: TransactionId);

    /// Sends a prepare to a group's leader, with retries.
    async fn prepare(
        &self,
        group: GroupId,
        prepare: ShardOperation,
        on_lock: OnLock,
    ) -> Result<ShardOutcome, Failure>;

    /// Appends the commit to the home's log.
    async fn commit(&self, commit: ShardOperation, on_lock: OnLock) -> Result<ShardOutcome, Failure>;

    /// Sends the decision to the groups, in the background unless `is_awaited`. The resolver makes up for any failure.
    async fn resolve(&self, groups: Vec<GroupId>, resolve: ShardOperation, is_awaited: bool);
}

/// Commits an operation that involves other shards.
pub async fn coordinate(
    host: &impl TransactionHost,
    operation: &Operation,
) -> Result<Result<Outcome, Rejection>, Failure> {
    let (mut on_lock, mut backoff) = (OnLock::Conflict, Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF));
    loop {
        let plan = host.plan(operation).await?;
        let can_queue = !plan.participants.values().any(Part::is_exclusive);
        if let Some(result) = attempt(host, plan, on_lock).await? {
            return Ok(result);
        }
        if host.is_late() {
            return Err(Failure::retryable(
                "the transaction kept conflicting with others on the same documents".to_owned(),
            ));
        }
        if can_queue && on_lock == OnLock::Conflict && host.admit_to_queues().await {
            on_lock = OnLock::Queue;
        } else {
            host.back_off(backoff.next_delay()).await;
        }
    }
}

/// Returns `None` after a conflict.
async fn attempt(
    host: &impl TransactionHost,
    mut plan: Plan,
    on_lock: OnLock,
) -> Result<Option<Result<Outcome, Rejection>>, Failure> {
    let is_home_last = plan.participants.keys().all(|group| *group < host.home());
    if on_lock == OnLock::Queue && !is_home_last && !plan.home.actions.is_empty() {
        plan.participants.insert(host.home(), plan.home.clone());
        plan.home.actions.clear();
    }
    let groups = plan.participants.keys().copied().collect();
    let is_schema_change = plan.participants.values().any(Part::is_exclusive);

    let transaction = host.begin(plan.home_slot)?;
    let concluded = decide(host, transaction, plan, on_lock).await;
    host.end(transaction);

    let decision = match &concluded {
        // The commit may be in the log. The resolver finds out.
        Err(Failure::Ambiguous(_)) => return concluded.map(|_| None),
        Err(_) => Conclusion::RETRY.decision,
        Ok(conclusion) => conclusion.decision,
    };
    // The caller's next step would find its own locks.
    let is_awaited = is_schema_change || matches!(concluded, Ok(Conclusion { result: None, .. }));
    host.resolve(
        groups,
        ShardOperation::Resolve {
            transaction,
            decision,
        },
        is_awaited,
    )
    .await;
    concluded.map(|conclusion| conclusion.result)
}

async fn decide(
    host: &impl TransactionHost,
    transaction: TransactionId,
    plan: Plan,
    on_lock: OnLock,
) -> Result<Conclusion, Failure> {
    let mut votes = collect_votes(host, transaction, plan.participants, on_lock).await?;
    let Some(commit) = votes.commit(transaction, plan.home, plan.request) else {
        return Ok(Conclusion::RETRY);
    };
    Ok(votes.conclude(host.commit(commit, on_lock).await?))
}

async fn collect_votes(
    host: &impl TransactionHost,
    transaction: TransactionId,
    parts: BTreeMap<GroupId, Part>,
    on_lock: OnLock,
) -> Result<Votes, Failure> {
    let (mut votes, mut concurrent) = (Votes::default(), Vec::new());
    for (group, part) in parts {
        let vote = prepare(
            host,
            group,
            ShardOperation::Prepare { transaction, part },
            on_lock,
        );
        match on_lock {
            OnLock::Conflict => concurrent.push(vote),
            OnLock::Queue if votes.has_conflict() => break,
            OnLock::Queue => votes.add(vote.await?),
        }
    }
    // All are awaited, so that no prepare arrives after its resolution.
    for vote in join_all(concurrent).await {
        votes.add(vote?);
    }
    Ok(votes)
}

async fn prepare(
    host: &impl TransactionHost,
    group: GroupId,
    prepare: ShardOperation,
    on_lock: OnLock,
) -> Result<ShardOutcome, Failure> {
    loop {
        match host.prepare(group, prepare.clone(), on_lock).await? {
            ShardOutcome::Draining if !host.is_late() => host.back_off(2 * DRAIN_INTERVAL).await,
            vote => return Ok(vote),
        }
    }
}
