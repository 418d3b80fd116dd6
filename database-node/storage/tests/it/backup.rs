//! Backup and restore, to a directory and to S3.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pliantdb_core::{Body, DatabaseName, Precondition};
use pliantdb_storage::backup::{BackupError, BackupTarget, backup, restore, verify};
use pliantdb_storage::{AsyncStorage, Storage, StorageError};

use crate::encryption::{content, files_with, get, master_key, open, put};
use crate::s3::S3;

pub(crate) fn local(path: &Path) -> BackupTarget {
    BackupTarget::open(path.to_str().unwrap(), []).unwrap()
}

/// A pseudo-random body that compresses poorly, so that files reach the intended size.
pub(crate) fn random_body(bytes: usize) -> String {
    let mut seed = 7u64;
    let mut text = String::with_capacity(bytes + 2);
    text.push('"');
    while text.len() < bytes {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        text.push(char::from(b'a' + u8::try_from(seed >> 60).unwrap()));
    }
    text.push('"');
    text
}

/// The checks that every backup target must pass. The target stores its objects as files under `files`.
fn backs_up_and_restores(target: &BackupTarget, files: &Path) {
    let root = tempfile::tempdir().unwrap();
    let (data, restored) = (root.path().join("data"), root.path().join("restored"));
    assert!(matches!(
        restore(target, None, &restored),
        Err(BackupError::None { .. })
    ));
    let storage = open(&data, None).unwrap();
    put(&storage, "ada", "1815");
    // Large enough for several parts.
    let large = random_body(24 << 20);
    put(&storage, "large", &large);
    let first = backup(&storage, target).unwrap();
    assert_eq!(first.sent_files, first.backup.files.len());
    assert_eq!(first.sent_bytes, first.backup.bytes());
    assert!(first.backup.files.iter().any(|file| file.size > 16 << 20));

    // The second backup is incremental.
    put(&storage, "ada", "1852");
    put(&storage, "later", "1");
    let second = backup(&storage, target).unwrap();
    assert!(
        second.backup.bytes() > 16 << 20 && second.sent_bytes < 1 << 20,
        "{second:?}"
    );
    assert!(second.backup.files.len() > second.sent_files);
    assert_eq!(
        target.backups().unwrap(),
        [first.backup.id.clone(), second.backup.id.clone()]
    );
    assert!(!data.join("backup").exists());
    drop(storage);

    assert_eq!(
        restore(target, Some(&first.backup.id), &restored),
        Ok(first.backup.clone())
    );
    let old = open(&restored, None).unwrap();
    assert_eq!(
        (get(&old, "ada").as_deref(), get(&old, "later")),
        (Some("1815"), None)
    );
    assert_eq!(get(&old, "large"), Some(large));
    // The restored storage diverges from the original and can back up to the same target.
    put(&old, "ada", "-1");
    let third = backup(&old, target).unwrap();
    drop(old);

    let newest = root.path().join("newest");
    // The original has a later backup than the one that was restored, so the caller must choose.
    let ambiguous = restore(target, None, &newest).unwrap_err();
    assert!(ambiguous.to_string().contains("several clusters"), "{ambiguous}");
    assert_eq!(restore(target, Some(&third.backup.id), &newest), Ok(third.backup));
    assert_eq!(get(&open(&newest, None).unwrap(), "ada").as_deref(), Some("-1"));
    let new = root.path().join("second");
    restore(target, Some(&second.backup.id), &new).unwrap();
    let new = open(&new, None).unwrap();
    assert_eq!(
        (get(&new, "ada").as_deref(), get(&new, "later").as_deref()),
        (Some("1852"), Some("1"))
    );

    let unknown = verify(target, Some("20200101T000000.000Z-0000")).unwrap_err();
    assert!(unknown.to_string().contains(&second.backup.id), "{unknown}");

    // Remove and corrupt each file in turn.
    let id = Some(first.backup.id.as_str());
    for file in &first.backup.files {
        let (object, moved) = (files.join("files").join(&file.sha256), root.path().join("away"));
        let attempt = root.path().join("attempt");
        let refused = |expected: &str| {
            for error in [
                verify(target, id).unwrap_err(),
                restore(target, id, &attempt).unwrap_err(),
            ] {
                let (BackupError::Missing {
                    file: name, object, ..
                }
                | BackupError::Damaged {
                    file: name, object, ..
                }) = &error
                else {
                    panic!("{error}")
                };
                assert!(*name == file.path && object.ends_with(&file.sha256), "{error}");
                assert!(error.to_string().contains(expected), "{error}");
                assert!(!attempt.exists(), "a failed restore leaves no directory");
            }
        };
        fs::rename(&object, &moved).unwrap();
        refused("missing");
        let mut bytes = fs::read(&moved).unwrap();
        fs::write(&object, [&bytes[..], b"x"].concat()).unwrap();
        refused(", expected ");
        // The WAL file is empty, so it has no byte to flip.
        if !bytes.is_empty() {
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            fs::write(&object, &bytes).unwrap();
            refused("checksum");
        }
        fs::rename(&moved, &object).unwrap();
    }
    verify(target, id).unwrap();
    let manifest = files.join("backups").join(format!("{}.json", first.backup.id));
    let text = fs::read_to_string(&manifest).unwrap();
    fs::write(&manifest, text.replace("FORMAT", "FORMAX")).unwrap();
    let error = verify(target, id).unwrap_err();
    assert!(matches!(error, BackupError::Manifest { .. }), "{error}");
    fs::remove_file(&manifest).unwrap();
    assert!(matches!(verify(target, id), Err(BackupError::Unknown { .. })));
}

#[test]
fn to_a_directory() {
    let root = tempfile::tempdir().unwrap();
    let location = root.path().join("not/yet/there");
    backs_up_and_restores(&local(&location), &location);
}

#[test]
fn to_s3() {
    let s3 = S3::start();
    backs_up_and_restores(&s3.target(), &s3.files());
}

#[test]
fn target_error_omits_secret() {
    let root = tempfile::tempdir().unwrap();
    let storage = open(&root.path().join("data"), None).unwrap();
    let s3 = S3::start();
    for (target, cause) in [
        (s3.open("a wrong secret"), "SignatureDoesNotMatch"),
        (s3.target_with_tls(), "InvalidContentType"),
        (S3::unreachable_target(), "Connection refused"),
    ] {
        let error = backup(&storage, &target).unwrap_err();
        assert!(matches!(error, BackupError::Target { .. }), "{error}");
        assert!(!error.to_string().contains("secret"), "{error}");
        assert!(error.to_string().contains(cause), "{error}");
        assert!(!root.path().join("data/backup").exists());
    }
    for location in ["s4://x/y", "s3://", "http:// /", "file:///proc/x/y", "/proc/x"] {
        let opened = BackupTarget::open(location, []);
        let error = opened.and_then(|target| backup(&storage, &target)).unwrap_err();
        let text = error.to_string();
        assert!(text.contains(location) || location.starts_with("file"), "{text}");
    }
    let error = BackupTarget::open("s3://ada:engine@bucket/x", []).unwrap_err();
    assert!(!error.to_string().contains("engine"), "{error}");
}

#[test]
fn backup_is_consistent_under_concurrent_writes() {
    let root = tempfile::tempdir().unwrap();
    let (data, location) = (root.path().join("data"), root.path().join("backups"));
    let storage = open(&data, None).unwrap();
    let target = local(&location);
    let (stop, mut ids) = (AtomicBool::new(false), Vec::new());
    let write = |storage: &Storage| {
        let database = storage.get(&DatabaseName::default_database()).unwrap();
        let mut n = 0u32;
        while !stop.load(Ordering::Relaxed) {
            // Always write both documents, in this order.
            for id in ["first", "second"] {
                let body = Body::parse(format!("{n}").into_bytes()).unwrap();
                database
                    .put(
                        &"people".parse().unwrap(),
                        &id.parse().unwrap(),
                        body,
                        Precondition::None,
                    )
                    .unwrap();
            }
            n += 1;
        }
        n
    };
    let written = std::thread::scope(|scope| {
        let writing = scope.spawn(|| write(&storage));
        for _ in 0..5 {
            ids.push(backup(&storage, &target).unwrap().backup.id);
        }
        stop.store(true, Ordering::Relaxed);
        writing.join().unwrap()
    });
    assert!(written > 5);
    for (n, id) in ids.iter().enumerate() {
        let restored = root.path().join(n.to_string());
        restore(&target, Some(id), &restored).unwrap();
        let restored = open(&restored, None).unwrap();
        let read = |id| get(&restored, id).map_or(-1, |body| body.parse::<i64>().unwrap());
        let (first, second) = (read("first"), read("second"));
        assert!(first == second || first == second + 1, "{first} {second}");
    }
}

#[test]
fn an_encrypted_directory_stays_encrypted() {
    let root = tempfile::tempdir().unwrap();
    let (data, location) = (root.path().join("data"), root.path().join("backups"));
    let storage = open(&data, Some(master_key(1))).unwrap();
    put(&storage, "ada", r#""the analytical engine""#);
    let target = local(&location);
    let manifest = backup(&storage, &target).unwrap().backup;
    assert_eq!(manifest.master_key, Some(master_key(1).key_id()));
    assert_eq!(files_with(&location, "analytical"), Vec::<String>::new());
    let restored = root.path().join("restored");
    restore(&target, None, &restored).unwrap();
    assert!(matches!(open(&restored, None), Err(StorageError::Encryption(_))));
    let restored = open(&restored, Some(master_key(1))).unwrap();
    assert_eq!(
        get(&restored, "ada").as_deref(),
        Some(r#""the analytical engine""#)
    );
}

#[test]
fn restore_requires_empty_directory() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    let storage = open(&data, None).unwrap();
    let target = local(&root.path().join("backups"));
    backup(&storage, &target).unwrap();
    let before = content(&data);
    assert!(matches!(
        restore(&target, None, &data),
        Err(BackupError::NotEmpty { .. })
    ));
    assert!(before == content(&data));
    let empty = root.path().join("empty");
    fs::create_dir_all(empty.join("lost+found")).unwrap();
    restore(&target, None, &empty).unwrap();
    drop(open(&empty, None).unwrap());
}

#[test]
fn interrupted_restore_cannot_be_opened_and_can_be_repeated() {
    let root = tempfile::tempdir().unwrap();
    let target = local(&root.path().join("backups"));
    backup(&open(&root.path().join("data"), None).unwrap(), &target).unwrap();
    let restored = root.path().join("restored");
    restore(&target, None, &restored).unwrap();
    // Simulate a power failure just before the restore's final rename.
    fs::rename(restored.join("FORMAT"), restored.join("FORMAT.restored")).unwrap();
    assert!(matches!(
        open(&restored, None),
        Err(StorageError::ForeignDirectory { .. })
    ));
    restore(&target, None, &restored).unwrap();
    drop(open(&restored, None).unwrap());
}

#[test]
fn backups_are_exclusive_and_reopen_removes_leftovers() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    let leftover: PathBuf = data.join("backup/state");
    let storage = open(&data, None).unwrap();
    let target = local(&root.path().join("backups"));
    fs::create_dir_all(&leftover).unwrap();
    assert!(matches!(
        backup(&storage, &target),
        Err(BackupError::Running { .. })
    ));
    drop(storage);
    let storage = open(&data, None).unwrap();
    assert!(!leftover.exists());
    backup(&storage, &target).unwrap();
}

#[test]
fn async_programs_back_up_on_a_blocking_thread() {
    let root = tempfile::tempdir().unwrap();
    let (data, location) = (root.path().join("data"), root.path().join("backups"));
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .build()
        .unwrap();
    runtime.block_on(async {
        let storage = AsyncStorage::open(&data).await.unwrap();
        // The target must be safe to open and drop on an async thread.
        let target = Arc::new(local(&location));
        let (source, to) = (storage.clone(), Arc::clone(&target));
        let manifest = tokio::task::spawn_blocking(move || backup(source.blocking(), &to)).await;
        manifest.unwrap().unwrap();
    });
    verify(&local(&location), None).unwrap();
}
