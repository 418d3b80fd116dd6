//! The workload of the sharding scenario: a bank whose database is split and merged.
//!
//! - `workload`: transfers, blind writes, unique keys, references, schema changes, snapshots and a feed follower
//! - `ledger`: their history
//! - `router`, `coordinator`, `reads`, `short_reads`: each node's request path, around the real routing and coordinator
//! - `executor`: runs all of these as tasks on virtual time

mod coordinator;
mod executor;
pub mod ledger;
mod reads;
mod router;
mod short_reads;
mod workload;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::str::FromStr;

use pliantdb_cluster::Meta;
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::node::NodeResponse;
use pliantdb_core::GroupId;
use pliantdb_storage::internal::shard::TransactionId;

use crate::world::World;
use executor::{Context, Executor, ProcessId};
use ledger::Ledger;
pub(crate) use workload::{RECEIPT, list};

/// The name of the bank's database.
pub(crate) const NAME: &str = "bank";
/// The collections of accounts and users, which are also the prefixes of their ids.
pub(crate) const ACCOUNT: &str = "account";
pub(crate) const USER: &str = "user";
const WRITERS: usize = 4;

#[allow(clippy::expect_used, reason = "the names are valid")]
pub(crate) fn name<T: FromStr<Err: Debug>>(name: &str) -> T {
    name.parse().expect("valid name")
}

pub(crate) fn shard_map(meta: &Meta) -> Option<ShardMap> {
    let mut maps = meta.shard_maps().into_iter();
    maps.find(|(name, _)| name.as_str() == NAME).map(|(_, map)| map)
}

/// The state that the tasks share.
#[derive(Default)]
struct State {
    ledger: Ledger,
    is_defined: bool,
    is_stopped: bool,
    /// The number of writers that are still running.
    writers: usize,
    coordinating: BTreeSet<(ProcessId, TransactionId)>,
    recovering: BTreeSet<(ProcessId, GroupId, TransactionId)>,
}

/// The bank's clients, and the coordinators on all hosts.
pub(crate) struct Bank(Executor);

impl Bank {
    pub(crate) fn new() -> Self {
        Self(Executor::new())
    }

    /// Starts intent recovery and defines the schema. The database must exist.
    pub(crate) fn open(&mut self, world: &mut World) {
        self.0.spawn(world, Context::watch_intents);
        self.0.spawn(world, Context::define_schema);
    }

    pub(crate) fn is_open(&self) -> bool {
        self.0.state().borrow().is_defined
    }

    /// Starts the clients.
    pub(crate) fn begin(&mut self, world: &mut World) {
        self.0.state().borrow_mut().writers = WRITERS;
        for _ in 0..WRITERS {
            self.0.spawn(world, Context::run_writer);
        }
        self.0.spawn(world, Context::run_reader);
        self.0.spawn(world, Context::run_short_reader);
        self.0.spawn(world, Context::run_follower);
    }

    /// Lets the clients finish their current operations.
    pub(crate) fn stop(&mut self) {
        self.0.state().borrow_mut().is_stopped = true;
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.0.state().borrow().writers == 0
    }

    /// Starts the final reads and writes.
    pub(crate) fn audit(&mut self, world: &mut World) {
        self.0.spawn(world, Context::audit);
    }

    pub(crate) fn is_audited(&self) -> bool {
        self.0.state().borrow().ledger.audit.is_some()
    }

    pub(crate) fn take_ledger(&mut self) -> Ledger {
        std::mem::take(&mut self.0.state().borrow_mut().ledger)
    }

    pub(crate) fn poll(&mut self, world: &mut World, task: u64) {
        self.0.poll(world, task);
    }

    pub(crate) fn handle_response(&mut self, world: &mut World, token: u64, response: &NodeResponse) {
        self.0.handle_response(world, token, response);
    }
}
