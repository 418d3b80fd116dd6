//! Behaviour when the disk is nearly full.

use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use pliantdb_cluster::node::{NodeRequest, NodeResponse, Refusal};
use pliantdb_cluster_member::Member;
use pliantdb_core::{Body, Expiry, GroupId, KeyAction, KeyCondition, Operation, WriteAction};
use pliantdb_storage::StorageError;

use crate::testbed::{Testbed, bootstrap_startup, create_database};

const MIB: usize = 1 << 20;

/// A small tmpfs, unmounted on drop.
struct Tmpfs<'p>(&'p Path);

impl<'p> Tmpfs<'p> {
    /// `None` without permission to mount.
    fn new(path: &'p Path, size: &str) -> Option<Self> {
        std::fs::create_dir_all(path).unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"]);
        let mounted = mount.arg(path).output();
        matches!(mounted, Ok(output) if output.status.success()).then_some(Self(path))
    }
}

impl Drop for Tmpfs<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0).output();
    }
}

async fn change_key(member: &Member, group: GroupId, key: usize, action: KeyAction) -> Result<(), Refusal> {
    let action = WriteAction::ChangeKey {
        namespace: "test".parse().unwrap(),
        key: key.to_string().parse().unwrap(),
        action,
    };
    let operation = Operation::write("shop".parse().unwrap(), action, None);
    match member
        .handle()
        .request_async(NodeRequest::Write { group, operation })
        .await
        .unwrap()
    {
        NodeResponse::Written { result, .. } => {
            result.unwrap();
            Ok(())
        }
        NodeResponse::Refused(refusal) => Err(refusal),
        response => panic!("{response:?}"),
    }
}

/// A write of 1 MiB of incompressible data.
fn large_set(key: usize) -> KeyAction {
    let mut text = String::with_capacity(MIB);
    let mut state = key as u64 + 1;
    while text.len() < MIB {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        text.push_str(&format!("{:016x}", state ^ (state >> 29)));
    }
    KeyAction::Set {
        value: Body::of(&text).unwrap(),
        expiry: Expiry::Never,
        condition: KeyCondition::Always,
    }
}

/// Retries a write until it succeeds.
async fn write_with_retries(member: &Member, group: GroupId, key: usize) {
    let start = Instant::now();
    while let Err(refusal) = change_key(member, group, key, large_set(key)).await {
        assert!(start.elapsed() < Duration::from_secs(60), "{refusal}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disk_rejects_writes_until_space_is_freed() {
    let testbed = Testbed::new();
    let path = testbed.directory("first");
    let Some(_disk) = Tmpfs::new(&path, "300m") else {
        eprintln!("skipped: mounting a tmpfs requires root");
        return;
    };
    let mut options = testbed.options("first", bootstrap_startup());
    options.min_free_space = Some(100 << 20);
    let first = Member::start(options).await.unwrap();
    let group = create_database(&first, "shop").await;
    write_with_retries(&first, group, 0).await;
    first.check_disk_space(MIB).unwrap();

    // Another process fills the disk, then frees it.
    let other = path.join("lost+found");
    File::create(&other).unwrap().set_len(0).unwrap();
    std::fs::write(&other, vec![1; 200 * MIB]).unwrap();
    let start = Instant::now();
    let full = first.check_disk_space(0);
    assert!(matches!(full, Err(StorageError::DiskFull { .. })), "{full:?}");
    while change_key(&first, group, 1, large_set(1)).await != Err(Refusal::DiskFull) {
        assert!(start.elapsed() < Duration::from_secs(10));
    }
    std::fs::remove_file(&other).unwrap();
    write_with_retries(&first, group, 1).await;

    // The node's own data fills the disk, and deletes free it.
    let start = Instant::now();
    let mut count = 2;
    let refusal = loop {
        assert!(start.elapsed() < Duration::from_secs(60));
        match (
            first.check_disk_space(MIB),
            change_key(&first, group, count, large_set(count)).await,
        ) {
            (_, Ok(())) => count += 1,
            (Err(_), Err(refusal)) => break refusal,
            (Ok(()), Err(_)) => {}
        }
    };
    assert_eq!(refusal, Refusal::DiskFull);
    assert!(count > 20, "{count}");
    for key in 0..count {
        let delete = KeyAction::Delete {
            condition: KeyCondition::Always,
        };
        change_key(&first, group, key, delete).await.unwrap();
    }
    write_with_retries(&first, group, 0).await;
    first.stop().await.unwrap();
}
