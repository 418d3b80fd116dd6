//! Encryption at rest, as seen through the API and in the raw files.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pliantdb_core::{Body, DatabaseName, Order, Precondition, SlotCount, StorageConnection};
use pliantdb_storage::encryption::{EncryptionError, KeyVault, MasterKey, VaultError};
use pliantdb_storage::internal::SecretKey;
use pliantdb_storage::internal::store::{
    Batch, BatchNumber, Durability, EncryptedStore, Holds, KeyRange, MemorySnapshot, MemoryStore,
    OrderedStore, StoreError,
};
use pliantdb_storage::{Options, Storage, StorageError, rotate_master_key};

use crate::store::{encrypted, everything, largest, rocks};

/// A master key that repeats `byte`, loaded from a file as a user's would be.
pub(crate) fn master_key(byte: u8) -> Arc<dyn KeyVault> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), format!("{byte:02x}").repeat(32)).unwrap();
    Arc::new(MasterKey::from_file(file.path()).unwrap())
}

pub(crate) fn open(path: &Path, key: Option<Arc<dyn KeyVault>>) -> Result<Storage, StorageError> {
    let options = Options {
        memory_limit: Some(64 << 20),
        min_free_space: Some(0),
        encryption: key,
        ..Options::default()
    };
    Storage::open_with(path, options)
}

pub(crate) fn put(storage: &Storage, id: &str, body: &str) {
    let database = storage.get(&DatabaseName::default_database()).unwrap();
    let body = Body::parse(body.as_bytes().to_vec()).unwrap();
    database
        .put(
            &"people".parse().unwrap(),
            &id.parse().unwrap(),
            body,
            Precondition::None,
        )
        .unwrap();
}

pub(crate) fn get(storage: &Storage, id: &str) -> Option<String> {
    let database = storage.get(&DatabaseName::default_database()).unwrap();
    let found = database
        .get(&"people".parse().unwrap(), &id.parse().unwrap())
        .unwrap();
    found.map(|document| document.body.as_str().to_owned())
}

/// The paths of the files that contain `text`.
pub(crate) fn files_with(path: &Path, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(path).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files_with(&path, text));
        } else {
            let bytes = fs::read(&path).unwrap();
            if bytes.windows(text.len()).any(|window| window == text.as_bytes()) {
                found.push(path.display().to_string());
            }
        }
    }
    found
}

#[test]
fn bodies_are_encrypted_on_disk_and_round_trip() {
    for key in [None, Some(master_key(1))] {
        let encrypted = key.is_some();
        let root = tempfile::tempdir().unwrap();
        let storage = open(root.path(), key.clone()).unwrap();
        put(&storage, "ada", r#"{"secret": "the difference engine"}"#);
        let large = format!(r#"{{"large": "{}"}}"#, "an enormous mystery ".repeat(20_000));
        put(&storage, "large", &large);
        storage
            .create(&"second".parse().unwrap(), SlotCount::default())
            .unwrap();

        let visible = |when: &str| {
            for text in ["difference engine", "enormous mystery"] {
                let found = files_with(root.path(), text);
                assert_eq!(found.is_empty(), encrypted, "{text}, {when}: {found:?}");
            }
        };
        visible("in the log");
        assert!(
            !files_with(root.path(), "ada").is_empty(),
            "keys are not encrypted"
        );
        storage.close().unwrap();
        drop(storage);
        visible("in tables and blob files");
        assert!(
            files_with(root.path(), &"01".repeat(32)).is_empty(),
            "the master key is not stored"
        );

        let storage = open(root.path(), key.clone()).unwrap();
        assert_eq!(
            get(&storage, "ada").as_deref(),
            Some(r#"{"secret": "the difference engine"}"#)
        );
        assert_eq!(get(&storage, "large"), Some(large));
        put(&storage, "ada", "1");
        drop(storage);
        assert_eq!(get(&open(root.path(), key).unwrap(), "ada").as_deref(), Some("1"));
    }
}

/// The path and bytes of every file under `path`.
pub(crate) fn content(path: &Path) -> Vec<(String, Vec<u8>)> {
    let mut all = Vec::new();
    for entry in fs::read_dir(path).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            all.extend(content(&path));
        } else {
            all.push((path.display().to_string(), fs::read(&path).unwrap()));
        }
    }
    all.sort();
    all
}

#[test]
fn wrong_key_is_rejected_without_modifying_files() {
    let (plain, encrypted_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    drop(open(plain.path(), None).unwrap());
    drop(open(encrypted_dir.path(), Some(master_key(1))).unwrap());
    let before = (content(plain.path()), content(encrypted_dir.path()));
    let refused = |path: &Path, key| match open(path, key) {
        Err(StorageError::Encryption(error)) => error,
        Err(error) => panic!("{error}"),
        Ok(_) => panic!("the open should have failed"),
    };
    let error = refused(plain.path(), Some(master_key(1)));
    assert_eq!(
        error,
        EncryptionError::NotEncrypted {
            path: plain.path().to_owned()
        }
    );
    let (needed, given) = (master_key(1).key_id(), master_key(2).key_id());
    let path = encrypted_dir.path().to_owned();
    assert_eq!(
        refused(encrypted_dir.path(), None),
        EncryptionError::KeyMissing {
            path: path.clone(),
            needed: needed.clone()
        }
    );
    assert_eq!(
        refused(encrypted_dir.path(), Some(master_key(2))),
        EncryptionError::WrongKey { path, needed, given }
    );
    assert!(before == (content(plain.path()), content(encrypted_dir.path())));

    // A header that names the given key but was wrapped with another.
    let header = encrypted_dir.path().join("ENCRYPTION");
    let text = fs::read_to_string(&header).unwrap();
    let forged = text.replace(&master_key(1).key_id(), &master_key(2).key_id());
    fs::write(&header, forged).unwrap();
    let error = refused(encrypted_dir.path(), Some(master_key(2)));
    assert!(
        matches!(error, EncryptionError::Vault { action: "unwrap", .. }),
        "{error}"
    );
    let damaged = [
        "",
        "pliantdb encryption 2\n",
        text.split("directory-key").next().unwrap(),
        &text.replace("directory-key ", "directory-key x"),
        text.trim_end().strip_suffix(|_: char| true).unwrap(),
    ];
    for damaged in damaged {
        fs::write(&header, damaged).unwrap();
        let error = refused(encrypted_dir.path(), Some(master_key(1)));
        assert!(
            matches!(&error, EncryptionError::Header { path, .. } if path.ends_with("ENCRYPTION")),
            "{damaged:?}: {error}"
        );
    }
    fs::remove_file(&header).unwrap();
    assert!(matches!(
        open(encrypted_dir.path(), Some(master_key(1))),
        Err(StorageError::Incomplete { .. })
    ));
}

#[test]
fn master_key_rotation_does_not_rewrite_data() {
    let root = tempfile::tempdir().unwrap();
    let storage = open(root.path(), Some(master_key(1))).unwrap();
    put(&storage, "ada", "1815");
    assert!(matches!(
        rotate_master_key(root.path(), &*master_key(1), &*master_key(2)),
        Err(StorageError::DirectoryInUse { .. })
    ));
    drop(storage);
    let state = content(&root.path().join("state"));
    let wrong = rotate_master_key(root.path(), &*master_key(3), &*master_key(2)).unwrap_err();
    assert!(
        matches!(wrong, StorageError::Encryption(EncryptionError::WrongKey { .. })),
        "{wrong}"
    );
    rotate_master_key(root.path(), &*master_key(1), &*master_key(2)).unwrap();
    assert!(state == content(&root.path().join("state")));
    assert!(open(root.path(), Some(master_key(1))).is_err());
    let storage = open(root.path(), Some(master_key(2))).unwrap();
    assert_eq!(get(&storage, "ada").as_deref(), Some("1815"));
    drop(storage);
    let missing = root.path().join("nowhere");
    rotate_master_key(&missing, &*master_key(1), &*master_key(2)).unwrap_err();
    assert!(!missing.exists());
}

/// A mock external vault that can be unavailable or unwrap to the wrong key.
struct Vault {
    unavailable: AtomicBool,
    returns_wrong_key: bool,
}

impl KeyVault for Vault {
    fn key_id(&self) -> String {
        "arn:aws:kms:eu-central-1:1:key/2".to_owned()
    }

    fn wrap(&self, secret: &[u8]) -> Result<Vec<u8>, VaultError> {
        Ok(secret.iter().map(|byte| byte ^ 0x5a).collect())
    }

    fn unwrap(&self, wrapped: &[u8]) -> Result<zeroize::Zeroizing<Vec<u8>>, VaultError> {
        if self.unavailable.load(Ordering::Relaxed) {
            return Err(VaultError("it is sealed".to_owned()));
        }
        let mask = if self.returns_wrong_key { 0x11 } else { 0x5a };
        Ok(zeroize::Zeroizing::new(
            wrapped.iter().map(|byte| byte ^ mask).collect(),
        ))
    }
}

#[test]
fn external_vault_holds_master_key() {
    let root = tempfile::tempdir().unwrap();
    let vault = Arc::new(Vault {
        unavailable: AtomicBool::new(false),
        returns_wrong_key: false,
    });
    let storage = open(root.path(), Some(vault.clone())).unwrap();
    put(&storage, "ada", "1815");
    drop(storage);
    assert_eq!(
        get(&open(root.path(), Some(vault.clone())).unwrap(), "ada").as_deref(),
        Some("1815")
    );
    vault.unavailable.store(true, Ordering::Relaxed);
    let error = open(root.path(), Some(vault)).map(|_| ()).unwrap_err();
    assert!(error.to_string().ends_with("it is sealed"), "{error}");

    let faulty = Vault {
        unavailable: AtomicBool::new(false),
        returns_wrong_key: true,
    };
    let new = tempfile::tempdir().unwrap();
    let error = open(new.path(), Some(Arc::new(faulty))).map(|_| ()).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("differs from the key that was wrapped"),
        "{error}"
    );
    assert!(!new.path().join("FORMAT").exists(), "no directory was created");
}

fn write(store: &impl OrderedStore, pairs: &[(&[u8], &[u8])]) {
    let mut batch = Batch::default();
    for (key, value) in pairs {
        batch.put(*key, *value);
    }
    store.write(&batch, Durability::Synced).unwrap();
}

#[test]
fn swapped_and_corrupt_values_name_their_key() {
    let store = encrypted(MemoryStore::default());
    write(
        &store,
        &[
            (b"\0\0\0\x01a", b"first"),
            (b"\0\0\0\x01b", b"other"),
            (b"\0\0\0\x02a", b"third"),
        ],
    );
    let raw = |key: &[u8]| store.inner().get(key, <[u8]>::to_vec).unwrap().unwrap();
    let (first, other) = (raw(b"\0\0\0\x01a"), raw(b"\0\0\0\x01b"));
    assert_eq!(first.len(), b"first".len() + 43, "encryption overhead");
    let faults = [
        (other, "written for another key"),
        (raw(b"\0\0\0\x02a"), "written for another key"),
        ([&first[..20], &[first[20] ^ 1], &first[21..]].concat(), "damaged"),
        (first[..first.len() - 1].to_vec(), "damaged"),
        (first[..2].to_vec(), "cut short"),
        ([&[1, 0, 9], &first[3..]].concat(), "data key 9 of database 1"),
    ];
    for (value, expected) in faults {
        write(store.inner(), &[(b"\0\0\0\x01a", &value)]);
        let scanned = pliantdb_storage::internal::store::Snapshot::scan(
            &store.snapshot(),
            KeyRange::prefixed(b""),
            Order::Ascending,
        )
        .err();
        for error in [store.get(b"\0\0\0\x01a", |_| ()).err(), scanned] {
            let Some(StoreError::Corrupt(text)) = error else {
                panic!("{expected}: {error:?}")
            };
            assert!(
                text.contains(expected) && text.contains(r"\x00\x00\x00\x01a"),
                "{text}"
            );
        }
    }
    write(store.inner(), &[(b"\0\0\0\x01a", &[&[2], &first[1..]].concat())]);
    assert_eq!(
        store.get(b"\0\0\0\x01a", |_| ()),
        Err(StoreError::NewerRecord {
            kind: "encrypted value",
            found: 2,
            supported: 1
        })
    );
}

const WRAPPED: &[u8] = b"\0\0\0\0\x04\0\0\0\x01\0\x01";

#[test]
fn data_keys_are_hidden_protected_and_named_in_errors() {
    let key = SecretKey::generate().unwrap();
    let store = EncryptedStore::open(MemoryStore::default(), key.clone()).unwrap();
    write(&store, &[(b"\0\0\0\x01a", b"1")]);
    assert_eq!(store.get(WRAPPED, |_| ()), Ok(None));
    assert!(store.inner().get(WRAPPED, |_| ()).unwrap().is_some());
    assert_eq!(everything(&store).len(), 1);
    let mut batch = Batch::default();
    batch.put(WRAPPED, *b"mine");
    assert!(matches!(
        store.write(&batch, Durability::Synced),
        Err(StoreError::Engine(_))
    ));

    // A range delete over the data keys' records keeps the keys of the remaining data.
    let mut batch = Batch::default();
    batch.delete_range(KeyRange {
        start: vec![],
        end: Some(b"\0\0\0\x01\0".to_vec()),
    });
    store.write(&batch, Durability::Synced).unwrap();
    let memory = store.into_inner();
    let store = EncryptedStore::open(memory, key.clone()).unwrap();
    assert_eq!(everything(&store), [(b"\0\0\0\x01a".to_vec(), b"1".to_vec())]);

    let memory = store.into_inner();
    let other = EncryptedStore::open(memory, SecretKey::generate().unwrap());
    let error = other.map(|_| ()).unwrap_err();
    assert!(error.to_string().contains("data key 1 of database 1"), "{error}");
}

#[test]
fn deleting_a_database_destroys_its_key() {
    let key = SecretKey::generate().unwrap();
    let store = EncryptedStore::open(MemoryStore::default(), key.clone()).unwrap();
    write(
        &store,
        &[
            (b"\0\0\0\x01a", b"1"),
            (b"\0\0\0\x02a", b"2"),
            (b"\0\0\0\0\x01", b"meta"),
        ],
    );
    let old_value = store
        .inner()
        .get(b"\0\0\0\x01a", <[u8]>::to_vec)
        .unwrap()
        .unwrap();
    let before = store.snapshot();
    let mut batch = Batch::default();
    batch.delete_range(KeyRange::prefixed(b"\0\0\0\x01"));
    store.write(&batch, Durability::Synced).unwrap();
    assert!(store.inner().get(WRAPPED, |_| ()).unwrap().is_none());
    assert_eq!(everything(&store).len(), 2);
    assert_eq!(
        crate::store::entries(&before, KeyRange::prefixed(b"")).len(),
        3,
        "an earlier snapshot can still decrypt its values"
    );
    // Leftover ciphertext stays unreadable, even if the database number is reused.
    write(store.inner(), &[(b"\0\0\0\x01a", &old_value)]);
    assert!(store.get(b"\0\0\0\x01a", |_| ()).is_err());
    write(&store, &[(b"\0\0\0\x01b", b"new")]);
    assert!(store.get(b"\0\0\0\x01a", |_| ()).is_err());
    drop(before);
    let store = EncryptedStore::open(store.into_inner(), key).unwrap();
    assert_eq!(
        store.get(b"\0\0\0\x01b", <[u8]>::to_vec),
        Ok(Some(b"new".to_vec()))
    );
    assert!(store.get(b"\0\0\0\x01a", |_| ()).is_err());
}

#[test]
fn storage_delete_database_destroys_its_key() {
    let root = tempfile::tempdir().unwrap();
    let storage = open(root.path(), Some(master_key(1))).unwrap();
    let second = storage
        .create(&"second".parse().unwrap(), SlotCount::default())
        .unwrap();
    let body = Body::parse(b"1".to_vec()).unwrap();
    second.push(&"people".parse().unwrap(), body).unwrap();
    put(&storage, "ada", "1815");
    let data_keys = || {
        let store = rocks(&root.path().join("state"));
        let all = everything(&store);
        let wrapped = all
            .into_iter()
            .map(|(key, _)| key)
            .filter(|key| key.starts_with(&WRAPPED[..5]));
        wrapped.collect::<Vec<_>>()
    };
    drop((second, storage));
    assert_eq!(
        data_keys().len(),
        3,
        "one for the directory's own records and one per database"
    );
    let storage = open(root.path(), Some(master_key(1))).unwrap();
    storage.delete_database("second").unwrap();
    drop(storage);
    let remaining = data_keys();
    assert!(
        remaining.len() == 2 && remaining.contains(&WRAPPED.to_vec()),
        "{remaining:?}"
    );
    assert_eq!(
        get(&open(root.path(), Some(master_key(1))).unwrap(), "ada").as_deref(),
        Some("1815")
    );
}

/// A store whose next write is applied but reports failure.
struct Failing {
    store: MemoryStore,
    fails: AtomicBool,
}

impl OrderedStore for Failing {
    type Snapshot<'a> = MemorySnapshot;
    type Kept = MemorySnapshot;

    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        self.store.get(key, read)
    }

    fn snapshot(&self) -> MemorySnapshot {
        self.store.snapshot()
    }

    fn keep(holder: Arc<dyn Holds<Self>>) -> MemorySnapshot {
        holder.held().snapshot()
    }

    fn write(&self, batch: &Batch, durability: Durability) -> Result<BatchNumber, StoreError> {
        let written = self.store.write(batch, durability)?;
        if self.fails.swap(false, Ordering::Relaxed) {
            Err(StoreError::NoSpace("of the test".to_owned()))
        } else {
            Ok(written)
        }
    }

    fn sync(&self) -> Result<BatchNumber, StoreError> {
        self.store.sync()
    }

    fn written(&self) -> BatchNumber {
        self.store.written()
    }

    fn durable(&self) -> BatchNumber {
        self.store.durable()
    }
}

#[test]
fn failed_but_applied_batch_keeps_data_keys_consistent() {
    let key = SecretKey::generate().unwrap();
    let failing = Failing {
        store: MemoryStore::default(),
        fails: AtomicBool::new(true),
    };
    let store = EncryptedStore::open(failing, key.clone()).unwrap();
    let mut first = Batch::default();
    first.put(*b"\0\0\0\x01a", *b"1");
    store.write(&first, Durability::Synced).unwrap_err();
    write(&store, &[(b"\0\0\0\x01b", b"2")]);
    store.inner().fails.store(true, Ordering::Relaxed);
    let mut second = Batch::default();
    second.delete_range(KeyRange::prefixed(b"\0\0\0\x01"));
    store.write(&second, Durability::Synced).unwrap_err();
    write(&store, &[(b"\0\0\0\x01c", b"3")]);
    let store = EncryptedStore::open(store.into_inner(), key).unwrap();
    assert_eq!(everything(&store), [(b"\0\0\0\x01c".to_vec(), b"3".to_vec())]);
}

#[test]
fn checksum_detects_corruption_before_decryption() {
    let root = tempfile::tempdir().unwrap();
    let key = SecretKey::generate().unwrap();
    let store = EncryptedStore::open(rocks(root.path()), key.clone()).unwrap();
    for n in 0..200u32 {
        write(&store, &[(&n.to_be_bytes(), &[b'x'; 500])]);
    }
    store.inner().flush().unwrap();
    drop(store);
    let path = largest(root.path(), "sst");
    let mut bytes = fs::read(&path).unwrap();
    let middle = bytes.len() / 3;
    bytes[middle] ^= 1;
    fs::write(&path, bytes).unwrap();
    let error = EncryptedStore::open(rocks(root.path()), key)
        .map(|store| (0..200u32).find_map(|n| store.get(&n.to_be_bytes(), |_| ()).err()))
        .unwrap_or_else(Some);
    assert!(matches!(error, Some(StoreError::Corrupt(_))), "{error:?}");
}
