//! The archiver, the store and restores together.

use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use pliantdb_core::sync::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::model::name;
use crate::encryption::KeyVault;
use crate::recovery::archive::store::Store;
use crate::recovery::archive::workers::{Lane, Workers};
use crate::recovery::archive::{Archiver, Inventory, Selector, Settings, Time};
use crate::recovery::backup::{self, BackupTarget, Lock};
use crate::recovery::protocol::{self, CallError, Describe, FindIdle, ReadArchive, Request, Transport};
use crate::recovery::testing::{Contents, MemoryCluster, memory_target, vault};
use crate::recovery::{self, RecoveryError};

const SETTINGS: Settings = Settings {
    interval: Duration::from_secs(30),
    max_backlog: 1 << 20,
};

struct Fixture {
    cluster: Arc<MemoryCluster>,
    target: Arc<BackupTarget>,
    /// Selects the master key of restores.
    key: Option<u8>,
}

/// A time, and the contents of `shop` at that time.
type State = (Time, Contents);

fn wait(archiver: &mut Archiver, is_done: impl Fn(&Workers) -> bool) {
    archiver
        .workers
        .run_until(Instant::now() + Duration::from_secs(120), &is_done);
    assert!(is_done(&archiver.workers));
}

fn step(archiver: &mut Archiver) {
    archiver.round();
    wait(archiver, |workers| {
        [Lane::Normal, Lane::Slow, Lane::Base]
            .into_iter()
            .all(|lane| workers.is_idle(lane))
    });
}

impl Fixture {
    fn new(key: Option<u8>) -> Self {
        let cluster = Arc::new(MemoryCluster::new(key.map(vault)));
        cluster.create("shop");
        cluster.put("shop", "first", "0");
        Self {
            cluster,
            target: Arc::new(memory_target()),
            key,
        }
    }

    fn archiver(&self) -> Archiver {
        Archiver::new(self.cluster.clone(), self.target.clone(), SETTINGS)
    }

    fn started(&self) -> Archiver {
        let mut archiver = self.archiver();
        self.catch_up(&mut archiver);
        archiver
    }

    fn catch_up(&self, archiver: &mut Archiver) {
        let now = Time::after(self.cluster.now());
        for _ in 0..20 {
            step(archiver);
            let status = archiver.monitor().status();
            if status.recoverable.is_some_and(|span| span.until >= now) && status.error.is_none() {
                return;
            }
        }
        panic!("{:?}", archiver.monitor().status());
    }

    /// Several pages, which overwrite and delete earlier writes.
    fn write(&self) -> State {
        let version = self.cluster.now().millis();
        for number in 0..12 {
            self.cluster.put(
                "shop",
                &((version + number) % 40).to_string(),
                &version.to_string(),
            );
        }
        let last = self.cluster.remove("shop", &(version % 7).to_string());
        (Time::after(last), self.cluster.contents("shop").unwrap())
    }

    /// The present, without a write.
    fn state(&self) -> State {
        (
            Time::after(self.cluster.now()),
            self.cluster.contents("shop").unwrap(),
        )
    }

    fn restore(&self, time: Time) -> Result<Contents, RecoveryError> {
        let inventory = Inventory::read(&self.target)?;
        let plan = inventory.plan(&self.target, &inventory.archives[0], Some(&name("shop")), time)?;
        let (copy, key) = (MemoryCluster::new(None), self.key.map(vault));
        let key = key.as_ref().map(|key| key as &dyn KeyVault);
        recovery::restore_into(copy.client(), &self.target, &plan, key, true, &|_, _| {})?;
        Ok(copy.contents("shop").unwrap())
    }

    #[track_caller]
    fn assert_restores(&self, states: &[State]) {
        for (time, contents) in states {
            assert_eq!(self.restore(*time).as_ref(), Ok(contents), "{time}");
        }
    }

    #[track_caller]
    fn assert_refuses(&self, time: Time, reason: &str) {
        let error = self.restore(time).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }

    fn head_path(&self) -> String {
        let archive = Inventory::read(&self.target).unwrap().archives.remove(0);
        Store {
            target: &self.target,
            cluster: &archive.cluster,
        }
        .manifest_path(archive.head.number)
    }
}

#[test]
fn restarts_and_failed_requests_lose_no_write() {
    for seed in 0..4 {
        let fixture = Fixture::new((seed > 1).then_some(1));
        let (mut archiver, mut states) = (fixture.started(), Vec::new());
        let rng = Mutex::new(StdRng::seed_from_u64(seed));
        fixture
            .cluster
            .intercept(move |_, _| match rng.lock().random_range(0..12) {
                0 => Err(CallError::Refused("injected".to_owned())),
                _ => Ok(()),
            });
        for _ in 0..6 {
            states.push(fixture.write());
            step(&mut archiver);
            states.extend([fixture.write(), fixture.write()]);
            archiver.round();
            archiver = fixture.archiver();
        }
        fixture.cluster.intercept(|_, _| Ok(()));
        fixture.catch_up(&mut archiver);
        fixture.assert_restores(&states);
        assert_eq!(archiver.monitor().status().gaps, Some(0));
        assert!(
            fixture
                .cluster
                .state
                .lock()
                .named("shop")
                .recording
                .as_ref()
                .unwrap()
                .writes
                .is_empty()
        );
        // Earlier releases prune this folder.
        assert!(fixture.target.list("files").unwrap().is_empty());
    }
}

#[test]
fn archiver_that_another_overtakes_records_neither_a_gap_nor_a_duplicate() {
    for request in ["describe", "trim-archive", "read-archive"] {
        let fixture = Arc::new(Fixture::new(None));
        let (mut first, second) = (fixture.started(), Mutex::new(Some(fixture.archiver())));
        let (before, shared) = (fixture.write(), Arc::clone(&fixture));
        fixture.cluster.intercept(move |_, name| {
            let second = second.lock().take_if(|_| name == request);
            if let Some(mut second) = second {
                shared.write();
                shared.catch_up(&mut second);
            }
            Ok(())
        });
        step(&mut first);
        fixture.cluster.intercept(|_, _| Ok(()));
        let after = fixture.write();
        fixture.catch_up(&mut first);
        assert_eq!(first.monitor().status().gaps, Some(0), "{request}");
        fixture.assert_restores(&[before, after]);
    }
}

#[test]
fn archivers_that_start_together_share_one_timeline() {
    let fixture = Fixture::new(Some(1));
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| fixture.started());
        }
    });
    let state = fixture.write();
    assert_eq!(fixture.started().monitor().status().gaps, Some(0));
    fixture.assert_restores(&[state]);
}

/// Holds the reads of all databases but the first, until it is released.
struct Holding {
    cluster: Arc<MemoryCluster>,
    released: OnceLock<()>,
}

impl Transport for Holding {
    fn send(&self, preferred: Option<&str>, name: &str, body: Vec<u8>) -> Result<Vec<u8>, CallError> {
        if name == ReadArchive::NAME && protocol::decode::<ReadArchive>(body.clone())?.0.database.get() > 1 {
            self.released.wait();
        }
        self.cluster.send(preferred, name, body)
    }
}

#[test]
fn hanging_databases_hold_back_only_the_range_of_the_cluster() {
    let fixture = Fixture::new(None);
    for number in 0..12 {
        fixture.cluster.create(&format!("other{number}"));
    }
    let range = fixture.started().monitor().status().recoverable;
    for number in 0..12 {
        fixture.cluster.put(&format!("other{number}"), "first", "0");
    }
    let holding = Arc::new(Holding {
        cluster: fixture.cluster.clone(),
        released: OnceLock::new(),
    });
    let settings = Settings {
        interval: Duration::from_millis(20),
        ..SETTINGS
    };
    let mut archiver = Archiver::new(holding.clone(), fixture.target.clone(), settings);
    for _ in 0..3 {
        let (state, start) = (fixture.write(), Instant::now());
        while fixture.restore(state.0).is_err() {
            assert!(start.elapsed() < Duration::from_secs(120));
            archiver.round();
        }
        fixture.assert_restores(&[state]);
    }
    assert_eq!(archiver.monitor().status().recoverable, range);
    holding.released.set(()).unwrap();
    fixture.catch_up(&mut archiver);
    assert_eq!(archiver.monitor().status().gaps, Some(0));
}

#[test]
fn gap_starts_a_new_base_and_keeps_the_earlier_range() {
    for reason in ["no longer exists", "forced failover", "master key"] {
        let mut fixture = Fixture::new(Some(1));
        let (mut archiver, before) = (fixture.started(), fixture.write());
        fixture.catch_up(&mut archiver);
        let (lost, _) = fixture.write();
        match reason {
            "forced failover" => fixture.cluster.fail_over("shop"),
            "master key" => fixture.cluster.state.lock().vault = Some(vault(2)),
            _ => fixture.cluster.state.lock().named("shop").recording = None,
        }
        fixture.catch_up(&mut archiver);
        let after = fixture.write();
        fixture.catch_up(&mut archiver);
        let status = archiver.monitor().status();
        assert_eq!(status.gaps, Some(1));
        assert!(status.last_gap.unwrap().reason.contains(reason));
        fixture.assert_restores(&[before]);
        fixture.assert_refuses(lost, "is not recoverable");
        fixture.key = Some(if reason == "master key" { 2 } else { 1 });
        fixture.assert_restores(&[after]);
    }
}

#[test]
fn idle_database_stays_recoverable_without_reads_or_trims() {
    let fixture = Fixture::new(Some(1));
    let (mut archiver, mut states) = (fixture.started(), vec![fixture.write()]);
    fixture.catch_up(&mut archiver);
    fixture.cluster.intercept(|_, name| match name {
        Describe::NAME | FindIdle::NAME => Ok(()),
        _ => Err(CallError::Refused(format!("unexpected request {name}"))),
    });
    for _ in 0..3 {
        fixture.cluster.state.lock().now_ms += 3_600_000;
        states.push(fixture.state());
        fixture.catch_up(&mut fixture.archiver());
    }
    fixture.assert_restores(&states);

    // Like a node of an earlier release.
    fixture.cluster.intercept(|_, name| match name {
        FindIdle::NAME => Err(CallError::Unsupported(name.to_owned())),
        _ => Ok(()),
    });
    states.extend([fixture.state(), fixture.write()]);
    fixture.catch_up(&mut archiver);
    fixture.assert_restores(&states);
    assert_eq!(archiver.monitor().status().gaps, Some(0));
}

#[test]
fn write_with_a_timestamp_in_an_idle_period_is_restored() {
    let fixture = Fixture::new(None);
    let mut archiver = fixture.started();
    let before = fixture.state();
    let slow_clock = fixture.cluster.state.lock().now_ms + 10;
    fixture.cluster.state.lock().now_ms += 1_000;
    fixture.catch_up(&mut archiver);

    let clock = std::mem::replace(&mut fixture.cluster.state.lock().now_ms, slow_clock);
    let late = fixture.write();
    fixture.cluster.state.lock().now_ms = clock;
    let after = fixture.state();
    for _ in 0..3 {
        fixture.catch_up(&mut archiver);
        fixture.cluster.state.lock().now_ms += 3_600_000;
    }
    fixture.assert_restores(&[before, late, after]);
}

#[test]
fn idle_database_does_not_hold_back_a_prune() {
    let fixture = Fixture::new(None);
    let (mut archiver, (expired, _)) = (fixture.started(), fixture.state());
    fixture.catch_up(&mut archiver);
    fixture.cluster.state.lock().now_ms += 3_600_000;
    fixture.catch_up(&mut archiver);
    recovery::backup_cluster(fixture.cluster.client(), &fixture.target, None, &|_, _| {}).unwrap();
    let kept = fixture.state();
    fixture.catch_up(&mut archiver);
    backup::prune(&fixture.target, &[], None).unwrap();
    let index = Inventory::read(&fixture.target)
        .unwrap()
        .archives
        .remove(0)
        .head
        .index;
    assert!(Time::of(index.from) > expired && index.first_manifest > 0);
    fixture.assert_refuses(expired, "is not recoverable");

    let idle = fixture.state();
    fixture.catch_up(&mut archiver);
    let written = fixture.write();
    fixture.catch_up(&mut archiver);
    fixture.assert_restores(&[kept, idle, written]);
    assert_eq!(archiver.monitor().status().gaps, Some(0));
}

#[test]
fn deletion_during_a_read_is_no_gap() {
    let fixture = Fixture::new(None);
    let (mut archiver, before) = (fixture.started(), fixture.write());
    fixture.catch_up(&mut archiver);
    fixture.write();
    fixture.cluster.intercept(|cluster, name| {
        if name == ReadArchive::NAME {
            cluster.delete("shop");
        }
        Ok(())
    });
    step(&mut archiver);
    fixture.cluster.intercept(|_, _| Ok(()));
    fixture.cluster.create("shop");
    for _ in 0..4 {
        step(&mut archiver);
    }
    let after = fixture.write();
    fixture.catch_up(&mut archiver);
    assert_eq!(archiver.monitor().status().gaps, Some(0));
    fixture.assert_restores(&[before, after]);
}

#[test]
fn damaged_or_missing_manifest_is_named() {
    let fixture = Fixture::new(None);
    let (mut archiver, before) = (fixture.started(), fixture.write());
    fixture.catch_up(&mut archiver);
    let (intact, (lost, _)) = (fixture.head_path(), fixture.write());
    fixture.catch_up(&mut archiver);
    let damaged = fixture.head_path();
    fixture.target.put(&damaged, b"{}".to_vec()).unwrap();
    fixture.assert_refuses(lost, &damaged);
    let error = Inventory::read(&fixture.target)
        .unwrap()
        .select(Selector::default(), lost)
        .unwrap_err();
    assert!(error.to_string().contains(&damaged), "{error}");

    fixture.catch_up(&mut archiver);
    let (earlier, after) = (before.0, fixture.write());
    fixture.catch_up(&mut archiver);
    fixture.assert_restores(&[before, after]);
    fixture.target.delete(&fixture.target.path(&intact)).unwrap();
    fixture.assert_refuses(earlier, "segments/");
}

#[test]
fn prune_spares_running_restores_and_the_running_archiver() {
    let (mut fixture, directory) = (Fixture::new(None), tempfile::tempdir().unwrap());
    fixture.target = Arc::new(BackupTarget::open(directory.path().to_str().unwrap(), []).unwrap());
    let (mut archiver, expired) = (fixture.started(), fixture.write());
    fixture.catch_up(&mut archiver);
    assert_eq!(backup::prune(&fixture.target, &[], None).unwrap().files, 0);
    recovery::backup_cluster(fixture.cluster.client(), &fixture.target, None, &|_, _| {}).unwrap();
    let (time, kept) = (expired.0, fixture.write());
    fixture.catch_up(&mut archiver);
    let inventory = Inventory::read(&fixture.target).unwrap();
    let plan = inventory
        .plan(&fixture.target, &inventory.archives[0], None, time)
        .unwrap();

    let lock = Lock::for_restore(&fixture.target).unwrap();
    assert!(backup::prune(&fixture.target, &[], None).unwrap().is_deferred);
    fixture.assert_restores(&[expired]);
    drop(lock);
    assert!(backup::prune(&fixture.target, &[], None).unwrap().files > 0);
    let remaining = Vec::from_iter(
        plan.objects()
            .filter(|object| directory.path().join(&object.path).exists()),
    );
    assert_eq!(remaining, [plan.accounts.object]);
    fixture.assert_refuses(time, "is not recoverable");

    let later = fixture.write();
    fixture.catch_up(&mut archiver);
    fixture.assert_restores(&[kept, later]);
    assert_eq!(backup::prune(&fixture.target, &[], None).unwrap().files, 0);
}

#[test]
fn latest_state_needs_no_old_copy_of_the_accounts() {
    let fixture = Fixture::new(None);
    let mut archiver = fixture.started();
    let shared = || {
        let head = Inventory::read(&fixture.target).unwrap().archives.remove(0).head;
        [head.accounts.path, head.descriptions.path]
    };
    let first = shared();
    fixture.catch_up(&mut archiver);
    assert_eq!(shared(), first);
    fixture.cluster.state.lock().now_ms += 24 * 3_600_000;
    let state = fixture.write();
    fixture.catch_up(&mut archiver);
    let later = fixture.write();
    fixture.catch_up(&mut archiver);
    fixture.assert_restores(&[state]);
    for path in first {
        fixture.target.delete(&fixture.target.path(&path)).unwrap();
    }
    fixture.assert_restores(&[later]);
}

#[test]
fn lag_grows_and_the_stall_is_reported_while_a_request_hangs() {
    let monitor = Fixture::new(None).started().monitor();
    let range = monitor.status().recoverable.unwrap();
    let in_a_minute = || {
        monitor.status_at(
            Time(range.until.0 + 60_000),
            Instant::now() + Duration::from_secs(60),
        )
    };
    let status = monitor.waiting_for("the store", in_a_minute);
    assert_eq!((status.recoverable, status.lag_seconds), (Some(range), 60));
    assert_eq!(status.error.as_deref(), Some("the store is not responding"));
    assert_eq!(in_a_minute().error, None);
}
