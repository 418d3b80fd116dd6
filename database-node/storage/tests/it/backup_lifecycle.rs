//! Backups to a bucket whose lifecycle rule archives or deletes old objects.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use pliantdb_storage::backup::{backup, restore, verify};
use pliantdb_storage::internal::recovery::Folder;

use crate::backup::random_body;
use crate::encryption::{get, open, put};
use crate::s3::{ARCHIVE_AGE, S3};

const DAY: Duration = Duration::from_secs(86_400);

fn age(path: &Path, by: Duration) {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.for_each(|entry| age(&entry.unwrap().path(), by));
    }
    let file = File::open(path).unwrap();
    file.set_modified(file.metadata().unwrap().modified().unwrap() - by)
        .unwrap();
}

#[test]
fn backup_replaces_archived_objects_and_then_renews_them_in_time() {
    let (s3, root) = (S3::start(), tempfile::tempdir().unwrap());
    let (target, storage) = (s3.target(), open(&root.path().join("data"), None).unwrap());
    let large = random_body(1 << 20);
    put(&storage, "large", &large);
    let sends_all = || backup(&storage, &target).unwrap().sent_bytes > 1 << 19;
    assert!(sends_all());
    age(&s3.files(), ARCHIVE_AGE - DAY);
    assert!(!sends_all());

    age(&s3.files(), DAY);
    let error = verify(&target, None).unwrap_err().to_string();
    assert!(error.contains("InvalidObjectState"), "{error}");
    assert!(sends_all());
    let restored = root.path().join("restored");
    restore(&target, None, &restored).unwrap();
    assert_eq!(get(&open(&restored, None).unwrap(), "large"), Some(large));

    // From now on, the newest backup has no object that is about to be archived.
    for expected in [false, true, false, true] {
        age(&s3.files(), 10 * DAY);
        verify(&target, None).unwrap();
        assert_eq!(sends_all(), expected);
    }
}

#[test]
fn backup_renews_objects_once_one_has_expired() {
    let (s3, data) = (S3::start(), tempfile::tempdir().unwrap());
    let (target, storage) = (s3.target(), open(data.path(), None).unwrap());
    put(&storage, "large", &random_body(1 << 20));
    let sends_all = || backup(&storage, &target).unwrap().sent_bytes > 1 << 19;
    assert!(sends_all());
    age(&s3.files(), 7 * DAY);
    assert!(!sends_all());
    fs::remove_dir_all(s3.files().join("files")).unwrap();
    assert!(sends_all());
    assert!(!sends_all());
    age(&s3.files(), 4 * DAY);
    assert!(sends_all());
}

#[test]
fn archived_block_of_a_cluster_is_uploaded_again() {
    let s3 = S3::start();
    let target = s3.target();
    let store = || {
        Folder::open(&target, "files")
            .unwrap()
            .store(b"block".to_vec())
            .unwrap()
    };
    let file = s3.files().join("files").join(store().checksum);
    for (by, is_uploaded) in [(DAY, false), (ARCHIVE_AGE, true)] {
        age(&file, by);
        store();
        let age = file.metadata().unwrap().modified().unwrap().elapsed().unwrap();
        assert_eq!(age < DAY, is_uploaded);
    }
}
