//! The properties of the transfer model.

use stateright::Property;

use super::Transfer;
use super::actions::PROTOCOL;
use super::node::Status;
use super::state::{DONOR, Entry, Phase, RECIPIENT, State};

pub const ONE_OWNER: &str = "no slot is served by two groups";
pub const NO_LOSS: &str = "a surviving node has the data from before the transfer";
pub const SAME_DATA: &str = "every replica that adopts gets the released data";
pub const SHARD_MAP: &str = "after the transfer, the shard map names the group that owns the slots";
pub const TERMINATES: &str = "the transfer can finish";

pub const DONE: &str = "the transfer completes";
pub const REPLACED: &str = "the transfer completes with a new replica";
pub const ONE_LEADER: &str = "the transfer completes with a single voter";
pub const REPEATED: &str = "a forced donor repeats the release";

/// Far more than a transfer needs.
const MAX_STEPS: usize = 100;

#[must_use]
pub fn all() -> Vec<Property<Transfer>> {
    vec![
        Property::always(ONE_OWNER, |_, state: &State| {
            let is_shared = state.nodes.iter().any(|node| node.store.has_slots == [true; 2]);
            !(is_shared || (state.serves(DONOR) && state.serves(RECIPIENT)))
        }),
        Property::always(NO_LOSS, |_, state: &State| {
            state.nodes.iter().any(|node| node.store.data.is_some())
        }),
        Property::always(SAME_DATA, |_, state: &State| {
            // The donor's log has only writes before the release.
            let Some(Entry::Adopt((release, _))) = state.logs[RECIPIENT].after(0) else {
                return true;
            };
            let mut adopters = state.nodes.iter().filter(|node| node.store.has_slots[RECIPIENT]);
            adopters.all(|node| node.store.data == Some(release - 1))
        }),
        Property::always(SHARD_MAP, |_, state: &State| match state.phase {
            Phase::Done => state.logs[RECIPIENT].committed > 0,
            Phase::Cancelled => !state.logs[DONOR].has_handover(state.logs[DONOR].committed),
            _ => true,
        }),
        Property::always(TERMINATES, terminates),
        Property::sometimes(DONE, |_, state: &State| state.phase == Phase::Done),
        Property::sometimes(REPLACED, |_, state: &State| {
            let mut replaced = state.nodes.iter().filter(|node| node.was_replaced);
            state.phase == Phase::Done
                && replaced.any(|node| node.replicas[RECIPIENT].status == Status::Running)
        }),
        Property::sometimes(ONE_LEADER, |_, state: &State| {
            state.phase == Phase::Done && !state.is_forced && state.voters(RECIPIENT).count() == 1
        }),
        Property::sometimes(REPEATED, |_, state: &State| {
            state.logs[DONOR]
                .entries()
                .any(|entry| matches!(entry, Entry::Release((_, 1))))
        }),
    ]
}

/// Whether the transfer finishes once faults stop, if the first enabled step of the protocol always runs.
fn terminates(model: &Transfer, state: &State) -> bool {
    let step = |state: &State| PROTOCOL.iter().find_map(|action| action.apply(model, state));
    let run = std::iter::successors(Some(*state), step);
    run.take(MAX_STEPS).any(|state| state.is_finished())
}
