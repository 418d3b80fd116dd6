//! Decides what an archive keeps: every recoverable time from one backup of its cluster onwards.

use super::index::{Database, Index, Timeline};
use super::ranges::Coverage;
use crate::recovery::RecoveryError;
use crate::recovery::archive::Time;
use crate::recovery::archive::manifest::{Log, Manifest, bisect};

/// The index after a prune. It needs no write up to its `from`, and no manifest before its `first_manifest`. It starts at
/// the backup `first` if that is of this cluster, and otherwise at the oldest.
pub(crate) fn retain(
    coverage: Coverage<'_>,
    log: &impl Log,
    head: &Manifest,
    first: Option<&str>,
) -> Result<Index, RecoveryError> {
    let mut index = coverage.index.clone();
    let chosen = coverage
        .own_backups()
        .find(|backup| Some(backup.id.as_str()) == first);
    let oldest = coverage.own_backups().min_by_key(|backup| backup.time);
    let Some(horizon) = chosen.or(oldest).map(|backup| backup.time) else {
        return Ok(index);
    };
    for (kept, database) in index.databases.iter_mut().zip(&coverage.index.databases) {
        let timelines = database.timelines.iter();
        kept.timelines = timelines
            .filter_map(|timeline| shorten(coverage, database, timeline, horizon))
            .collect();
    }
    let starts = index.timelines().map(|timeline| timeline.from);
    let from = starts
        .fold(horizon.cutoff().min(index.at), Ord::min)
        .max(index.from);
    index.from = from;
    // Until then, the record shows that the cluster is incomplete without this database.
    index
        .databases
        .retain(|database| !database.timelines.is_empty() || database.deleted.is_none_or(|at| at > from));
    // The last manifest up to `from` has the accounts of that time.
    let later = bisect(log, head.retained(), |index| index.at > from)?.start;
    index.first_manifest = later.saturating_sub(1).max(index.first_manifest);
    Ok(index)
}

/// Starts the timeline at the base that a restore to `horizon` uses, or drops it if it ended earlier.
fn shorten(
    coverage: Coverage<'_>,
    database: &Database,
    timeline: &Timeline,
    horizon: Time,
) -> Option<Timeline> {
    let end = Time::of(timeline.end());
    if !timeline.is_open && end < horizon && database.deleted.is_none_or(|at| Time::of(at) < horizon) {
        return None;
    }
    // A running archiver keeps its base until it has reached the next one. A stopped one may never do so.
    let is_stalled = timeline.is_open && !coverage.index.is_prompt(end, horizon);
    let limit = if is_stalled { horizon } else { horizon.min(end) };
    let mut kept = timeline.clone();
    let bases = coverage.bases(database, timeline);
    if let Some((at, _)) = bases.into_iter().rfind(|(at, _)| Time::after(*at) <= limit) {
        kept.from = at.min(timeline.end());
        // The base has all earlier writes of a database that was idle.
        kept.advance(kept.from);
        kept.base = timeline.base.clone().filter(|base| base.at >= kept.from);
    }
    Some(kept)
}
