//! Backups, restores and the archive in MinIO, with the client, a node or MinIO killed in the middle of a transfer.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use pliantdb_conformance::ports::reserved_address;
use serde_json::Value;
use tempfile::TempDir;

use super::commands::{Process, Store};
use super::data::{DOCUMENTS, MIDWAY, contents, fill, shop};
use super::gate::Gate;
use super::{assert_not_served, between_writes, get, wait_for};
use crate::cluster::nodes::ProcessCluster;

const ACCESS_KEY: &str = "backups";
const SECRET_KEY: &str = "a-secret-of-the-store";

/// A server with the bucket `backups`, behind a gate.
struct Minio {
    process: Option<Child>,
    address: SocketAddr,
    gate: Gate,
    home: TempDir,
}

impl Minio {
    fn start() -> Self {
        let address = reserved_address();
        let mut minio = Self {
            process: None,
            address,
            gate: Gate::new(&[address]),
            home: tempfile::tempdir().unwrap(),
        };
        minio.restart();
        let mut curl = Command::new("curl");
        curl.args([
            "--silent",
            "--fail-with-body",
            "--noproxy",
            "*",
            "--request",
            "PUT",
        ])
        .args([
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "--user",
            &format!("{ACCESS_KEY}:{SECRET_KEY}"),
        ])
        .args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
        .arg(format!("http://{address}/backups"));
        wait_for(|| curl.output().unwrap(), |output| output.status.success());
        minio
    }

    fn restart(&mut self) {
        self.kill();
        let mut command =
            Command::new(std::env::var("PLIANT_MINIO").expect("e2e/test recovery sets PLIANT_MINIO"));
        command
            .args(["server", "--quiet", "--address", &self.address.to_string()])
            .arg(self.home.path().join("data"));
        command.env_clear().env("HOME", self.home.path()).envs([
            ("MINIO_ROOT_USER", ACCESS_KEY),
            ("MINIO_ROOT_PASSWORD", SECRET_KEY),
            ("MINIO_UPDATE", "off"),
            ("MINIO_BROWSER", "off"),
        ]);
        self.process = Some(command.stdin(Stdio::null()).spawn().unwrap());
        get(self.address, "/minio/health/cluster");
    }

    fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// With an endpoint and static credentials, the client contacts no other address.
    fn store(&self, bucket: &str, secret_key: &str) -> Store {
        let mut store = Store::directory();
        store.location = format!("s3://{bucket}/cluster");
        store.environment = vec![
            ("AWS_ENDPOINT", self.gate.urls()),
            ("AWS_ALLOW_HTTP", "true".to_owned()),
            ("AWS_REGION", "us-east-1".to_owned()),
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", secret_key.to_owned()),
        ];
        store
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        self.kill();
    }
}

#[derive(Clone, Copy)]
enum Victim {
    Client,
    Node,
    Store,
}

impl Victim {
    /// Kills the victim, opens the gate, and calls `finish` with the running client, or with `None` if that was the victim. A
    /// node stays down until `finish` returns.
    fn kill<C, T>(
        self,
        client: C,
        cluster: &mut ProcessCluster,
        minio: &mut Minio,
        finish: impl FnOnce(Option<C>) -> T,
    ) -> T {
        let (mut client, mut node) = (Some(client), None);
        match self {
            Self::Client => client = None,
            Self::Node => node = Some(cluster.kill_leader("shop")),
            Self::Store => minio.restart(),
        }
        minio.gate.open();
        let result = finish(client);
        if let Some(index) = node {
            cluster.restart(&[index]);
            cluster.settle();
        }
        result
    }
}

fn assert_transfers_survive(victim: Victim) {
    let ((mut cluster, written), mut minio) = (shop(3, 4), Minio::start());
    let (store, urls) = (minio.store("backups", SECRET_KEY), cluster.urls());

    let back_up = || store.backup(&urls, &["--verify"]);
    let held = Process::held_at(&minio.gate, back_up);
    victim.kill(held, &mut cluster, &mut minio, |client| {
        if client.is_none() {
            store.restore(&["--verify"]).fails("no backup");
        }
        client.unwrap_or_else(back_up).succeeds()
    });

    let restore = || store.restore_copy(&urls, &[]);
    let held = Process::held_at(&minio.gate, restore);
    assert_not_served(&cluster, "copy");
    victim.kill(held, &mut cluster, &mut minio, |client| {
        client.unwrap_or_else(restore).succeeds()
    });
    for node in &cluster.nodes {
        assert_eq!(contents(node.address, "copy"), written);
    }
    cluster.delete("copy");

    let held = store.archive(&urls, &[]);
    minio.gate.close_after(MIDWAY);
    let (uploading, time) = (fill(cluster.http(), "shop", 0..DOCUMENTS), between_writes());
    wait_for(|| minio.gate.is_closed(), |is_closed| *is_closed);
    let latest = fill(cluster.http(), "shop", 0..8);
    victim.kill(held, &mut cluster, &mut minio, |client| {
        let archiver = client.unwrap_or_else(|| store.archive(&urls, &[]));
        archiver.catch_up();
        assert_eq!(archiver.status()["lastGap"], Value::Null);
        archiver.terminate();
    });
    assert_eq!(store.restored_at(&cluster, time), uploading);
    assert_eq!(store.restored(&cluster, &[]), latest);
}

#[test]
#[ignore = "needs MinIO: run e2e/test recovery"]
fn transfers_resume_after_the_client_is_killed() {
    assert_transfers_survive(Victim::Client);
}

#[test]
#[ignore = "needs MinIO: run e2e/test recovery"]
fn transfers_continue_when_a_node_is_killed() {
    assert_transfers_survive(Victim::Node);
}

#[test]
#[ignore = "needs MinIO: run e2e/test recovery"]
fn transfers_continue_when_the_store_is_killed() {
    assert_transfers_survive(Victim::Store);
}

#[test]
#[ignore = "needs MinIO: run e2e/test recovery"]
fn only_a_reachable_empty_location_counts_as_missing() {
    let mut minio = Minio::start();
    let start_empty = |store: &Store| {
        store.restore(&[
            "--data",
            &store.scratch("data"),
            "--seed",
            "--if-missing=start-empty",
        ])
    };
    let empty = minio.store("backups", SECRET_KEY);
    assert_eq!(start_empty(&empty).succeeds()["missing"], true);
    empty
        .restore(&["--data", &empty.scratch("data")])
        .fails("no backup");
    start_empty(&minio.store("no-such-bucket", SECRET_KEY)).fails("no-such-bucket");
    let denied = start_empty(&minio.store("backups", "a-wrong-secret")).fails(&empty.location);
    assert!(!denied.contains("a-wrong-secret"), "{denied}");
    minio.kill();
    start_empty(&empty).fails(&empty.location);
}
