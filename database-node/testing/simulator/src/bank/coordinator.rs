//! Writes, the two-phase commit, and intent recovery. This follows the server's `router::shards`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::node::{Freshness, NodeRequest, NodeResponse};
use pliantdb_cluster::routing::{Access, Failure};
use pliantdb_core::{GroupId, Operation, Outcome, Rejection, RequestId, ViewId};
use pliantdb_storage::shard::{
    Conclusion, Decision, Plan, ShardOperation, ShardOutcome, StoredKeys, TransactionId, Votes,
    needs_coordination, operation_slot, unique_lookups,
};

use super::executor::{Context, join_all};
use super::ledger::{Record, unique_key};
use super::router::moved;
use super::shard_map;
use crate::steps::Step;
use crate::world::{MS, SECOND};

const CONFLICT_TIMEOUT: u64 = 3 * SECOND;

impl Context {
    /// Routes a write to its home shard. An operation without documents goes to the shard of `fallback_slot`.
    pub(super) async fn write(self, operation: Operation, fallback_slot: u16) -> Result<Outcome, Failure> {
        let access = match operation {
            Operation::Once { id, .. } => Access::Write(Some(id)),
            _ => Access::Idempotent,
        };
        let home = |map: &ShardMap| {
            Some(
                operation_slot(map.entry, &operation)
                    .map_or(map.group_at(fallback_slot), |slot| map.group_of(slot)),
            )
        };
        self.route(access, home, |leader, group| {
            leader.execute(group, operation.clone())
        })
        .await
    }

    async fn execute(self, group: GroupId, operation: Operation) -> Result<Outcome, Failure> {
        let (shard, metadata, monitor) = self.replica(group, |state| {
            (
                state.shard().clone(),
                state.metadata(),
                Arc::clone(state.monitor()),
            )
        })?;
        if shard.is_whole() {
            // The intents that a merge has left.
            self.wait_for_status(&monitor, |status| status.locks.transactions().next().is_none())
                .await?;
        }
        let result =
            if !shard.is_whole() && needs_coordination(&operation, shard.entry, &shard.slots(), &metadata) {
                self.coordinate(group, &operation).await?
            } else {
                match self.submit(NodeRequest::Write { group, operation }).await? {
                    NodeResponse::Written { result, .. } => result,
                    _ => return Err(super::router::unexpected()),
                }
            };
        result.map_err(|rejection| match rejection {
            Rejection::WrongShard { .. } => moved(),
            rejection => Failure::Rejected(rejection.into()),
        })
    }

    async fn coordinate(
        &self,
        group: GroupId,
        operation: &Operation,
    ) -> Result<Result<Outcome, Rejection>, Failure> {
        let (deadline, mut backoff) = (self.now() + CONFLICT_TIMEOUT, 4 * MS);
        while self.now() < deadline {
            self.clone().wait_for(group, Freshness::Linearizable).await?;
            if let Some(result) = self
                .attempt(group, self.plan(group, operation).await?, deadline)
                .await?
            {
                return Ok(result);
            }
            self.sleep(self.random(0..backoff)).await;
            backoff = (2 * backoff).min(250 * MS);
        }
        Err(Failure::Retryable("the transaction kept conflicting".to_owned()))
    }

    async fn plan(&self, group: GroupId, operation: &Operation) -> Result<Plan, Failure> {
        let map = self.map()?;
        let (shard, metadata) = self.replica(group, |state| (state.shard().clone(), state.metadata()))?;
        let is_home =
            operation_slot(shard.entry, operation).is_none_or(|slot| shard.slots().contains(&slot.get()));
        if !is_home || !map.ranges().contains(&(shard.slots(), group)) {
            return Err(moved());
        }
        let mut stored = BTreeMap::new();
        for (collection, id) in unique_lookups(operation, &metadata) {
            if let Some(record) = self.clone().get(collection.clone(), id.clone()).await? {
                let Record { revision, value, .. } = record;
                let keys = vec![(ViewId::FIRST, vec![unique_key(value)])];
                stored.insert(
                    (collection, id),
                    StoredKeys {
                        revision: Some(revision),
                        keys,
                    },
                );
            }
        }
        Ok(Plan::new(operation, &shard, &metadata, stored, &map.ranges()))
    }

    /// Returns `None` after a conflict.
    async fn attempt(
        &self,
        group: GroupId,
        plan: Plan,
        deadline: u64,
    ) -> Result<Option<Result<Outcome, Rejection>>, Failure> {
        let process = self.process_id();
        let wall_ms = self.world(|world| world.hosts[process.0].clock.now(world.now()).wall_ms);
        let now_ms = self
            .replica(group, |state| state.position().timestamp.millis())?
            .max(wall_ms);
        let transaction = TransactionId {
            home: plan.home_slot,
            id: RequestId::new(now_ms, self.random(0..u64::MAX).into()),
        };
        let groups: Vec<GroupId> = plan.participants.keys().copied().collect();
        self.state(|state| state.coordinating.insert((process, transaction)));
        let concluded = self.decide(group, transaction, plan, deadline).await;
        self.state(|state| state.coordinating.remove(&(process, transaction)));
        self.log(|| format!("{transaction:?} of group {group} with {groups:?} ended with {concluded:?}"));
        let decision = match &concluded {
            Err(Failure::Ambiguous(_)) => return concluded.map(|_| None),
            Err(_) => Decision::Aborted,
            Ok(conclusion) => conclusion.decision,
        };
        if decision != Decision::Aborted && !groups.is_empty() {
            self.record_step(Step::TransactionCommitted, group);
        }
        for group in groups {
            self.spawn(Some(process), 0, |local| async move {
                // Recovery resolves the intent if this fails.
                let _ = local
                    .propose_to(
                        group,
                        ShardOperation::Resolve {
                            transaction,
                            decision,
                        },
                    )
                    .await;
            });
        }
        concluded.map(|conclusion| conclusion.result)
    }

    async fn decide(
        &self,
        home: GroupId,
        transaction: TransactionId,
        plan: Plan,
        deadline: u64,
    ) -> Result<Conclusion, Failure> {
        let has_participants = !plan.participants.is_empty();
        let prepares = plan.participants.into_iter();
        let prepares = prepares.map(|(group, part)| {
            self.prepare(group, ShardOperation::Prepare { transaction, part }, deadline)
        });
        let mut votes = Votes::default();
        for vote in join_all(prepares).await {
            votes.add(vote?);
        }
        let Some(commit) = votes.commit(transaction, plan.home, plan.request) else {
            return Ok(Conclusion::RETRY);
        };
        if has_participants {
            self.record_step(Step::TransactionPrepared, home);
            // A slow coordinator lets recovery, splits and merges come between the prepares and the commit.
            let delay = if self.random(0..10) == 0 {
                self.random(0..800 * MS)
            } else {
                1
            };
            self.sleep(delay).await;
        }
        Ok(votes.conclude(self.clone().append(home, commit).await?.1))
    }

    async fn prepare(
        &self,
        group: GroupId,
        prepare: ShardOperation,
        deadline: u64,
    ) -> Result<ShardOutcome, Failure> {
        // An attempt that timed out can arrive at any later time.
        if self.random(0..12) == 0 {
            let copy = prepare.clone();
            self.spawn(
                Some(self.process_id()),
                self.random(0..2 * SECOND),
                |local| async move {
                    let _ = local.propose_to(group, copy).await;
                },
            );
        }
        loop {
            match self.propose_to(group, prepare.clone()).await?.1 {
                ShardOutcome::Draining if self.now() < deadline => self.sleep(30 * MS).await,
                vote => return Ok(vote),
            }
        }
    }

    fn record_step(&self, step: Step, group: GroupId) {
        self.world(|world| world.record_step(self.process_id().0, step, group));
    }

    /// Starts recovery on each leader for the intents that it has had for two rounds.
    pub(super) async fn watch_intents(self) {
        let mut earlier = BTreeSet::new();
        loop {
            self.sleep(self.random(5 * MS..400 * MS)).await;
            let mut intents = BTreeSet::new();
            self.world(|world| {
                for (host, machine) in world.hosts.iter().enumerate() {
                    let Some(process) = &machine.process else { continue };
                    let Some(map) = process.node.meta().and_then(shard_map) else {
                        continue;
                    };
                    let led = map.groups().filter(|group| process.node.leads(*group));
                    for state in led.filter_map(|group| process.applier.state(group)) {
                        let locks = state.monitor().status().locks;
                        intents.extend(
                            locks
                                .transactions()
                                .map(|(id, _)| ((host, machine.generation), state.group(), id)),
                        );
                    }
                }
            });
            for intent @ (process, group, transaction) in intents.intersection(&earlier).copied() {
                if self.state(|state| state.recovering.insert(intent)) {
                    self.spawn(Some(process), 0, |leader| async move {
                        let result = leader.recover(group, transaction).await;
                        leader.log(|| format!("recovery of {transaction:?} in group {group}: {result:?}"));
                        leader.state(|state| state.recovering.remove(&intent));
                    });
                }
            }
            earlier = intents;
        }
    }

    async fn recover(&self, group: GroupId, transaction: TransactionId) -> Result<Option<Decision>, Failure> {
        let home = super::router::only(self.map()?.group_at(transaction.home));
        let outcome = self.route(Access::LeaderRead, home, |leader, home| async move {
            leader.clone().wait_for(home, Freshness::Linearizable).await?;
            // Safety must not depend on this check, because leadership can move and return during a transaction.
            let is_running =
                leader.state(|state| state.coordinating.contains(&(leader.process_id(), transaction)));
            if is_running && leader.random(0..4) > 0 {
                return Ok(None);
            }
            Ok(Some(
                leader
                    .append(home, ShardOperation::Abort { transaction })
                    .await?
                    .1,
            ))
        });
        let Some(ShardOutcome::Decided(decision)) = outcome.await? else {
            return Ok(None);
        };
        self.clone()
            .append(
                group,
                ShardOperation::Resolve {
                    transaction,
                    decision,
                },
            )
            .await?;
        self.state(|state| state.ledger.recovered += 1);
        Ok(Some(decision))
    }
}
