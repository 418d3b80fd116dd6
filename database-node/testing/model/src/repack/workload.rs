//! Client writes, which know nothing about segments.

use super::layout::Span;

/// The subslots that the transaction prepares. They start in different segments.
pub const PARTICIPANTS: [u8; 2] = [1, 2];
/// The document of the request and of the reader. It is not in the first subslot of its slot.
pub const TARGET: Key = Key::Document(1);

/// A key without its segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Key {
    Document(u8),
    Outcome,
    /// Its value is 1 if it was prepared after the decision, and otherwise 0.
    Intent(u8),
    Decision,
}

impl Key {
    /// The subslot in whose segment it is looked up.
    pub fn home(self) -> u8 {
        match self {
            Self::Document(subslot) | Self::Intent(subslot) => subslot,
            Self::Outcome => TARGET.home(),
            Self::Decision => 2,
        }
    }

    /// The subslot that a repack can derive from the record alone.
    pub fn owner(self) -> Option<u8> {
        match self {
            Self::Document(subslot) | Self::Intent(subslot) => Some(subslot),
            Self::Outcome | Self::Decision => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Write {
    /// Puts or deletes the document of a subslot.
    Set(u8, Option<u8>),
    /// Changes [`TARGET`], unless the request has an outcome.
    Request,
    Prepare(u8),
    /// Commits the transaction once all participants have prepared.
    Decide,
    /// Applies the shard's intents of the committed transaction.
    Resolve,
}

impl Write {
    /// The puts and deletes in a shard. A misrouted write has none.
    pub fn changes(self, shard: Span, get: impl Fn(Key) -> Option<u8>) -> Vec<(Key, Option<u8>)> {
        let has = |key| get(key).is_some();
        // Applying this twice differs from applying it once.
        let toggle = |key| (key, Some(u8::from(get(key) != Some(1))));
        let mut changes = match self {
            Self::Set(subslot, value) => vec![(Key::Document(subslot), value)],
            Self::Request if !has(Key::Outcome) => vec![toggle(TARGET), (Key::Outcome, Some(0))],
            Self::Prepare(subslot) if !has(Key::Intent(subslot)) => {
                vec![(Key::Intent(subslot), Some(has(Key::Decision).into()))]
            }
            Self::Decide if PARTICIPANTS.map(Key::Intent).into_iter().all(has) => {
                vec![(Key::Decision, Some(0))]
            }
            Self::Resolve if has(Key::Decision) => {
                let timely = PARTICIPANTS
                    .into_iter()
                    .filter(|subslot| get(Key::Intent(*subslot)) == Some(0));
                let unlocks = PARTICIPANTS.map(|subslot| (Key::Intent(subslot), None));
                timely.map(Key::Document).map(toggle).chain(unlocks).collect()
            }
            _ => Vec::new(),
        };
        changes.retain(|(key, _)| shard.contains(key.home()));
        changes
    }
}
