//! A model of repacks in a database with three subslots, two original segments and up to two shards. It follows `repack` of the
//! storage crate, and compares the database with a reference that has no segments.
//!
//! The abstractions:
//!
//! - Raft is assumed correct. The model has no driver: any entry can commit at any time, any number of times. This covers stale
//!   and repeated entries, and an unlimited number of repacks and handovers.
//! - The leader applies each entry on its own. A follower applies batches, loses unflushed ones, and installs snapshots.
//! - A node applies the logs of both shards in one order. [`crate::transfer`] covers their interleavings.
//! - A step copies one key. Documents stand for all records that belong to a subslot.

mod layout;
pub mod properties;
mod replica;
mod state;
mod workload;

use stateright::{Model, Property};

use state::{Action, State};

/// The model, with the limits of its state space.
#[derive(Clone, Copy, Debug, Default)]
pub struct Repack {
    /// The subslots whose document is put, deleted and range-deleted.
    pub documents: &'static [u8],
    /// Whether a client keeps retrying one request.
    pub request: bool,
    /// Whether one transaction runs, with repeated and delayed prepares.
    pub transaction: bool,
    /// Whether the database is split and merged.
    pub handovers: bool,
    /// Whether a point read runs concurrently with apply.
    pub reader: bool,
    /// How many entries the follower's durable state may lack. With 0 there is no follower.
    pub lag: usize,
    pub bug: Option<SeededBug>,
}

/// A rule of the protocol to omit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeededBug {
    PutNotMirrored,
    DeleteNotMirrored,
    RangeDeletionNotMirrored,
    /// A write to the key that was copied last is left to a later step.
    CursorKeyNotMirrored,
    /// Request outcomes and decisions reach only the first output that overlaps their input.
    FirstOutputOnly,
    /// The cursor passes a key that was copied from only one of the inputs that have it.
    StepSkipsEqualKeys,
    /// A step reads the store without the earlier writes of its batch.
    StepIgnoresBatch,
    /// A stale commit is accepted before the copy is complete.
    EarlyCommit,
    CommitKeepsInputs,
    AbortKeepsRecords,
    /// An output takes the id of the input that starts at the same subslot.
    SameParity,
    /// A prepare is skipped if its transaction has any intent in the segment.
    OneIntentPerSegment,
    /// A commit gives the intents of a transaction in one segment the same prepare timestamp.
    IntentsJoined,
    /// A request's outcome is stored with the first subslot of its slot.
    OutcomeAtFlooredHome,
    ReleaseInsideSegment,
    ReleaseDuringRepack,
    /// A recipient that repacks refuses the adoption.
    AdoptionWaitsForRepack,
    /// A restarted replica loads only the active segments.
    RestartForgetsOutputs,
    /// A replica keeps its segment map when it installs a snapshot.
    InstallKeepsMap,
    /// An installation wipes only the original segments.
    InstallKeepsPackedRecords,
    /// A reader does not check for a commit since it looked up its segment.
    ReadNotValidated,
    /// A reader checks that its segment is still active, although ids are reused.
    ReadValidatedBySegment,
}

impl Repack {
    fn has(&self, bug: SeededBug) -> bool {
        self.bug == Some(bug)
    }
}

impl Model for Repack {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::initial(self)]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        Action::candidates(self, actions);
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        last.after(self, action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all()
    }
}
