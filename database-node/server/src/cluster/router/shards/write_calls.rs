//! What the router does for a call that writes: it finds the leader that queues the call, and reads for the call's plan.
//! The queue itself is in `cluster/node/write_calls.rs`.

use std::collections::HashMap;
use std::convert::identity;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use pliantdb_cluster::routing::{Access, Attempt, Failure};
use pliantdb_core::sync::Mutex;
use pliantdb_core::{Consistency, Error, GroupId, Subslot};
use pliantdb_query::{Call, CombinedWrites, Location, Replay, Schema};
use pliantdb_storage::AsyncDatabase;
use pliantdb_storage::internal::generate_document_id;
use pliantdb_storage::internal::shard::{Partitioner, owner_slot};

use super::generated_ids::generate_id;
use super::work::{shard_of, unexpected};
use crate::cluster::router::{Catalog, Group, Replica, Router, Shard, new_request_id};
use crate::execution::work::{DeclaredWork, RequestOptions, Served, Work};

impl Router {
    /// Forwards a call to the leader of its home shard, or passes that shard to `run_here` if this node may lead it. It
    /// tries again until a leader accepts the call.
    pub(crate) async fn route_call<F: Future<Output = Result<Served, Failure>>>(
        self: &Arc<Self>,
        first: GroupId,
        call: &Call,
        consistency: Consistency,
        run_here: impl Fn(Arc<Group>) -> F,
    ) -> Result<Served, Failure> {
        let (admission, run_here) = (&self.admission(), &run_here);
        let home = self.home_of(first, call).await?;
        let choose = |catalog: &Catalog| {
            let map = catalog.map_of(first)?;
            Some(home.map_or(map.first, |slot| map.group_of(slot)))
        };
        let attempt = |group: Arc<Group>, attempt: Attempt, _: &Catalog| async move {
            self.check_accounts_before_write(admission, attempt.target)
                .await?;
            match self.shard(&group, attempt) {
                Shard::Local(_) => run_here(Arc::clone(&group)).await,
                Shard::Remote(peer) => {
                    let work = Work::Declared(DeclaredWork::Call(call.clone()));
                    peer.execute(
                        work,
                        RequestOptions {
                            id: None,
                            consistency,
                        },
                    )
                    .await
                }
            }
        };
        let new_id = || new_request_id(&self.groups.get(first));
        self.run_anywhere(Access::NonIdempotent, identity, new_id, choose, attempt)
            .await
    }

    /// The subslot whose leader runs a call. `None` leaves it to the first shard.
    async fn home_of(self: &Arc<Self>, first: GroupId, call: &Call) -> Result<Option<Subslot>, Failure> {
        let map = self.shard_map(first)?;
        if !map.is_sharded() {
            return Ok(None);
        }
        let declared = self
            .declared(first, call.generation(), Consistency::default())
            .await?;
        let slots = map.entry.slots;
        let home = declared.schema.home(call).and_then(|location| match location {
            Location::Documents(collection, ids) => {
                Some(self.partitioner(&map).slot_of(&collection, ids.first()?))
            }
            Location::ShardKeys(keys) => Some(slots.subslot_of(keys.first()?)),
            Location::UniqueKeys(collection, view, keys) => {
                let view = declared.unique_views.as_ref()?.get(&(collection, view))?;
                Some(owner_slot(map.entry, *view, keys.first()?))
            }
            Location::Anywhere => None,
        });
        Ok(home.or_else(|| Some(slots.subslot_of(generate_document_id().as_str().as_bytes()))))
    }

    /// Plans the calls that have queued on this node. `home` is its replica of their home shard.
    pub(crate) async fn plan_calls(
        self: &Arc<Self>,
        first: GroupId,
        home: &AsyncDatabase,
        calls: Vec<Call>,
    ) -> Result<CombinedWrites, Error> {
        let shard = shard_of(home.blocking())?;
        if !shard.is_whole() {
            return Ok(self.plan_across_shards(first, calls, Some(shard.slots())).await?);
        }
        // The leadership may have moved while the calls waited.
        self.replica(&self.groups.get(first))
            .confirm_leadership(Consistency::default())
            .await
            .map_err(|_| Error::Closed)?;
        self.executor.plan_calls(home, calls).await
    }

    /// Calls that only insert, or that have a rare key, are spread evenly. Their ids are generated within the slots of their `home`.
    pub(super) async fn plan_across_shards(
        self: &Arc<Self>,
        first: GroupId,
        calls: Vec<Call>,
        home: Option<Range<Subslot>>,
    ) -> Result<CombinedWrites, Failure> {
        let (call, map) = (
            calls.first().cloned().ok_or_else(unexpected)?,
            self.shard_map(first)?,
        );
        let home = home.map(|slots| (self.groups.get(map.group_of(slots.start)), slots));
        let (ids, id_slots) = (Mutex::new(HashMap::new()), OnceLock::new());
        let version = self.catalog()?.meta.apply_version();
        let plan = move |schema: &Schema, reads: &Replay| {
            let choose_slots = || {
                let (group, slots) = home.as_ref()?;
                let is_spread = |call| {
                    schema.only_inserts(call)
                        || schema.home(call).is_some_and(|key| {
                            group
                                .recent_keys
                                .lock()
                                .insert(key, |collection| schema.shard_field(collection).is_some())
                        })
                };
                calls.iter().all(is_spread).then(|| slots.clone())
            };
            let new_id = |position| {
                let slots = id_slots.get_or_init(choose_slots).as_ref();
                ids.lock()
                    .entry(position)
                    .or_insert_with(|| generate_id(map.entry.slots, slots))
                    .clone()
            };
            schema.plan_writes(&calls, (reads, version), &new_id)
        };
        Ok(self.compute(first, &call, Consistency::default(), plan).await?.0)
    }
}

impl Replica<'_> {
    /// The replica's database, once the replica is confirmed as the leader and has the current schema.
    pub(crate) async fn database_for_calls(self, consistency: Consistency) -> Result<AsyncDatabase, Failure> {
        let database = self.database()?;
        self.confirm_leadership(consistency).await?;
        self.wait_for_inherited_intents().await?;
        Self::wait_for_locks(&database, None).await?;
        Ok(database)
    }
}
