//! Backups and restores against an in-memory cluster.

mod backups;
mod blocks;
mod cluster_restores;
mod directory_restores;

use std::sync::atomic::{AtomicUsize, Ordering};

use super::protocol::{CallError, ReadArchive, StartArchive};
use super::testing::{MemoryCluster, vault};
use super::{Catalog, Folder, Plan, Sealed, backup_cluster};
use crate::recovery::backup::{BackupReport, BackupTarget};

/// A cluster with a role, and the database `shop` with 100 documents. `key` selects its master key.
fn shop(key: Option<u8>) -> MemoryCluster {
    let cluster = MemoryCluster::new(key.map(vault));
    cluster.create("shop");
    for number in 0..100 {
        cluster.put("shop", &format!("item-{number}"), &number.to_string());
    }
    cluster
        .state
        .lock()
        .accounts
        .insert_role("clerk".parse().unwrap(), Vec::new());
    cluster.state.lock().named("shop").policy.filter = Some("zone=a".to_owned());
    cluster
}

fn back_up(cluster: &MemoryCluster, target: &BackupTarget) -> (BackupReport, Plan) {
    let report = backup_cluster(cluster.client(), target, None, &|done, total| {
        assert!(done <= total);
    })
    .unwrap();
    let manifest = target.info(Some(&report.backup.id)).unwrap();
    (report, Catalog::read(target, &manifest).unwrap().unwrap().into())
}

/// A plan with a base of `shop`, and the writes that `write` makes after it.
fn archive(cluster: &MemoryCluster, target: &BackupTarget, write: impl FnOnce()) -> Plan {
    let database = cluster.state.lock().named("shop").entry.id;
    let start = StartArchive {
        database,
        owner: 1,
        timeline: 1,
        max_bytes: u64::MAX,
    };
    let (after, _) = cluster.client().call(None, &start, &[]).unwrap();
    cluster.put("shop", "item-0", "\"in the base and the archive\"");
    let (_, mut plan) = back_up(cluster, target);
    write();
    let (shop, folder) = (
        &mut plan.databases[0],
        Folder::open(target, "archive/writes").unwrap(),
    );
    shop.until = cluster.now();
    let mut next = Some(Vec::new());
    while let Some(cursor) = next {
        let (until, key) = (shop.until, shop.base.key.clone());
        let request = ReadArchive {
            database,
            timeline: 1,
            lineage: 0,
            slots: 0.into()..4.into(),
            after,
            until,
            cursor,
            key,
        };
        let (page, list) = cluster.client().call(None, &request, &[]).unwrap();
        if !list.is_empty() {
            let object = folder.store(list).unwrap().in_folder("archive/writes");
            shop.writes.push(Sealed {
                object,
                key: request.key,
            });
        }
        next = page.next;
    }
    plan
}

/// Runs `fault` before one of the requests with this name, counted from 0.
fn inject(
    cluster: &MemoryCluster,
    request: &'static str,
    number: usize,
    fault: impl Fn(&MemoryCluster) -> Result<(), CallError> + Send + Sync + 'static,
) {
    let count = AtomicUsize::new(0);
    cluster.intercept(move |cluster, name| {
        if name == request && count.fetch_add(1, Ordering::Relaxed) == number {
            fault(cluster)?;
        }
        Ok(())
    });
}

fn refuse(_: &MemoryCluster) -> Result<(), CallError> {
    Err(CallError::Refused("injected".to_owned()))
}

/// Damages an object, or repairs it on the second call.
fn flip_bit(target: &BackupTarget, path: &str) {
    let mut bytes = target.get(path).unwrap().unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    target.put(path, bytes).unwrap();
}

/// A JSON string of 200 kB.
fn large_body(number: usize) -> String {
    format!("\"{}\"", format!("{number:04}").repeat(50_000))
}
