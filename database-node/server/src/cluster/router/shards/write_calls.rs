//! Runs a call that writes on the leader of the shard that its first change belongs to. Calls on one document then meet in
//! one queue, and that document is never locked across a round trip.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::sync::Mutex;
use pliantdb_core::{Change, Consistency, Error, GroupId, Position, Request, Subslot};
use pliantdb_query::{Call, CombinedWrites, Location, Replay, Schema};
use pliantdb_storage::shard::{Partitioner, owner_slot};
use pliantdb_storage::{AsyncDatabase, generate_document_id};

use super::generated_ids::generate_id;
use super::work::{shard_of, unexpected};
use crate::cluster::router::{Replica, Router};
use crate::execution::work::{RequestOptions, Served, Work};
use crate::execution::write_calls::CallTarget;

impl Router {
    /// The subslot whose leader runs a call. `None` leaves it to the first shard.
    pub(in crate::cluster::router) fn home_of<'r>(
        self: &'r Arc<Self>,
        first: GroupId,
        call: &'r Call,
    ) -> BoxFuture<'r, Result<Option<Subslot>, Failure>> {
        Box::pin(async move {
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
        })
    }

    /// Calls that only insert, or that have a rare key, are spread evenly. Their ids are generated within the slots of their `home`.
    pub(super) async fn plan_calls(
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
        let plan = Arc::new(move |schema: &Schema, reads: &Replay| {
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
        });
        Ok(self.compute(first, &call, Consistency::default(), plan).await?.0)
    }
}

impl Replica<'_> {
    /// The caller has confirmed that this replica leads.
    pub(in crate::cluster::router) async fn write_call(
        self,
        database: &AsyncDatabase,
        call: Call,
    ) -> Result<Served, Failure> {
        self.wait_for_inherited_intents().await?;
        Self::wait_for_locks(database, None).await?;
        let home = Home {
            router: Arc::clone(self.router),
            first: self.shard_map()?.first,
            database: database.clone(),
        };
        match self
            .router
            .executor
            .write_call(database, Arc::new(home), call)
            .await
        {
            Ok((output, position)) => Ok((output, position.or_else(|| self.position()))),
            // Nothing was written.
            Err(Error::Closed) => Err(Failure::NotLeader(None)),
            Err(error) => Err(error.into()),
        }
    }
}

struct Home {
    router: Arc<Router>,
    first: GroupId,
    database: AsyncDatabase,
}

impl CallTarget for Home {
    fn plan(&self, calls: Vec<Call>) -> BoxFuture<'_, Result<CombinedWrites, Error>> {
        Box::pin(async move {
            let (
                Self {
                    router,
                    first,
                    database,
                },
                shard,
            ) = (self, shard_of(self.database.blocking())?);
            if !shard.is_whole() {
                return Ok(router.plan_calls(*first, calls, Some(shard.slots())).await?);
            }
            // The leadership may have moved while the calls waited.
            router
                .replica(&router.groups.get(*first))
                .confirm_leadership(Consistency::default())
                .await
                .map_err(|_| Error::Closed)?;
            router.executor.plan_calls(database, calls).await
        })
    }

    fn commit(&self, changes: Vec<Change>) -> BoxFuture<'_, Result<Option<Position>, Error>> {
        Box::pin(async move {
            match self
                .router
                .execute(
                    self.first,
                    Work::Request(Request::Transact(changes)),
                    RequestOptions::default(),
                )
                .await
            {
                Ok((_, position)) => Ok(position),
                Err(Failure::Rejected(error @ Error::Closed)) => {
                    Err(Failure::Ambiguous(error.to_string()).into())
                }
                Err(failure) => Err(failure.into()),
            }
        })
    }
}
