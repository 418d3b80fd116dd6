use std::sync::mpsc::channel;
use std::time::Duration;

use super::{back_up, flip_bit, inject, refuse, shop};
use crate::layout::catalog::DatabaseId;
use crate::recovery::backup::{BackupError, BackupTarget, Lock, prune};
use crate::recovery::export::with_lease;
use crate::recovery::protocol::{CallError, OpenExport};
use crate::recovery::testing::{MemoryCluster, memory_target, vault};
use crate::recovery::{Client, backup_cluster, restore_into, verify};

#[test]
fn second_backup_uploads_only_the_changed_block_and_the_catalog() {
    for key in [None, Some(1)] {
        let (cluster, target) = (shop(key), memory_target());
        let (first, _) = back_up(&cluster, &target);
        assert_eq!(first.backup.format, 2);
        assert_eq!(first.backup.origin(), Some("00000000000000000000000000000001"));
        assert_eq!(first.backup.master_key.is_some(), key.is_some());
        let is_readable = first.backup.files.iter().any(|file| {
            let bytes = target.get(&format!("files/{}", file.sha256)).unwrap().unwrap();
            bytes.windows(5).any(|text| text == b"items" || text == b"clerk")
        });
        assert_eq!(is_readable, key.is_none());
        cluster.put("shop", "item-7", "null");
        assert_eq!(back_up(&cluster, &target).0.sent_files, 2);
        assert!(cluster.state.lock().exports.is_empty());
    }
}

#[test]
fn interrupted_backup_is_invisible_and_its_blocks_are_reused() {
    let (cluster, target) = (shop(Some(1)), memory_target());
    inject(&cluster, "read-export", 15, refuse);
    backup_cluster(cluster.client(), &target, None, &|_, _| {}).unwrap_err();
    assert!(target.backups().unwrap().is_empty() && cluster.state.lock().exports.is_empty());
    let (report, _) = back_up(&cluster, &target);
    assert!(report.sent_files + 10 < report.backup.files.len(), "{report:?}");
}

#[test]
fn rotated_master_key_yields_a_new_backup_key() {
    let (cluster, target) = (shop(Some(1)), memory_target());
    let (_, old) = back_up(&cluster, &target);
    cluster.state.lock().vault = Some(vault(2));
    let (_, mut new) = back_up(&cluster, &target);
    verify(&target, &old, Some(&vault(1)), &|_, _| {}).unwrap();
    verify(&target, &new, Some(&vault(2)), &|_, _| {}).unwrap();
    new.accounts = old.accounts;
    let error = verify(&target, &new, None, &|_, _| {}).unwrap_err();
    assert!(error.to_string().contains("both the master keys"), "{error}");
}

#[test]
fn lost_export_is_replaced_by_one_whole_snapshot() {
    for error in [
        CallError::Gone(String::new()),
        CallError::Unavailable(String::new()),
    ] {
        let (cluster, target, copy) = (shop(None), memory_target(), MemoryCluster::new(None));
        inject(&cluster, "read-export", 15, move |cluster| {
            for number in 0..100 {
                cluster.put("shop", &format!("item-{number}"), "true");
            }
            cluster.fail_over("shop");
            Err(error.clone())
        });
        let (_, plan) = back_up(&cluster, &target);
        assert_eq!(plan.databases[0].base.database.lineage, 1);
        restore_into(copy.client(), &target, &plan, None, false, &|_, _| {}).unwrap();
        assert_eq!(copy.contents("shop"), cluster.contents("shop"));
    }
}

#[test]
fn only_a_deleted_database_is_left_out() {
    let (cluster, target) = (shop(None), memory_target());
    cluster.intercept(|_, name| match name {
        "open-export" => Err(CallError::Gone("injected".to_owned())),
        _ => Ok(()),
    });
    let error = backup_cluster(cluster.client(), &target, None, &|_, _| {}).unwrap_err();
    assert!(error.to_string().contains("shop"), "{error}");
    inject(&cluster, "read-export", 3, |cluster| {
        cluster.delete("shop");
        Err(CallError::Gone(String::new()))
    });
    assert!(back_up(&cluster, &target).1.databases.is_empty());
}

#[test]
fn retries_an_unavailable_cluster_and_rejects_an_invalid_name() {
    let (cluster, target) = (shop(None), memory_target());
    inject(&cluster, "describe", 0, |_| {
        Err(CallError::Unavailable(String::new()))
    });
    let named = |name| backup_cluster(Client::new(&cluster), &target, Some(name), &|_, _| {});
    assert!(named("a/b").unwrap_err().to_string().contains("a/b"));
    named("daily").unwrap();
    assert_eq!(target.backups().unwrap(), ["daily"]);
}

#[test]
fn lease_is_renewed_while_the_copy_stalls() {
    let cluster = shop(None);
    let request = OpenExport {
        database: DatabaseId::FIRST,
        key: None,
    };
    let (export, _) = cluster.client().call(None, &request, &[]).unwrap();
    let (sender, requests) = channel();
    cluster.intercept(move |_, name| {
        sender.send(name.to_owned()).unwrap();
        Ok(())
    });
    with_lease(cluster.client(), &export, Duration::from_millis(1), || {
        assert!(requests.iter().take(3).all(|name| name == "hold-export"));
        assert_eq!(cluster.state.lock().exports.len(), 1);
    });
    assert!(cluster.state.lock().exports.is_empty());
}

#[test]
fn verify_names_every_damaged_file() {
    for key in [None, Some(1)] {
        let target = memory_target();
        for listed in back_up(&shop(key), &target).0.backup.files {
            let path = format!("files/{}", listed.sha256);
            flip_bit(&target, &path);
            let error = crate::recovery::backup::verify(&target, None).unwrap_err();
            assert!(
                matches!(&error, BackupError::Damaged { file, .. } if *file == listed.path),
                "{error}"
            );
            flip_bit(&target, &path);
        }
        crate::recovery::backup::verify(&target, None).unwrap();
    }
}

#[test]
fn prune_keeps_the_blocks_of_a_running_restore() {
    let root = tempfile::tempdir().unwrap();
    let (cluster, target) = (
        shop(None),
        BackupTarget::open(root.path().to_str().unwrap(), []).unwrap(),
    );
    let (first, old) = back_up(&cluster, &target);
    cluster.put("shop", "item-7", "null");
    back_up(&cluster, &target);
    let lock = Lock::for_restore(&target).unwrap();
    assert!(prune(&target, &[first.backup.id], None).unwrap().is_deferred);
    verify(&target, &old, None, &|_, _| {}).unwrap();
    drop(lock);
    assert_eq!(prune(&target, &[], None).unwrap().files, 2);

    // A file in the folder's place makes it unwritable, even for root.
    std::fs::remove_dir(root.path().join("locks")).unwrap();
    std::fs::write(root.path().join("locks"), "").unwrap();
    assert!(Lock::for_restore(&target).unwrap().is_none());
    crate::recovery::backup::verify(&target, None).unwrap();
}
