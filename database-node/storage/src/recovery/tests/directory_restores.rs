use std::fs;
use std::path::Path;
use std::sync::Arc;

use super::{archive, back_up, flip_bit, large_body, shop};
use crate::check::check;
use crate::encryption::{EncryptionError, KeyVault};
use crate::opening::node::{DirectoryConversion, NodeDirectory, NodeOptions, Opened};
use crate::opening::open_restored;
use crate::recovery::backup::{BackupError, restore};
use crate::recovery::testing::{MemoryCluster, memory_target, vault};
use crate::recovery::{restore_directory, restore_seed, seed_note};
use crate::resources::memory::MemoryPlan;
use crate::{Options, Storage, StorageError};

fn options(key: Option<u8>) -> Options {
    Options {
        memory_limit: Some(64 << 20),
        min_free_space: Some(0),
        encryption: key.map(|key| Arc::new(vault(key)) as Arc<dyn KeyVault>),
        ..Options::default()
    }
}

fn assert_restored(path: &Path, key: Option<u8>, source: &MemoryCluster) {
    let expected = source.contents("shop").unwrap();
    let report = check(path, options(key).encryption.as_deref()).unwrap();
    assert!(report.is_sound(), "{report:?}");
    assert_eq!(report.databases[0].documents, expected.len() as u64);
    let storage = Storage::open_with(path, options(key)).unwrap();
    assert_eq!(*storage.accounts().current().1, source.state.lock().accounts);
    let database = storage.get(&"shop".parse().unwrap()).unwrap();
    for (id, body) in expected {
        let found = database
            .get(&"items".parse().unwrap(), &id.parse().unwrap())
            .unwrap();
        assert!(found.unwrap().body.as_str() == body, "{id}");
    }
    assert!(!path.join("unpacking").exists());
}

fn bootstrap(path: &Path, encryption: Option<&dyn KeyVault>) -> Box<DirectoryConversion> {
    let options = NodeOptions {
        encryption,
        memory: MemoryPlan::for_limit(64 << 20),
        may_grow: true,
    };
    match NodeDirectory::open(path, options).unwrap() {
        Opened::Growing(conversion) => conversion,
        Opened::Node(_) => panic!("the directory is not standalone"),
    }
}

#[test]
fn ingests_the_base_and_applies_archived_writes() {
    for key in [None, Some(1)] {
        let (cluster, target, root) = (shop(key), memory_target(), tempfile::tempdir().unwrap());
        for number in 0..30 {
            cluster.put("shop", &format!("item-{number}"), &large_body(number));
        }
        cluster.put("shop", "item-50", &format!("[{0},{0}]", large_body(50)));
        if key.is_some() {
            cluster.repack("shop", &[0, 100, 256]);
        }
        let plan = archive(&cluster, &target, || {
            cluster.remove("shop", "item-1");
            cluster.repack("shop", &[0, 256]);
            cluster.put("shop", "item-2", "true");
        });
        let master_key = options(key).encryption;
        restore_directory(&target, &plan, master_key.as_deref(), root.path(), &|_, _| {}).unwrap();
        assert_restored(root.path(), key, &cluster);
        let conversion = bootstrap(root.path(), master_key.as_deref());
        assert_eq!(conversion.placement_filters().unwrap()[0].1, "zone=a");
        assert!(conversion.contents().timestamp >= plan.databases[0].until);
    }
}

#[test]
fn restore_without_the_key_finishes_at_the_first_open_with_it() {
    let (cluster, target, root) = (shop(Some(1)), memory_target(), tempfile::tempdir().unwrap());
    let (path, (_, plan)) = (root.path(), back_up(&cluster, &target));
    restore(&target, None, path).unwrap();
    assert!(matches!(
        restore(&target, None, path),
        Err(BackupError::NotEmpty { .. })
    ));
    let error = |key| Storage::open_with(path, options(key)).map(drop).unwrap_err();
    assert!(matches!(
        error(None),
        StorageError::Encryption(EncryptionError::KeyMissing { .. })
    ));
    assert!(matches!(
        error(Some(2)),
        StorageError::Encryption(EncryptionError::WrongKey { .. })
    ));

    // A failure midway leaves the same files as a crash.
    let name = plan.objects().last().unwrap().checksum;
    let (object, aside) = (path.join("unpacking").join(&name), path.join("unpacking/aside"));
    fs::rename(&object, &aside).unwrap();
    assert!(error(Some(1)).to_string().contains(&name));
    assert!(!path.join("state").exists());
    fs::rename(&aside, &object).unwrap();
    let stored_plan = fs::read(path.join("unpacking/PLAN")).unwrap();
    assert_restored(path, Some(1), &cluster);

    // As after a crash while the objects were removed.
    fs::create_dir(path.join("unpacking")).unwrap();
    fs::write(path.join("unpacking/PLAN"), stored_plan).unwrap();
    assert_restored(path, Some(1), &cluster);
}

#[test]
fn original_and_packed_backups_restore_with_the_current_format() {
    let (cluster, target) = (shop(None), memory_target());
    for _ in 0..2 {
        let (root, (_, plan)) = (tempfile::tempdir().unwrap(), back_up(&cluster, &target));
        restore_directory(&target, &plan, None, root.path(), &|_, _| {}).unwrap();
        assert_eq!(
            fs::read_to_string(root.path().join("FORMAT")).unwrap(),
            "pliantdb 2\n"
        );
        assert_restored(root.path(), None, &cluster);
        cluster.repack("shop", &[0, 1, 2, 256]);
    }
}

#[test]
fn damaged_block_leaves_no_directory() {
    for key in [None, Some(1)] {
        let (target, root) = (memory_target(), tempfile::tempdir().unwrap());
        let (path, (_, plan)) = (root.path().join("data"), back_up(&shop(key), &target));
        flip_bit(&target, &plan.objects().last().unwrap().path);
        assert!(matches!(
            restore(&target, None, &path),
            Err(BackupError::Damaged { .. })
        ));
        assert!(!path.exists());
    }
}

#[test]
fn seed_reserves_the_names_and_is_never_served_standalone() {
    let (cluster, target, master_key) = (shop(Some(1)), memory_target(), vault(1));
    let (_, plan) = back_up(&cluster, &target);
    let source = &plan.databases[0].base.database;
    for key in [None, Some(&master_key as &dyn KeyVault)] {
        let root = tempfile::tempdir().unwrap();
        restore_seed(&target, &plan, key, root.path(), "report").unwrap();
        assert_eq!(seed_note(root.path()).as_deref(), Some("report"));
        let error = Storage::open_with(root.path(), options(Some(1)))
            .map(drop)
            .unwrap_err();
        assert!(error.to_string().contains("--seed"), "{error}");
        assert!(
            open_restored(root.path(), options(Some(1)))
                .unwrap()
                .names()
                .is_empty()
        );
        let conversion = bootstrap(root.path(), Some(&master_key));
        assert_eq!(conversion.contents().accounts, cluster.state.lock().accounts);
        assert_eq!(
            conversion.reserved_databases().unwrap(),
            [(source.name.clone(), source.policy.clone())]
        );
    }
}
