//! Properties of retention and planning, over random histories.

use std::collections::BTreeMap;

use pliantdb_core::{DatabaseName, Timestamp};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::model::{Fault, INTERVAL, Model, name, range_of};
use crate::encryption::backup_key::WrappedKey;
use crate::layout::catalog::DatabaseId;
use crate::recovery::archive::planning::planner;
use crate::recovery::archive::planning::retention::retain;
use crate::recovery::archive::{Span, Time};

const NAMES: [&str; 3] = ["shop", "logs", "mail"];
const START: Time = Time(1_000_000);

fn prune(model: &mut Model) {
    let index = retain(model.coverage(), &*model, model.head(), None).unwrap();
    model.append(index, Vec::new());
}

fn random_round(model: &mut Model, rng: &mut StdRng) {
    let database = NAMES[rng.random_range(0..NAMES.len())];
    match rng.random_range(0..40) {
        0 | 1 => model.create(database),
        2 => model.delete(database),
        3 => model
            .cluster
            .databases
            .iter_mut()
            .take(1)
            .for_each(|database| database.lineage += 1),
        4 => {
            model.cluster.key = Some(WrappedKey {
                master_key: database.to_owned(),
                wrapped: Vec::new(),
            });
        }
        5..10 => drop(model.back_up([0, 3_000, 90_000][rng.random_range(0..3_usize)])),
        _ => {}
    }
    let delay = match rng.random_range(0..20) {
        0 => 30 * INTERVAL,
        1 | 2 => 0,
        _ => INTERVAL,
    };
    model.round(delay, |_| match rng.random_range(0..60) {
        0 => Some(Fault::Overflow),
        1..8 => Some(Fault::Unavailable),
        _ => None,
    });
}

type Query = (Option<DatabaseName>, Time);

/// The ends of all ranges, the backups' times, their neighbours, and random times.
fn queries(model: &Model, rng: &mut StdRng) -> Vec<Query> {
    let mut queries = Vec::new();
    for database in NAMES.map(|text| Some(name(text))).into_iter().chain([None]) {
        let spans = model.coverage().spans(database.as_ref());
        let mut times = Vec::from_iter(spans.iter().flat_map(|span| [span.from, span.until]));
        times.extend(model.backups.iter().map(|backup| backup.time));
        times.push(Time(rng.random_range(START.0..=model.now().0)));
        let nearby = times.iter().flat_map(|time| time.0 - 1..=time.0 + 1);
        queries.extend(nearby.map(|millis| (database.clone(), Time(millis))));
    }
    queries
}

fn outcome(model: &Model, (database, time): &Query) -> Option<Vec<(DatabaseId, Timestamp, Time)>> {
    let replays = model.coverage().replays(database.as_ref(), *time)?;
    Some(
        replays
            .iter()
            .map(|replay| (replay.database.id, replay.base_at, replay.time))
            .collect(),
    )
}

/// The plan has every write once and in order, in objects that no prune has deleted.
fn assert_plan_is_complete(model: &Model, (database, time): &Query, seed: u64) {
    let replays = model.coverage().replays(database.as_ref(), *time).unwrap();
    let writes = planner::writes(model, model.head(), &replays).unwrap();
    for replay in replays {
        let ranges = Vec::from_iter(writes[&replay.timeline].iter().map(|list| range_of(&list.object)));
        assert!(
            ranges[0][0] <= replay.base_at && ranges[0][1] > model.head().index.from,
            "seed {seed}"
        );
        assert!(ranges.is_sorted_by(|one, next| one[1] == next[0]), "seed {seed}");
        assert!(ranges.last().unwrap()[1] >= replay.time.cutoff(), "seed {seed}");
    }
}

#[test]
fn prune_keeps_every_time_since_the_oldest_backup_and_offers_only_complete_states() {
    let (mut planned, mut expired) = (0, 0);
    for seed in 0..40 {
        let (mut rng, mut model) = (StdRng::seed_from_u64(seed), Model::new("one", START));
        let mut existence = BTreeMap::new();
        for _ in 0..6 {
            for _ in 0..rng.random_range(1..20) {
                let from = model.now();
                random_round(&mut model, &mut rng);
                for database in &model.cluster.databases {
                    existence
                        .entry(database.entry.id)
                        .or_insert(Span { from, until: from })
                        .until = model.now();
                }
            }
            if rng.random_bool(0.3) {
                model.back_up(rng.random_range(0..100_000));
            }
            model.backups.retain(|_| rng.random_bool(0.6));
            let horizon = model.backups.first().map_or(Time(0), |backup| backup.time);
            let queries = queries(&model, &mut rng);
            let before = Vec::from_iter(queries.iter().map(|query| outcome(&model, query)));
            prune(&mut model);
            assert_eq!(
                retain(model.coverage(), &model, model.head(), None)
                    .unwrap()
                    .databases,
                model.head().index.databases,
                "seed {seed}"
            );
            for (query, before) in queries.iter().zip(before) {
                let (after, time) = (outcome(&model, query), query.1);
                assert!(
                    time < horizon || after == before,
                    "seed {seed}: {query:?} changed"
                );
                let Some(restored) = after else {
                    expired += usize::from(before.is_some());
                    continue;
                };
                assert!(before.is_some(), "seed {seed}: {query:?} became recoverable");
                for (id, span) in existence
                    .iter()
                    .filter(|(_, span)| query.0.is_none() && span.contains(time))
                {
                    let is_new = model.head().index.is_prompt(span.from, time);
                    let missing = model.coverage().missing(time);
                    let is_reported = missing.iter().any(|database| database.id == *id);
                    assert!(
                        is_new || is_reported || restored.iter().any(|(known, ..)| known == id),
                        "seed {seed}: {query:?} lacks {id:?}"
                    );
                }
                if rng.random_bool(0.1) {
                    assert_plan_is_complete(&model, query, seed);
                    planned += 1;
                }
            }
        }
    }
    assert!(planned > 100 && expired > 100, "{planned} {expired}");
}

#[test]
fn regular_backups_and_prunes_bound_the_archive() {
    let mut model = Model::new("one", START);
    for _ in 0..20 {
        model.create("logs");
        model.rounds(10);
        model.backups.clear();
        model.back_up(1_000);
        model.rounds(2);
        prune(&mut model);
        let index = &model.head().index;
        assert_eq!((model.manifests.len(), index.databases.len()), (4, 2));
        assert!(index.timelines().all(|timeline| timeline.base.is_none()));
        assert_eq!(
            model.coverage().spans(None),
            [Span {
                from: model.backups[0].time,
                until: model.now()
            }]
        );
    }
    // Without its backups, the archive takes its own bases again.
    model.backups.clear();
    assert!(model.coverage().spans(None).is_empty());
    model.rounds(2);
    assert_eq!(model.coverage().spans(None)[0].until, model.now());
}

#[test]
fn older_backup_keeps_no_archive_before_the_chosen_one() {
    let mut model = Model::new("one", START);
    for _ in 0..3 {
        model.rounds(10);
        model.back_up(1_000);
    }
    model.rounds(2);
    for (first, expected) in [("unknown".to_owned(), 0), (model.backups[1].id.clone(), 1)] {
        let index = retain(model.coverage(), &model, model.head(), Some(&first)).unwrap();
        model.append(index, Vec::new());
        let (from, until) = (model.backups[expected].time, model.now());
        assert_eq!(model.coverage().spans(None), [Span { from, until }]);
    }
}

#[test]
fn backups_of_another_cluster_prune_nothing() {
    let mut model = Model::new("one", START);
    model.back_up(0);
    model.backups[0].origin = Some("two".to_owned());
    model.rounds(2);
    assert_eq!(
        retain(model.coverage(), &model, model.head(), None).unwrap(),
        model.head().index
    );
}
