//! Writes, the host of the real coordinator, and intent recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster::coordinator::{OnLock, TransactionHost, coordinate};
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::node::{Freshness, NodeRequest, NodeResponse};
use pliantdb_cluster::routing::{Access, Failure};
use pliantdb_core::{GroupId, Operation, Outcome, Rejection, RequestId, Subslot, ViewId};
use pliantdb_storage::internal::DatabaseState;
use pliantdb_storage::internal::shard::{
    Decision, Plan, ShardOperation, ShardOutcome, StoredKeys, TransactionId, needs_coordination,
    operation_slot, unique_lookups,
};

use super::executor::{Context, join_all};
use super::ledger::{Record, unique_key};
use super::router::{moved, only};
use super::shard_map;
use crate::steps::Step;
use crate::world::{MS, SECOND};

const CONFLICT_TIMEOUT: u64 = 3 * SECOND;

impl Context {
    /// Routes a write to its home shard. An operation without documents goes to the shard of the subslot with the index `fallback`.
    pub(super) async fn write(self, operation: Operation, fallback: u16) -> Result<Outcome, Failure> {
        let access = match operation {
            Operation::Once { id, .. } => Access::Write(Some(id)),
            _ => Access::Idempotent,
        };
        let home = |map: &ShardMap| {
            let slot = operation_slot(&DatabaseState::from(map.entry), &operation);
            Some(map.group_of(slot.unwrap_or(map.entry.slots.subslot(fallback))))
        };
        self.route(access, home, |leader, group| {
            leader.execute(group, operation.clone())
        })
        .await
    }

    async fn execute(self, group: GroupId, operation: Operation) -> Result<Outcome, Failure> {
        let (shard, state, monitor) = self.replica(group, |state| {
            (state.shard().clone(), state.state(), Arc::clone(state.monitor()))
        })?;
        if shard.is_whole() {
            // The intents that a merge has left.
            self.wait_for_status(&monitor, |status| status.locks.transactions().next().is_none())
                .await?;
        }
        let result = if !shard.is_whole() && needs_coordination(&operation, &state, &shard.range()) {
            let deadline = self.now() + CONFLICT_TIMEOUT;
            coordinate(
                &Host {
                    node: &self,
                    home: group,
                    deadline,
                },
                &operation,
            )
            .await?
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

    async fn plan(&self, group: GroupId, operation: &Operation) -> Result<Plan, Failure> {
        let map = self.map()?;
        let (shard, state) = self.replica(group, |state| (state.shard().clone(), state.state()))?;
        let is_home = operation_slot(&state, operation).is_none_or(|slot| shard.range().contains(&slot));
        if !is_home || !map.ranges().contains(&(shard.range(), group)) {
            return Err(moved());
        }
        let mut stored = BTreeMap::new();
        for (collection, id) in unique_lookups(operation, &state.metadata) {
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
        Ok(Plan::new(operation, &shard, &state, stored, &map.ranges()))
    }

    /// Appends a prepare or a commit to the log of a group that the local node leads.
    async fn append_part(
        self,
        group: GroupId,
        operation: ShardOperation,
        on_lock: OnLock,
    ) -> Result<ShardOutcome, Failure> {
        if let Some(wanted) = operation.locks().filter(|_| on_lock == OnLock::Queue) {
            let monitor = self.replica(group, |state| Arc::clone(state.monitor()))?;
            let is_free = || monitor.status().locks.contended(&wanted).is_none().then_some(());
            self.wait(SECOND, 10 * MS, is_free).await;
        }
        Ok(self.append(group, operation).await?.1)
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
        let home = only(self.map()?.group_of(transaction.home));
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

struct Host<'c> {
    node: &'c Context,
    home: GroupId,
    deadline: u64,
}

impl TransactionHost for Host<'_> {
    fn home(&self) -> GroupId {
        self.home
    }

    async fn admit_to_queues(&self) -> bool {
        self.node.local(|process| process.node.meta().map(drop)).is_ok()
    }

    fn is_late(&self) -> bool {
        self.node.now() >= self.deadline
    }

    async fn back_off(&self, limit: Duration) {
        self.node
            .sleep(self.node.random(0..limit.as_nanos() as u64))
            .await;
    }

    async fn plan(&self, operation: &Operation) -> Result<Plan, Failure> {
        self.node
            .clone()
            .wait_for(self.home, Freshness::Linearizable)
            .await?;
        self.node.plan(self.home, operation).await
    }

    fn begin(&self, home: Subslot) -> Result<TransactionId, Failure> {
        let (node, process) = (self.node, self.node.process_id());
        let wall_ms = node.world(|world| world.hosts[process.0].clock.now(world.now()).wall_ms);
        let log_ms = node.replica(self.home, |state| state.position().timestamp.millis())?;
        // A coordinator of 0.1.2 may learn of the upgrade only after its shard has been repacked.
        let is_outdated = node.random(0..10) == 0
            && node.replica(self.home, |state| state.shard().range().contains(&home.floor()))?;
        let is_exact = !is_outdated && node.local(|process| Some(process.node.meta()?.is_upgraded()))?;
        let transaction = TransactionId {
            home: if is_exact { home } else { home.floor() },
            id: RequestId::new(log_ms.max(wall_ms), node.random(0..u64::MAX).into()),
        };
        node.state(|state| state.coordinating.insert((process, transaction)));
        Ok(transaction)
    }

    fn end(&self, transaction: TransactionId) {
        self.node
            .state(|state| state.coordinating.remove(&(self.node.process_id(), transaction)));
    }

    async fn prepare(
        &self,
        group: GroupId,
        prepare: ShardOperation,
        on_lock: OnLock,
    ) -> Result<ShardOutcome, Failure> {
        let node = self.node;
        // An attempt that timed out can arrive at any later time.
        if node.random(0..12) == 0 {
            let copy = prepare.clone();
            node.spawn(
                Some(node.process_id()),
                node.random(0..2 * SECOND),
                |local| async move {
                    let _ = local.propose_to(group, copy).await;
                },
            );
        }
        node.route(Access::LeaderRead, only(group), |leader, group| {
            leader.append_part(group, prepare.clone(), on_lock)
        })
        .await
    }

    async fn commit(&self, commit: ShardOperation, on_lock: OnLock) -> Result<ShardOutcome, Failure> {
        let node = self.node;
        node.record_step(Step::TransactionPrepared, self.home);
        // A slow coordinator lets recovery, splits and merges come between the prepares and the commit.
        node.sleep(if node.random(0..10) == 0 {
            node.random(0..800 * MS)
        } else {
            1
        })
        .await;
        node.clone().append_part(self.home, commit, on_lock).await
    }

    async fn resolve(&self, groups: Vec<GroupId>, resolve: ShardOperation, is_awaited: bool) {
        let node = self.node;
        node.log(|| format!("group {} sends {resolve:?} to {groups:?}", self.home));
        if matches!(
            resolve,
            ShardOperation::Resolve {
                decision: Decision::Committed(_),
                ..
            }
        ) && !groups.is_empty()
        {
            node.record_step(Step::TransactionCommitted, self.home);
        }
        let send = |local: Context| async move {
            join_all(
                groups
                    .into_iter()
                    .map(|group| local.propose_to(group, resolve.clone())),
            )
            .await;
        };
        if is_awaited {
            send(node.clone()).await;
        } else {
            node.spawn(Some(node.process_id()), 0, send);
        }
    }
}
