//! Starts members in temporary directories.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster::meta::{MetaCommand, MetaOutcome};
use pliantdb_cluster::node::Limits;
use pliantdb_cluster::{NodeId, Timing};
use pliantdb_cluster_member::{Certificates, Member, Options, StartError, Startup, Status};
use pliantdb_cluster_transport::JoinToken;
use pliantdb_conformance::ports::reserved_address;
use pliantdb_core::GroupId;
use pliantdb_storage::encryption::{KeyVault, MasterKey};
use pliantdb_storage::internal::memory::MemoryPlan;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Holds the members' data directories.
pub struct Testbed(TempDir);

impl Testbed {
    pub fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub fn directory(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn options(&self, name: &str, startup: Startup) -> Options {
        Options {
            directory: self.directory(name),
            name: name.to_owned(),
            attributes: BTreeMap::new(),
            listen: reserved_address(),
            advertise: None,
            startup,
            certificates: Certificates::BuiltInCa {
                lifetime: Duration::from_secs(3600),
            },
            memory: MemoryPlan::for_limit(64 << 20),
            min_free_space: None,
            encryption: None,
            watch: Box::new(()),
            services: None,
            timing: Timing::default(),
            limits: Limits::default(),
        }
    }

    pub async fn bootstrap(&self, name: &str) -> Member {
        Member::start(self.options(name, bootstrap_startup()))
            .await
            .unwrap()
    }

    pub async fn try_join(
        &self,
        name: &str,
        seed: &Member,
        token: Option<JoinToken>,
    ) -> Result<Member, StartError> {
        let seeds = vec![seed.network().local_address().to_string()];
        Member::start(self.options(name, Startup::Join { seeds, token })).await
    }

    /// Joins with a token created by `seed`.
    pub async fn join(&self, name: &str, seed: &Member) -> Member {
        let (token, _) = seed.create_join_token(Duration::from_secs(60)).await.unwrap();
        let member = self.try_join(name, seed, Some(token)).await.unwrap();
        member.joined().await.unwrap();
        member
    }
}

pub fn bootstrap_startup() -> Startup {
    Startup::Bootstrap {
        cluster: "test".to_owned(),
    }
}

pub fn node(number: u32) -> NodeId {
    NodeId::new(number)
}

/// Waits until the status satisfies `condition`.
pub async fn wait_for_status(member: &Member, condition: impl Fn(&Status) -> bool) -> Status {
    let start = Instant::now();
    loop {
        let status = member.status().await;
        match status {
            Ok(status) if condition(&status) => return status,
            status if start.elapsed() > TIMEOUT => panic!("timed out; last status: {status:?}"),
            _ => sleep(Duration::from_millis(50)).await,
        }
    }
}

pub async fn create_database(member: &Member, name: &str) -> GroupId {
    let (name, slots) = (name.parse().unwrap(), 4.try_into().unwrap());
    match member.change(MetaCommand::CreateDatabase { name, slots }).await {
        Ok(MetaOutcome::Group(group)) => group,
        outcome => panic!("{outcome:?}"),
    }
}

/// A master key made of one repeated digit.
pub fn key(testbed: &Testbed, digit: char) -> Arc<dyn KeyVault> {
    let path = testbed.directory(&format!("key-{digit}"));
    std::fs::write(&path, digit.to_string().repeat(64)).unwrap();
    let only_owner = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    std::fs::set_permissions(&path, only_owner).unwrap();
    Arc::new(MasterKey::from_file(&path).unwrap())
}
