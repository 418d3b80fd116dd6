//! Opens a database on each of a member's shard states, as a server does.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use pliantdb_cluster::applier::StateObserver;
use pliantdb_cluster::node::{NodeRequest, NodeResponse, Refusal};
use pliantdb_cluster_driver::Handle;
use pliantdb_cluster_member::{Member, Options, StartError};
use pliantdb_core::{GroupId, Operation};
use pliantdb_storage::internal::group::GroupState;
use pliantdb_storage::internal::{Done, Proposer, StateStore};
use pliantdb_storage::{Database, StorageError};

/// How long to wait for a database or a leader.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Default)]
pub struct Databases(Arc<Shared>);

#[derive(Default)]
struct Shared {
    handle: Arc<OnceLock<Handle<StateStore>>>,
    by_group: Mutex<BTreeMap<GroupId, Database>>,
}

impl Databases {
    /// Starts a member and tracks its databases.
    pub async fn start(mut options: Options) -> Result<(Member, Self), StartError> {
        let databases = Self::default();
        options.watch = Box::new(databases.clone());
        let member = Member::start(options).await?;
        let _ = databases.0.handle.set(member.handle().clone());
        Ok((member, databases))
    }

    pub fn wait_for(&self, name: &str) -> Database {
        let start = Instant::now();
        loop {
            if let Some(database) = self.get(name) {
                return database;
            }
            assert!(start.elapsed() < TIMEOUT, "timed out waiting for database {name}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    pub fn get(&self, name: &str) -> Option<Database> {
        let by_group = self.0.by_group.lock().unwrap();
        by_group
            .values()
            .find(|database| database.name().as_str() == name)
            .cloned()
    }
}

impl StateObserver<StateStore> for Databases {
    fn opened(&mut self, state: &GroupState<StateStore>) {
        let proposer = GroupProposer {
            handle: Arc::clone(&self.0.handle),
            group: state.group(),
        };
        let database = state.database(Arc::new(proposer), Arc::default()).unwrap();
        self.0.by_group.lock().unwrap().insert(state.group(), database);
    }

    fn closing(&mut self, group: GroupId) {
        self.0.by_group.lock().unwrap().remove(&group);
    }
}

struct GroupProposer {
    handle: Arc<OnceLock<Handle<StateStore>>>,
    group: GroupId,
}

impl Proposer for GroupProposer {
    fn try_submit(
        &self,
        operation: Operation,
        done: Done,
    ) -> Result<Result<(), (Operation, Done)>, StorageError> {
        self.submit(operation, done).map(Ok)
    }

    fn submit(&self, operation: Operation, done: Done) -> Result<(), StorageError> {
        let group = self.group;
        let start = Instant::now();
        let response = loop {
            let operation = operation.clone();
            let handle = self.handle.get().unwrap();
            match handle.request(NodeRequest::Write { group, operation }).unwrap() {
                NodeResponse::Refused(Refusal::Busy(_) | Refusal::NotLeader { .. })
                    if start.elapsed() < TIMEOUT =>
                {
                    std::thread::sleep(Duration::from_millis(20));
                }
                response => break response,
            }
        };
        let NodeResponse::Written { result, .. } = response else {
            panic!("{response:?}");
        };
        done(result.map_err(StorageError::Rejected));
        Ok(())
    }
}
