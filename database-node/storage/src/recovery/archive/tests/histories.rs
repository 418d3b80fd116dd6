//! Several clusters and one location.

use std::sync::Arc;
use std::time::Duration;

use object_store::memory::InMemory;

use super::model::name;
use crate::recovery::archive::{Archiver, Choice, Inventory, Selector, Settings, Time, Writer};
use crate::recovery::backup::checksum::Hasher;
use crate::recovery::backup::upload::upload;
use crate::recovery::backup::{BackupFile, BackupInfo, BackupTarget, origin_file};
use crate::recovery::testing::MemoryCluster;
use crate::recovery::{RecoveryError, backup_cluster};

#[derive(Default)]
struct Location(Arc<InMemory>);

fn id(number: u128) -> String {
    format!("{number:032x}")
}

fn cluster(number: u128) -> Arc<MemoryCluster> {
    let cluster = MemoryCluster::new(None);
    cluster.state.lock().id = number;
    cluster.create("shop");
    Arc::new(cluster)
}

/// With `restored_from`, the cluster was restored just now by that cluster's clock.
fn named(name: &str, restored_from: Option<&MemoryCluster>) -> Writer {
    Writer {
        name: Some(name.to_owned()),
        restored_at: restored_from.map(|source| Time(source.now().millis() + 1)),
        replaces: Vec::new(),
    }
}

fn replacing(number: u128) -> Writer {
    Writer {
        replaces: vec![id(number)],
        ..Writer::default()
    }
}

impl Location {
    fn target(&self, writer: &Writer) -> BackupTarget {
        let target = BackupTarget::new("store".to_owned(), self.0.clone(), "".into());
        target.unwrap().with_writer(writer.clone())
    }

    fn back_up(&self, cluster: &MemoryCluster, writer: &Writer) -> Result<(), RecoveryError> {
        backup_cluster(cluster.client(), &self.target(writer), None, &|_, _| {}).map(drop)
    }

    /// Appends a manifest, and returns the archiver's error.
    fn archive(&self, cluster: &Arc<MemoryCluster>, writer: &Writer) -> Option<String> {
        let settings = Settings {
            interval: Duration::from_secs(300),
            max_backlog: 1 << 20,
        };
        let mut archiver = Archiver::new(cluster.clone(), Arc::new(self.target(writer)), settings);
        archiver.round();
        archiver.monitor().status().error
    }

    /// The origin of the latest state, or the refusal.
    fn latest(&self, selector: Selector<'_>) -> String {
        let inventory = Inventory::read(&self.target(&Writer::default())).unwrap();
        match inventory.select(selector, Time::now()) {
            Ok(Choice::Backup(backup)) => backup.origin.clone().unwrap(),
            Ok(Choice::Archive(archive, _)) => archive.cluster.clone(),
            Err(error) => error.to_string(),
        }
    }
}

#[test]
fn second_cluster_is_refused_and_leaves_no_trace() {
    let (location, production) = (Location::default(), cluster(1));
    location.back_up(&production, &named("prod/db", None)).unwrap();
    let (clone, stale) = (
        named("staging/db", Some(&production)),
        named("prod/db", Some(&production)),
    );
    location.back_up(&production, &named("prod/db", None)).unwrap();
    let before = format!("{:?}", location.0);
    // Also a cluster of the same name that is empty, or whose source has written since the restore.
    for writer in [Writer::default(), clone, named("prod/db", None), stale] {
        let refused = location.back_up(&cluster(2), &writer).unwrap_err().to_string();
        assert!(
            refused.contains(&format!("--replaces {}", id(1))) && refused.contains("prod/db"),
            "{refused}"
        );
        assert_eq!(location.archive(&cluster(2), &writer), Some(refused));
    }
    assert_eq!(format!("{:?}", location.0), before);
}

#[test]
fn successor_takes_over_until_its_predecessor_writes_again() {
    for is_named in [true, false] {
        let (location, first) = (Location::default(), cluster(1));
        location.back_up(&first, &named("prod/db", None)).unwrap();
        let (second, writer) = (
            cluster(2),
            if is_named {
                named("prod/db", Some(&first))
            } else {
                replacing(1)
            },
        );
        location.back_up(&second, &writer).unwrap();
        assert_eq!(location.latest(Selector::default()), id(2));
        assert_eq!(
            location.latest(Selector {
                cluster: Some(&id(1)),
                ..Selector::default()
            }),
            id(1)
        );

        // Neither loses its backups.
        location.back_up(&first, &Writer::default()).unwrap();
        location
            .back_up(&second, &named("prod/db", Some(&first)))
            .unwrap();
        let refused = location.latest(Selector::default());
        assert!(
            [id(1), id(2)].iter().all(|id| refused.contains(id)) && refused.contains("--cluster ID"),
            "{refused}"
        );
    }
}

#[test]
fn owner_keeps_writing_under_a_new_name_and_only_that_name_succeeds_it() {
    let (location, production) = (Location::default(), cluster(1));
    for name in ["prod/db@old", "prod/db@new"] {
        location.back_up(&production, &named(name, None)).unwrap();
    }
    let restored = |name: &str| location.back_up(&cluster(2), &named(name, Some(&production)));
    for name in ["prod/db@old", "prod/db@staging"] {
        let refused = restored(name).unwrap_err().to_string();
        assert!(
            refused.contains("prod/db@new") && refused.contains("--replaces"),
            "{refused}"
        );
    }
    restored("prod/db@new").unwrap();
    assert_eq!(location.latest(Selector::default()), id(2));
}

#[test]
fn converted_cluster_replaces_only_its_own_standalone_directory() {
    let converted = 0x0002_0000_0007;
    for (directory, is_own) in [(0x0001_0000_0007, true), (0x0001_0000_0008, false)] {
        let location = Location::default();
        let (path, content) = origin_file(&id(directory));
        let file = BackupFile {
            path,
            size: content.len() as u64,
            sha256: Hasher::sha256().hash(&content),
        };
        let standalone = BackupInfo::new("20200101T000000.000Z-0000".to_owned(), None, vec![file]);
        let target = location.target(&Writer::default());
        upload(standalone, &target, |_| Ok(content.as_slice()), |_| {}).unwrap();
        location.back_up(&cluster(converted), &Writer::default()).unwrap();
        let latest = location.latest(Selector::default());
        assert_eq!(latest == id(converted), is_own, "{latest}");
    }
}

#[test]
fn running_archive_is_not_replaced() {
    let (location, production) = (Location::default(), cluster(1));
    production.state.lock().now_ms = Time::now().0;
    assert_eq!(location.archive(&production, &named("prod/db", None)), None);
    for writer in [named("prod/db", Some(&production)), replacing(1)] {
        let refused = location.archive(&cluster(2), &writer).unwrap();
        assert!(refused.contains("is still archiving"), "{refused}");
    }
}

#[test]
fn database_restores_from_its_own_cluster_in_a_location_that_earlier_releases_shared() {
    let (location, [production, staging]) = (Location::default(), [1, 2].map(cluster));
    staging.create("logs");
    location.back_up(&production, &Writer::default()).unwrap();
    location.back_up(&staging, &replacing(1)).unwrap();
    let target = location.target(&Writer::default());
    for number in [1, 2] {
        target
            .delete(&target.path(&format!("backups/{}.origin", id(number))))
            .unwrap();
    }
    for cluster in [&production, &staging] {
        location.back_up(cluster, &Writer::default()).unwrap();
    }
    let latest = |database: &str, destination: u128| {
        location.latest(Selector {
            database: Some(&name(database)),
            destination: Some(&id(destination)),
            ..Selector::default()
        })
    };
    assert_eq!(
        [latest("shop", 1), latest("shop", 2), latest("logs", 3)],
        [1, 2, 2].map(id)
    );
    for refused in [latest("shop", 3), latest("logs", 1)] {
        assert!(refused.contains("--cluster ID"), "{refused}");
    }
}
