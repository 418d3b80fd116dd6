//! Turns a recoverable time into the objects that a restore reads.

use std::collections::{BTreeMap, HashMap};

use super::index::Index;
use super::ranges::{BaseSource, Replay};
use crate::recovery::archive::Time;
use crate::recovery::archive::manifest::{Log, Manifest, bisect};
use crate::recovery::protocol::DatabaseDescription;
use crate::recovery::{Base, DatabasePlan, Object, Plan, RecoveryError, Sealed, parallel};

/// Manifests are small, so the store's latency limits their rate.
const MANIFEST_READERS: usize = 16;
const MANIFESTS_PER_BATCH: usize = 1_024;

pub(crate) trait Manifests: Log {
    fn bases(&self, source: BaseSource<'_>) -> Result<Vec<Base>, RecoveryError>;
    fn descriptions(&self, object: &Object) -> Result<Vec<DatabaseDescription>, RecoveryError>;
}

pub(crate) fn plan(
    manifests: &impl Manifests,
    cluster: &str,
    head: &Manifest,
    replays: &[Replay<'_>],
    time: Time,
) -> Result<Plan, RecoveryError> {
    // The accounts and policies are the last from before the time, so they never reflect a later mistake.
    let later = bisect(manifests, head.retained(), |index| index.at > time.cutoff())?.end;
    let state = manifests.manifest(later.saturating_sub(1).max(head.index.first_manifest))?;
    let descriptions = manifests.descriptions(&state.descriptions)?;
    let mut writes = writes(manifests, head, replays)?;
    let (mut bases, mut databases) = (BTreeMap::new(), Vec::new());
    let mut last_database = state.index.last_database;
    for replay in replays {
        let id = replay.database.id;
        // A backup's catalog has the bases of all databases.
        if !bases.contains_key(&(id, replay.base_at)) {
            let read = manifests.bases(replay.base)?.into_iter();
            bases.extend(read.map(|base| ((base.database.entry.id, base.at), base)));
        }
        let mut base: Base = bases.remove(&(id, replay.base_at)).ok_or_else(|| {
            let name = &replay.database.name;
            RecoveryError::Invalid(format!(
                "the base of the database {name:?} was replaced meanwhile; retry"
            ))
        })?;
        if let Some(description) = descriptions.iter().find(|description| description.entry.id == id)
            && state.index.at > base.at
        {
            base.database.clone_from(description);
        }
        last_database = last_database.max(id.get());
        databases.push(DatabasePlan {
            base,
            until: replay.time.cutoff(),
            writes: writes.remove(&replay.timeline).unwrap_or_default(),
        });
    }
    Ok(Plan {
        cluster: cluster.to_owned(),
        last_database,
        accounts: Sealed {
            object: state.accounts,
            key: state.index.key,
        },
        databases,
    })
}

/// The lists of writes by timeline. Every manifest that could have one must be intact.
pub(crate) fn writes(
    log: &impl Log,
    head: &Manifest,
    replays: &[Replay<'_>],
) -> Result<HashMap<u64, Vec<Sealed>>, RecoveryError> {
    let has_begun = |index: &Index| {
        replays.iter().any(|replay| {
            let timeline = index.timeline(replay.timeline);
            timeline.is_some_and(|timeline| timeline.until > replay.base_at)
        })
    };
    let is_complete = |index: &Index| {
        replays.iter().all(|replay| {
            // The write that ends an idle period can have a timestamp within it, and is then in one of the next manifests.
            let is_settled = !index.is_prompt(replay.time, Time::of(index.at));
            index.timeline(replay.timeline).is_some_and(|timeline| {
                let end = if is_settled {
                    timeline.end()
                } else {
                    timeline.until
                };
                end >= replay.time.cutoff()
            })
        })
    };
    let first = bisect(log, head.retained(), has_begun)?.start;
    let last = bisect(log, head.retained(), is_complete)?.end.min(head.number);
    let mut writes = HashMap::<u64, Vec<Sealed>>::new();
    for numbers in Vec::from_iter(first..=last).chunks(MANIFESTS_PER_BATCH) {
        let read = parallel::map(MANIFEST_READERS, numbers, |number| {
            let mut chunks = log.manifest(*number)?.chunks;
            chunks.retain(|chunk| {
                let replay = replays.iter().find(|replay| replay.timeline == chunk.timeline);
                replay
                    .is_some_and(|replay| chunk.until > replay.base_at && chunk.after < replay.time.cutoff())
            });
            Ok::<_, RecoveryError>(chunks)
        })?;
        for chunk in read.into_iter().flatten() {
            let key = chunk.key;
            let sealed = chunk.objects.into_iter().map(|object| Sealed {
                object,
                key: key.clone(),
            });
            writes.entry(chunk.timeline).or_default().extend(sealed);
        }
    }
    Ok(writes)
}
