//! Logs the start and end of plans and moves.

use std::sync::Arc;

use pliantdb_cluster::Meta;
use pliantdb_cluster_driver::MetaView;
use tokio::sync::watch;

/// Runs until the node stops.
pub(crate) async fn log_moves(mut meta_view: watch::Receiver<MetaView>) {
    let mut before: Option<Arc<Meta>> = None;
    while meta_view.changed().await.is_ok() {
        let after = meta_view.borrow_and_update().meta.clone();
        if let (Some(before), Some(after)) = (&before, &after) {
            log_changes(before, after);
        }
        before = after;
    }
}

fn log_changes(before: &Meta, after: &Meta) {
    let (old, new) = (before.rebalancing(), after.rebalancing());
    if let Some(plan) = new
        .plan
        .as_ref()
        .filter(|plan| old.plan.as_ref().is_none_or(|old| old.id != plan.id))
    {
        tracing::info!(plan = plan.id, moves = plan.steps.len(), "Rebalance planned");
    }
    let name = |node| Some(after.nodes().get(&node)?.name.as_str());
    for (moves, others, has_started) in [(&old.moves, &new.moves, false), (&new.moves, &old.moves, true)] {
        for (group, running) in moves {
            let record = after
                .group(*group)
                .filter(|_| others.get(group).is_none_or(|other| other.id != running.id));
            let Some((record, shard)) = record.and_then(|record| Some((record, record.shard.as_ref()?)))
            else {
                continue;
            };
            let (change, database) = (running.change, shard.database.as_str());
            let (from, to) = (change.from.and_then(name), change.to.and_then(name));
            let slots = after.slot_range(*group);
            if change.is_repack() {
                if has_started {
                    tracing::info!(database, slots, bytes = change.bytes, "Repack started");
                } else if new.suspended.contains_key(group) {
                    tracing::info!(database, slots, "Repack suspended");
                } else {
                    tracing::info!(database, slots, "Repack ended");
                }
            } else if has_started {
                tracing::info!(database, slots, from, to, kind = ?change.kind, reason = ?change.reason, bytes = change.bytes, "Move started");
            } else if new.suspended.contains_key(group) {
                tracing::info!(database, slots, from, to, "Move suspended");
            } else {
                let rolled_back = change
                    .copy_target()
                    .is_some_and(|to| !record.voters.contains(&to));
                tracing::info!(database, slots, from, to, rolled_back, "Move ended");
            }
        }
    }
    if let Some((plan, end)) = new
        .history
        .last()
        .filter(|(plan, _)| old.history.last().is_none_or(|(old, _)| old.id != plan.id))
    {
        tracing::info!(plan = plan.id, result = ?end, "Rebalance ended");
    }
}
