use std::sync::atomic::Ordering;

use super::model::{Fault, INTERVAL, Model, inventory, name};
use crate::encryption::backup_key::WrappedKey;
use crate::recovery::archive::manifest::{DecodeError, Manifest};
use crate::recovery::archive::planning::planner;
use crate::recovery::archive::planning::ranges::BaseSource;
use crate::recovery::archive::writers::Record;
use crate::recovery::archive::{Choice, Goal, Inventory, Selector, Time};

const START: Time = Time(1_000_000);

fn at(time: Time) -> Selector<'static> {
    Selector {
        goal: Goal::At(time),
        ..Selector::default()
    }
}

/// The chosen backup or cluster, or the refusal.
fn choice(inventory: &Inventory, selector: Selector<'_>, now: Time) -> String {
    match inventory.select(selector, now) {
        Ok(Choice::Backup(backup)) => backup.id.clone(),
        Ok(Choice::Archive(archive, _)) => archive.cluster.clone(),
        Err(error) => error.to_string(),
    }
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
}

#[test]
fn recent_time_asks_for_a_retry_that_then_works() {
    let mut model = Model::new("one", START);
    let (end, stored) = (model.now(), inventory(&[&model]));
    let (recent, now) = (Time(end.0 + 3_000), Time(end.0 + 6_000));
    assert_contains(
        &choice(&stored, at(recent), now),
        &["has not reached", "retry", &end.to_string()],
    );
    let in_an_hour = Time(now.0 + 3_600_000);
    assert_contains(
        &choice(&stored, at(recent), in_an_hour),
        &["is not recoverable", "stopped or failing"],
    );
    assert_contains(
        &choice(&stored, at(in_an_hour), now),
        &["is not recoverable", "time zone"],
    );
    model.rounds(1);
    assert_eq!(choice(&inventory(&[&model]), at(recent), model.now()), "one");
}

#[test]
fn gap_is_refused_with_the_ranges_and_spares_other_databases() {
    let mut model = Model::new("one", START);
    model.round(INTERVAL, |database| {
        (database == "shop").then_some(Fault::Overflow)
    });
    let lost = model.now();
    assert_contains(
        &choice(&inventory(&[&model]), at(lost), lost),
        &["is not recoverable"],
    );
    model.rounds(4);
    let (stored, spans) = (inventory(&[&model]), model.coverage().spans(None));
    assert_eq!((spans.len(), model.head().index.gaps), (2, 1));
    for span in spans {
        assert_contains(
            &choice(&stored, at(lost), model.now()),
            &[&format!("from {} until {}", span.from, span.until)],
        );
        let times = [span.from.0 - 1, span.from.0, span.until.0, span.until.0 + 1];
        assert_eq!(
            times.map(|time| stored.select(at(Time(time)), model.now()).is_ok()),
            [false, true, true, false]
        );
    }
    let of = |text: &str| {
        choice(
            &stored,
            Selector {
                database: Some(&name(text)),
                ..at(lost)
            },
            model.now(),
        )
    };
    assert_eq!(of("logs"), "one");
    assert_contains(&of("shops"), &["no database \"shops\"", "logs, shop"]);
}

#[test]
fn uses_the_newest_base_of_the_same_cluster_lineage_and_key() {
    let mut model = Model::new("one", START);
    let early = model.now();
    let ids = [(); 5].map(|()| model.back_up(1_000));
    model.backups[2].origin = Some("two".to_owned());
    model.backups[3].master_key = Some("other".to_owned());
    model.backups[4]
        .bases
        .values_mut()
        .for_each(|base| base.lineage = 1);
    model.rounds(1);
    let base = |time| model.coverage().replays(None, time).unwrap()[0].base;
    assert!(matches!(base(early), BaseSource::Archive(_)));
    assert_eq!(base(model.backups[0].time), BaseSource::Backup(&ids[0]));
    assert_eq!(base(model.now()), BaseSource::Backup(&ids[1]));
}

#[test]
fn latest_is_the_newer_of_backup_and_archive() {
    let mut model = Model::new("one", START);
    let id = model.back_up(1_000);
    assert_eq!(
        choice(&inventory(&[&model]), Selector::default(), model.now()),
        id
    );
    model.rounds(1);
    assert_eq!(
        choice(&inventory(&[&model]), Selector::default(), model.now()),
        "one"
    );
}

#[test]
fn time_never_chooses_between_clusters() {
    let mut one = Model::new("one", START);
    let (before, two) = (one.now(), Model::new("two", one.now()));
    one.round(10 * INTERVAL, |_| Some(Fault::Overflow));
    let (stored, both, now) = (inventory(&[&one, &two]), two.now(), one.now());
    for selector in [at(before), at(both), Selector::default()] {
        assert_contains(
            &choice(&stored, selector, now),
            &["one (last", "two (last", "--cluster"],
        );
    }
    let of = |cluster: &str| {
        choice(
            &stored,
            Selector {
                cluster: Some(cluster),
                ..at(both)
            },
            now,
        )
    };
    assert_eq!(of("two"), "two");
    assert_contains(&of("one"), &["is not recoverable"]);
    assert_contains(&of("three"), &["no cluster \"three\"", "one, two"]);
}

#[test]
fn earlier_time_is_found_in_a_replaced_cluster() {
    let one = Model::new("one", START);
    let two = Model::new("two", Time(one.now().0 + INTERVAL));
    let mut stored = inventory(&[&one, &two]);
    let record = Record {
        name: None,
        replaced_after: Some(one.now()),
    };
    stored.records.insert("one".to_owned(), record);
    let chosen = [at(one.now()), at(two.now()), Selector::default()]
        .map(|selector| choice(&stored, selector, two.now()));
    assert_eq!(chosen, ["one", "two", "two"]);
}

#[test]
fn latest_state_of_a_recreated_database_must_be_chosen() {
    let (mut model, shop) = (Model::new("one", START), name("shop"));
    let latest = Selector {
        database: Some(&shop),
        ..Selector::default()
    };
    let last = model.now();
    model.delete("shop");
    model.rounds(1);
    assert_eq!(choice(&inventory(&[&model]), latest, model.now()), "one");
    model.create("shop");
    for (rounds, newest) in [(1, "not recoverable yet"), (4, "are: --time")] {
        model.rounds(rounds);
        assert_contains(
            &choice(&inventory(&[&model]), latest, model.now()),
            &["created again", newest, &format!("; --time {last}")],
        );
    }
    let earlier = Selector {
        goal: Goal::At(last),
        ..latest
    };
    assert_eq!(choice(&inventory(&[&model]), earlier, model.now()), "one");

    let first = model.back_up(1_000);
    model.create("shop");
    let second = model.back_up(1_000);
    let mut stored = inventory(&[&model]);
    stored.archives.clear();
    assert_contains(
        &choice(&stored, latest, model.now()),
        &[&format!("--backup {second}; --backup {first}")],
    );
}

#[test]
fn latest_state_of_the_cluster_does_not_drop_later_writes_unasked() {
    let mut model = Model::new("one", START);
    let last = model.now();
    for _ in 0..20 {
        model.round(INTERVAL, |database| {
            (database == "logs").then_some(Fault::Unavailable)
        });
    }
    let stored = inventory(&[&model]);
    assert_contains(
        &choice(&stored, Selector::default(), model.now()),
        &["later states", &format!("--time {last}")],
    );
    assert_eq!(choice(&stored, at(last), model.now()), "one");
}

#[test]
fn changed_database_list_breaks_the_range_only_while_the_archiver_is_down() {
    let mut model = Model::new("one", START);
    let last = model.now();
    model.create("shop");
    model.rounds(4);
    assert_eq!(
        (model.coverage().spans(None).len(), model.head().index.gaps),
        (1, 0)
    );
    let id = |time| {
        Some(
            model.coverage().replays(Some(&name("shop")), time)?[0]
                .database
                .id
                .get(),
        )
    };
    assert_eq!(
        [last, Time(last.0 + 1), model.now()].map(id),
        [Some(1), None, Some(3)]
    );

    let changes: [fn(&mut Model, &str); 2] = [Model::create, Model::delete];
    for change in changes {
        change(&mut model, "mail");
        let unobserved = Time::of(model.advance(100 * INTERVAL));
        model.rounds(4);
        assert_eq!(model.coverage().replays(None, unobserved), None);
        assert!(
            model
                .coverage()
                .replays(Some(&name("shop")), unobserved)
                .is_some()
        );
    }
}

/// The databases in the cluster's state at this time.
fn names_at(model: &Model, time: Time) -> Vec<&str> {
    let replays = model.coverage().replays(None, time).unwrap();
    Vec::from_iter(replays.iter().map(|replay| replay.database.name.as_str()))
}

#[test]
fn time_around_a_creation_or_deletion_is_refused_with_the_nearest_complete_times() {
    for is_deletion in [false, true] {
        let mut model = Model::new("one", START);
        let earlier = model.now();
        let (changed, before, after) = if is_deletion {
            model.delete("logs");
            ("logs", vec!["shop", "logs"], vec!["shop"])
        } else {
            model.create("mail");
            ("mail", vec!["shop", "logs"], vec!["shop", "logs", "mail"])
        };
        model.rounds(5);
        let database = model.head().index.databases.last().unwrap();
        let later = Time::after(database.deleted.unwrap_or(database.created));
        let (stored, now) = (inventory(&[&model]), model.now());
        for time in [Time(earlier.0 + 1), Time(later.0 - 1)] {
            assert_contains(
                &choice(&stored, at(time), now),
                &[
                    &format!("around then: {changed};"),
                    &format!("earlier --time {earlier}"),
                    &format!("later --time {later}"),
                    "--allow-missing-databases",
                ],
            );
            let allowed = Selector {
                allows_missing_databases: true,
                ..at(time)
            };
            assert_eq!(choice(&stored, allowed, now), "one");
            assert!(!names_at(&model, time).contains(&changed));
        }
        for (time, expected) in [(earlier, before), (later, after)] {
            assert_eq!(choice(&stored, at(time), now), "one");
            assert_eq!(names_at(&model, time), expected);
        }
    }
}

#[test]
fn latest_state_is_restorable_after_every_round_and_has_no_deleted_database() {
    let mut model = Model::new("one", START);
    model.delete("logs");
    model.create("mail");
    for _ in 0..5 {
        model.rounds(1);
        let stored = inventory(&[&model]);
        let Choice::Archive(_, time) = stored.select(Selector::default(), model.now()).unwrap() else {
            panic!("there is no backup");
        };
        // Until the new database has a base, the cluster's range ends before both changes.
        let is_after_deletion = time > Time::of(model.head().index.databases[2].absent);
        assert_eq!(names_at(&model, time).contains(&"logs"), !is_after_deletion);
    }
    assert_eq!(names_at(&model, model.now()), ["shop", "mail"]);
}

#[test]
fn latest_state_does_not_omit_a_recoverable_database_unasked() {
    let mut model = Model::new("one", START);
    model.create("mail");
    model.rounds(1);
    for _ in 0..4 {
        model.round(INTERVAL, |database| {
            (database == "logs").then_some(Fault::Unavailable)
        });
    }
    assert_contains(
        &choice(&inventory(&[&model]), Selector::default(), model.now()),
        &["around then: mail;", "--allow-missing-databases"],
    );
}

#[test]
fn only_a_new_master_key_needs_new_bases() {
    let mut model = Model::new("one", START);
    for (master_key, wrapped, ranges) in [("a", 1, 2), ("a", 2, 2), ("b", 3, 3)] {
        model.cluster.key = Some(WrappedKey {
            master_key: master_key.to_owned(),
            wrapped: vec![wrapped],
        });
        model.rounds(4);
        assert_eq!(model.coverage().spans(None).len(), ranges);
    }
}

#[test]
fn missing_manifest_fails_exactly_the_restores_that_need_it() {
    let mut model = Model::new("one", START);
    model.rounds(10);
    model.back_up(0);
    let first = model.head().number + 1;
    model.rounds(5);
    let (time, last) = (model.now(), model.head().number);
    model.rounds(10);
    for number in 0..model.head().number {
        let removed = model.manifests.remove(&number).unwrap();
        let replays = model.coverage().replays(None, time).unwrap();
        let error = planner::writes(&model, model.head(), &replays).err();
        // Only the manifest before the first shows that it has no write after the base.
        assert_eq!(error.is_some(), (first - 1..=last).contains(&number), "{number}");
        assert!(error.is_none_or(|error| error.to_string().contains(&format!("manifest {number} "))));
        model.manifests.insert(number, removed);
    }
}

#[test]
fn age_of_the_archive_grows_neither_the_head_nor_a_plan() {
    let mut model = Model::new("one", START);
    model.rounds(4_000);
    model.back_up(0);
    model.rounds(3);
    let replays = model.coverage().replays(None, model.now()).unwrap();
    let writes = planner::writes(&model, model.head(), &replays).unwrap();
    assert_eq!(Vec::from_iter(writes.values().map(Vec::len)), [3, 3]);
    assert!(model.reads.load(Ordering::Relaxed) <= 2 * 12 + 3);
    assert!(model.head().encode().unwrap().len() < 3_000);
}

#[test]
fn manifest_detects_corruption_and_a_later_format() {
    let mut manifest = Model::new("one", START).head().clone();
    let (bytes, number) = (manifest.encode().unwrap(), manifest.number);
    assert_eq!(Manifest::decode(number, &bytes).unwrap(), manifest);
    assert!(Manifest::decode(number + 1, &bytes).is_err());
    for position in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[position] ^= 1;
        assert!(
            matches!(Manifest::decode(number, &damaged), Err(DecodeError::Damaged(_))),
            "{position}"
        );
    }
    manifest.format += 1;
    assert_eq!(
        Manifest::decode(number, &manifest.encode().unwrap()),
        Err(DecodeError::Newer(manifest.format))
    );
}
