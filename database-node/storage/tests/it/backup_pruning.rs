//! Deleting backups, beside running and interrupted ones.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::time::{Duration, SystemTime};

use pliantdb_core::sync::Mutex;
use pliantdb_storage::backup::{
    BackupError, BackupFile, BackupInfo, BackupTarget, backup, prune, restore, verify,
};
use pliantdb_storage::internal::backup::{prepare, upload, upload_concurrently};

use crate::backup::{local, random_body};
use crate::encryption::{open, put};
use crate::s3::S3;

fn names(folder: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(folder).into_iter().flatten();
    entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect()
}

fn back_up_directory(directory: &Path, target: &BackupTarget) -> BackupInfo {
    backup(&open(directory, None).unwrap(), target).unwrap().backup
}

fn prunes_only_unreferenced_files(target: &BackupTarget, root: &Path) {
    let data = tempfile::tempdir().unwrap();
    let storage = open(data.path(), None).unwrap();
    put(&storage, "ada", "1815");
    let first = backup(&storage, target).unwrap().backup;
    put(&storage, "alan", "1912");
    let second = backup(&storage, target).unwrap().backup;
    fs::write(root.join("files/README"), "not ours").unwrap();

    let report = prune(target, &[first.id.clone(), "unknown".into()], None).unwrap();
    assert!(report.backups == [first.id] && report.files > 0, "{report:?}");
    let needed = second.files.iter().map(|file| file.sha256.clone());
    assert_eq!(
        names(&root.join("files")),
        needed.chain(["README".into()]).collect()
    );
    verify(target, Some(&second.id)).unwrap();

    // A running backup relies on the files of one that is deleted meanwhile.
    put(&storage, "grace", "1906");
    let prepared = prepare(&storage).unwrap();
    let open_file = |file: &BackupFile| {
        let pruning = || prune(target, std::slice::from_ref(&second.id), None).unwrap();
        assert!(pruning().is_deferred);
        File::open(prepared.directory().join(&file.path))
    };
    let third = upload(prepared.manifest().clone(), target, open_file, |_| {}).unwrap();
    assert!(third.sent_files < third.backup.files.len());
    assert!(!prune(target, &[], None).unwrap().is_deferred);
    assert_eq!(target.backups().unwrap(), std::slice::from_ref(&third.backup.id));
    verify(target, None).unwrap();

    // Without a readable manifest, its files are unknown.
    let before = names(&root.join("files"));
    fs::write(root.join(format!("backups/{}.json", third.backup.id)), "{").unwrap();
    assert!(matches!(
        prune(target, &[], None),
        Err(BackupError::Manifest { .. })
    ));
    assert_eq!(names(&root.join("files")), before);
    assert_eq!(names(&root.join("locks")), BTreeSet::new());
}

#[test]
fn prunes_a_directory() {
    let root = tempfile::tempdir().unwrap();
    prunes_only_unreferenced_files(&local(root.path()), root.path());
}

#[test]
fn prunes_s3() {
    let s3 = S3::start();
    prunes_only_unreferenced_files(&s3.target(), &s3.files());
}

#[test]
fn keeps_older_backups_if_the_newest_is_incomplete() {
    let root = tempfile::tempdir().unwrap();
    let location = root.path().join("backups");
    let (target, storage) = (local(&location), open(&root.path().join("data"), None).unwrap());
    let older = backup(&storage, &target).unwrap().backup;
    put(&storage, "ada", "1815");
    let newest = backup(&storage, &target).unwrap().backup;
    let is_own = |file: &&BackupFile| older.files.iter().all(|other| other.sha256 != file.sha256);
    fs::remove_file(
        location
            .join("files")
            .join(&newest.files.iter().find(is_own).unwrap().sha256),
    )
    .unwrap();
    let refused = prune(&target, std::slice::from_ref(&older.id), None);
    assert!(matches!(refused, Err(BackupError::Missing { .. })), "{refused:?}");
    verify(&target, Some(&older.id)).unwrap();
}

#[test]
fn leftovers_of_killed_processes_expire() {
    let root = tempfile::tempdir().unwrap();
    let (location, unfinished) = (root.path().join("backups"), format!("files/{}#1", "a".repeat(64)));
    for name in ["locks/backup-1", "locks/prune-1", &unfinished] {
        let path = location.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let file = File::create(path).unwrap();
        file.set_modified(SystemTime::now() - Duration::from_secs(600))
            .unwrap();
    }
    let target = local(&location);
    backup(&open(&root.path().join("data"), None).unwrap(), &target).unwrap();
    assert!(!prune(&target, &[], None).unwrap().is_deferred);
    assert!(names(&location.join("locks")).is_empty() && !location.join(unfinished).exists());
    verify(&target, None).unwrap();
}

#[test]
fn truncated_or_corrupt_source_leaves_no_backup_and_no_wrong_file() {
    let (s3, data) = (S3::start(), tempfile::tempdir().unwrap());
    let (target, storage) = (s3.target(), open(data.path(), None).unwrap());
    put(&storage, "large", &random_body(10 << 20));
    let prepared = prepare(&storage).unwrap();
    let manifest = prepared.manifest();
    let large = manifest.files.iter().max_by_key(|file| file.size).unwrap();
    assert!(large.size > 9 << 20);
    for padding in [0, u64::MAX] {
        let open_file = |file: &BackupFile| {
            let source = File::open(prepared.directory().join(&file.path))?;
            Ok(source.take(9 << 20).chain(io::repeat(0).take(padding)))
        };
        for error in [
            upload(manifest.clone(), &target, open_file, |_| {}).unwrap_err(),
            upload_concurrently(manifest.clone(), &target, open_file, |_, _| {}).unwrap_err(),
        ] {
            assert!(error.to_string().contains(&large.path), "{error}");
        }
        assert!(target.backups().unwrap().is_empty());
        assert!(!names(&s3.files().join("files")).contains(&large.sha256));
    }
    let resumed = prepared.upload(&target).unwrap();
    assert!(resumed.sent_files < manifest.files.len());
    verify(&target, None).unwrap();
}

#[test]
fn concurrent_upload_sends_equal_files_once_and_reports_every_byte() {
    let (s3, root) = (S3::start(), tempfile::tempdir().unwrap());
    let storage = open(&root.path().join("data"), None).unwrap();
    put(&storage, "large", &random_body(10 << 20));
    let prepared = prepare(&storage).unwrap();
    let mut manifest = prepared.manifest().clone();
    let mut copy = manifest
        .files
        .iter()
        .max_by_key(|file| file.size)
        .unwrap()
        .clone();
    copy.path.push('2');
    manifest.files.push(copy);
    for target in [s3.target(), local(&root.path().join("backups"))] {
        let reported = Mutex::new(Vec::new());
        let open_file = |file: &BackupFile| File::open(prepared.directory().join(&file.path));
        let progress = |done, _| reported.lock().push(done);
        let report = upload_concurrently(manifest.clone(), &target, open_file, progress).unwrap();
        assert_eq!(report.sent_bytes, prepared.manifest().bytes());
        let reported = reported.into_inner();
        assert!(
            reported.is_sorted() && reported.last() == Some(&manifest.bytes()),
            "{reported:?}"
        );
        verify(&target, None).unwrap();
    }
}

#[test]
fn newest_backup_is_restored_only_along_one_line_of_restores() {
    let root = tempfile::tempdir().unwrap();
    let target = local(&root.path().join("backups"));
    let back_up = |name| back_up_directory(&root.path().join(name), &target);
    let mut newest = back_up("first");
    for name in ["second", "third"] {
        assert_eq!(restore(&target, None, &root.path().join(name)), Ok(newest));
        newest = back_up(name);
    }
    let empty = back_up("empty");
    let refused = restore(&target, None, &root.path().join("fourth"))
        .unwrap_err()
        .to_string();
    for backup in [&newest, &empty] {
        assert!(refused.contains(backup.origin().unwrap()), "{refused}");
    }
    restore(&target, Some(&newest.id), &root.path().join("fourth")).unwrap();
}

#[test]
fn copy_does_not_replace_a_source_that_has_a_newer_backup() {
    let root = tempfile::tempdir().unwrap();
    let target = local(&root.path().join("backups"));
    let back_up = |name| back_up_directory(&root.path().join(name), &target);
    back_up("production");
    restore(&target, None, &root.path().join("copy")).unwrap();
    let newest = [back_up("production"), back_up("copy")];
    let refused = restore(&target, None, &root.path().join("restored"))
        .unwrap_err()
        .to_string();
    for backup in &newest {
        assert!(refused.contains(backup.origin().unwrap()), "{refused}");
    }
}

#[test]
fn origin_survives_a_restart_but_not_a_restore() {
    let root = tempfile::tempdir().unwrap();
    let target = local(&root.path().join("backups"));
    let store = |id: &str, directory: &str, has_origin: bool| {
        let storage = open(&root.path().join(directory), None).unwrap();
        let prepared = prepare(&storage).unwrap();
        let mut manifest = prepared.manifest().clone();
        manifest.id = id.into();
        manifest
            .files
            .retain(|file| has_origin || !file.path.starts_with("ORIGIN"));
        let open_file = |file: &BackupFile| File::open(prepared.directory().join(&file.path));
        upload(manifest, &target, open_file, |_| {}).unwrap().backup
    };
    // As versions up to 0.1.1 write them.
    store("1", "data", false);
    let unknown = store("2", "data", false);
    store("3", "data", true);
    let original = store("4", "data", true);
    restore(&target, None, &root.path().join("copy")).unwrap();
    store("5", "copy", true);

    let origins = target.origins(&original).unwrap();
    assert_eq!(origins.same, ["3", "4"]);
    assert_eq!(origins.others, [vec!["5"], vec!["2", "1"]]);
    assert_eq!(target.origins(&unknown).unwrap().same, ["1", "2"]);
}
