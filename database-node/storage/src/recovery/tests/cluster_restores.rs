use std::sync::Barrier;
use std::sync::atomic::{AtomicUsize, Ordering};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::{archive, back_up, flip_bit, inject, large_body, refuse, shop};
use crate::encryption::KeyVault;
use crate::recovery::backup::BackupTarget;
use crate::recovery::testing::{MemoryCluster, memory_target, vault};
use crate::recovery::{Plan, RecoveryError, restore_into};

fn restore(into: &MemoryCluster, target: &BackupTarget, plan: &Plan) -> Result<(), RecoveryError> {
    restore_into(
        into.client(),
        target,
        plan,
        Some(&vault(1)),
        false,
        &|done, total| assert!(done <= total),
    )
    .map(drop)
}

#[test]
fn restores_the_state_after_every_archived_write() {
    assert_history_is_restored(&shop(Some(1)));
}

#[test]
fn packed_base_takes_the_writes_of_later_layouts() {
    let cluster = shop(None);
    cluster.repack("shop", &[0, 30, 31, 170, 256]);
    assert_history_is_restored(&cluster);
}

fn assert_history_is_restored(cluster: &MemoryCluster) {
    let (target, mut history) = (memory_target(), Vec::new());
    let mut plan = archive(cluster, &target, || {
        let mut rng = StdRng::seed_from_u64(1);
        for number in 0..30 {
            if number % 10 == 9 {
                cluster.repack("shop", &[0, number * 7, 256]);
            }
            let id = format!("item-{}", rng.next_u32() % 8);
            let at = match rng.next_u32() % 3 {
                0 => cluster.remove("shop", &id),
                _ => cluster.put("shop", &id, &format!("[{number}]")),
            };
            history.push((at, cluster.contents("shop")));
        }
    });
    for (at, expected) in history {
        let copy = MemoryCluster::new(None);
        plan.databases[0].until = at;
        restore(&copy, &target, &plan).unwrap();
        assert_eq!(copy.contents("shop"), expected);
        assert!(copy.now() > at);
    }
    plan.databases[0].writes.reverse();
    let error = restore(&MemoryCluster::new(None), &target, &plan).unwrap_err();
    assert!(error.to_string().contains("out of order"), "{error}");
}

#[test]
fn interrupted_restore_stays_hidden_and_resumes() {
    let (cluster, target, copy) = (shop(None), memory_target(), MemoryCluster::new(None));
    // More than is collected for one round of loads.
    let plan = archive(&cluster, &target, || {
        for number in 0..100 {
            cluster.put("shop", &format!("item-{}", number % 30), &large_body(number));
        }
    });
    for (request, number) in [("load", 2), ("load", 8), ("finish-restore", 0)] {
        inject(&copy, request, number, refuse);
        restore(&copy, &target, &plan).unwrap_err();
        assert!(copy.contents("shop").is_none());
    }
    inject(&copy, "load", 0, refuse);
    for _ in 0..2 {
        restore(&copy, &target, &plan).unwrap();
        assert!(copy.contents("shop") == cluster.contents("shop"));
    }
}

#[test]
fn base_loads_of_one_segment_overlap_and_resume() {
    let (cluster, target, copy) = (shop(None), memory_target(), MemoryCluster::new(None));
    cluster.repack("shop", &[0, 256]);
    let (_, mut plan) = back_up(&cluster, &target);
    // Each block then is a load of its own.
    for block in &mut plan.databases[0].base.slots[0] {
        block.plain = 8 << 20;
    }
    let (both_sent, requests) = (Barrier::new(2), AtomicUsize::new(0));
    copy.intercept(move |copy, name| {
        if name == "load" && requests.fetch_add(1, Ordering::Relaxed) < 2 && both_sent.wait().is_leader() {
            refuse(copy)?;
        }
        Ok(())
    });
    restore(&copy, &target, &plan).unwrap_err();
    restore(&copy, &target, &plan).unwrap();
    assert_eq!(copy.contents("shop"), cluster.contents("shop"));

    plan.databases[0]
        .base
        .packed
        .as_mut()
        .unwrap()
        .boundaries
        .reverse();
    let error = restore(&copy, &target, &plan).unwrap_err();
    assert!(error.to_string().contains("boundaries [4, 0]"), "{error}");
}

#[test]
fn lost_loads_are_repeated_but_a_deletion_cancels() {
    let (cluster, target, copy) = (shop(None), memory_target(), MemoryCluster::new(None));
    let (_, plan) = back_up(&cluster, &target);
    inject(&copy, "load", 1, |copy| {
        copy.delete("shop");
        Ok(())
    });
    restore(&copy, &target, &plan).unwrap_err();
    assert!(copy.state.lock().databases.is_empty());
    inject(&copy, "finish-restore", 0, |copy| {
        copy.fail_over("shop");
        Ok(())
    });
    restore(&copy, &target, &plan).unwrap();
    assert_eq!(copy.contents("shop"), cluster.contents("shop"));
}

#[test]
fn taken_name_is_refused_before_anything_is_created() {
    let (cluster, target) = (shop(None), memory_target());
    cluster.create("another");
    let (_, plan) = back_up(&cluster, &target);
    cluster.delete("another");
    assert!(
        restore(&cluster, &target, &plan)
            .unwrap_err()
            .to_string()
            .contains("shop")
    );
    assert_eq!(cluster.state.lock().databases.len(), 1);

    let error = plan
        .clone()
        .select(&"typo".parse().unwrap(), None)
        .unwrap_err()
        .to_string();
    assert!(error.contains("typo") && error.contains("shop"), "{error}");
    let renamed = plan
        .select(&"shop".parse().unwrap(), "copy".parse().ok())
        .unwrap();
    restore(&cluster, &target, &renamed).unwrap();
    assert_eq!(cluster.contents("copy"), cluster.contents("shop"));
    assert_eq!(
        cluster.state.lock().named("copy").policy.filter.as_deref(),
        Some("zone=a")
    );
}

#[test]
fn unused_default_database_is_no_conflict_and_accounts_are_optional() {
    let (cluster, target, copy) = (shop(None), memory_target(), MemoryCluster::new(None));
    cluster.create("default");
    copy.create("default");
    let (_, plan) = back_up(&cluster, &target);
    for with_accounts in [false, true] {
        restore_into(copy.client(), &target, &plan, None, with_accounts, &|_, _| {}).unwrap();
        assert_eq!(
            copy.state.lock().accounts == cluster.state.lock().accounts,
            with_accounts
        );
    }
    cluster.put("default", "used", "1");
    let error = restore(&copy, &target, &back_up(&cluster, &target).1).unwrap_err();
    assert!(error.to_string().contains("default"), "{error}");
}

#[test]
fn wrong_key_and_bad_objects_are_named_and_nothing_is_served() {
    let (cluster, target, copy) = (shop(Some(1)), memory_target(), MemoryCluster::new(None));
    let plan = archive(&cluster, &target, || {});
    let other = vault(2);
    for key in [None, Some(&other as &dyn KeyVault)] {
        let error = restore_into(copy.client(), &target, &plan, key, false, &|_, _| {}).unwrap_err();
        assert!(error.to_string().contains(&vault(1).key_id()), "{error}");
    }
    for object in plan.objects() {
        let bytes = object.fetch(&target).unwrap();
        target.delete(&target.path(&object.path)).unwrap();
        let error = restore(&copy, &target, &plan).unwrap_err().to_string();
        assert!(
            error.contains(&object.path) && error.contains("is missing"),
            "{error}"
        );
        target.put(&object.path, bytes).unwrap();
    }
    assert!(copy.state.lock().databases.is_empty());
    // The first object has the accounts, which are not restored.
    for object in plan.objects().skip(1) {
        flip_bit(&target, &object.path);
        let error = restore(&copy, &target, &plan).unwrap_err().to_string();
        assert!(
            error.contains(&object.path) && error.contains("checksum"),
            "{error}"
        );
        assert!(copy.contents("shop").is_none());
        flip_bit(&target, &object.path);
        copy.delete("shop");
    }
}
