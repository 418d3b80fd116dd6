//! The properties of the repack model.

use stateright::Property;

use super::Repack;
use super::layout::{Id, SUBSLOTS, Span};
use super::replica::{BOUNDARIES, Command, Replica};
use super::state::State;
use super::workload::Key;

pub const SAME_DATA: &str = "every lookup returns what it would without segments";
pub const PLACED: &str = "every record is in a segment of its owner";
pub const TILED: &str = "every subslot has one active segment, and no segment spans two shards";
pub const REPLICAS_AGREE: &str = "replicas with the same entries have the same store";
pub const READS: &str = "a validated read returned the current value";
pub const ADOPTS: &str = "released subslots can be adopted at once";
pub const TERMINATES: &str = "a repack can finish, and reaches its boundaries";

pub const REPACKED_TWICE: &str = "a record is in a segment that replaced a packed one";
pub const FRACTIONAL_SPLIT: &str = "a shard starts inside a slot";
pub const MIXED_INTENTS: &str = "a segment has a timely and a delayed intent";
pub const READ_RETRIED: &str = "a reader meets a deleted segment";
pub const COMMIT_UNFLUSHED: &str = "the follower has applied a commit that is not durable";

/// One for each key, and one that finds the end.
const MAX_STEPS: usize = 8;

#[must_use]
pub fn all() -> Vec<Property<Repack>> {
    vec![
        Property::always(SAME_DATA, |_, state: &State| {
            let stored = state.leader.store.records.keys().map(|(key, _)| key);
            let mut keys = stored.chain(state.reference.keys());
            keys.all(|key| state.leader.get(*key) == state.reference.get(key).copied())
        }),
        Property::always(PLACED, |_, state: &State| {
            state.leader.store.records.keys().all(|(key, id)| {
                let mut segments = state.leader.map.iter().filter(|segment| segment.id == *id);
                segments.any(|segment| key.owner().is_none_or(|owner| segment.span.contains(owner)))
            })
        }),
        Property::always(TILED, |_, state: &State| is_tiled(&state.leader)),
        Property::always(REPLICAS_AGREE, |_, state: &State| {
            state.follower.as_ref().is_none_or(|follower| {
                follower.applied < follower.log.len() || follower.replica.store == state.leader.store
            })
        }),
        Property::always(READS, |_, state: &State| !state.has_misread),
        Property::always(ADOPTS, |model, state: &State| {
            state.leader.store.released.is_none_or(|(recipient, _)| {
                let mut replica = state.leader.clone();
                replica.apply(model, &[(recipient, Command::Adopt)]);
                replica.store.released.is_none()
            })
        }),
        Property::always(TERMINATES, |model, state: &State| {
            // The leader reaches the same states without a lagging follower or a reader.
            let is_redundant =
                state.read.is_some() || state.follower.iter().any(|follower| !follower.log.is_empty());
            is_redundant || (0..2).all(|number| terminates(model, &state.leader, number))
        }),
        Property::sometimes(REPACKED_TWICE, |_, state: &State| {
            let mut ids = state
                .reference
                .keys()
                .filter_map(|key| Some(state.leader.segment_of(key.home())?.id));
            ids.any(|id| matches!(id, Id::Packed(_, true)))
        }),
        Property::sometimes(FRACTIONAL_SPLIT, |_, state: &State| {
            state.leader.store.shards[1] == Span(1, SUBSLOTS)
        }),
        Property::sometimes(MIXED_INTENTS, |_, State { leader, .. }: &State| {
            leader.segment_of(1) == leader.segment_of(2)
                && [1, 2].map(|subslot| leader.get(Key::Intent(subslot))) == [Some(0), Some(1)]
        }),
        Property::sometimes(READ_RETRIED, |_, state: &State| {
            state.read.is_some_and(|read| read.is_wrong == Some(true))
        }),
        Property::sometimes(COMMIT_UNFLUSHED, |_, state: &State| {
            state
                .follower
                .iter()
                .any(|follower| follower.log[..follower.applied].contains(&(0, Command::Commit)))
        }),
    ]
}

fn is_tiled(replica: &Replica) -> bool {
    let released = replica.store.released.map(|(_, span)| span);
    let is_owned = |span| {
        replica
            .store
            .shards
            .into_iter()
            .chain(released)
            .any(|shard| shard.covers(span))
    };
    (0..SUBSLOTS).all(|subslot| replica.active(Span(subslot, subslot + 1)).count() == 1)
        && replica.map.iter().all(|segment| is_owned(segment.span))
}

/// Whether a shard's running repack can finish. If it has none, whether every new one can.
fn terminates(model: &Repack, replica: &Replica, number: usize) -> bool {
    let shard = replica.store.shards[number];
    let repack = |boundaries| {
        let mut replica = replica.clone();
        replica.apply(model, &[(number, Command::Begin(boundaries))]);
        replica.apply(model, &[(number, Command::Step); MAX_STEPS]);
        replica.apply(model, &[(number, Command::Commit)]);
        replica
    };
    if !replica.outputs(shard).is_empty() {
        return repack(&[]).outputs(shard).is_empty();
    }
    shard.is_empty()
        || BOUNDARIES.into_iter().all(|boundaries| {
            let repacked = repack(boundaries);
            shard
                .cut(boundaries)
                .all(|span| repacked.active(shard).any(|segment| segment.span == span))
        })
}
