//! Detects a hot document, by how often a write goes to the same one as an earlier write.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

/// One of this many writes is examined, because finding an endpoint's document evaluates an expression.
const SAMPLING: u64 = 4;
/// A sample is compared with the one this many before it, so that a client that writes a document a few times in a row does not count.
const DISTANCE: usize = 16;

#[derive(Default)]
pub(super) struct RepeatCounter {
    writes: AtomicU64,
    /// Hashes of the recent samples' documents; zero for none.
    recent: [AtomicU32; DISTANCE],
    compared: AtomicU64,
    repeated: AtomicU64,
}

pub(super) fn hash(document: impl Hash) -> u32 {
    let mut hasher = DefaultHasher::new();
    document.hash(&mut hasher);
    hasher.finish() as u32
}

impl RepeatCounter {
    /// `document` returns the [`hash`] of the document that a write changes, or `None` for a new one.
    pub(super) fn count(&self, document: impl FnOnce() -> Option<u32>) {
        let number = self.writes.fetch_add(1, Relaxed);
        if number.is_multiple_of(SAMPLING) {
            let document = document().unwrap_or(0);
            let earlier = self.recent[(number / SAMPLING) as usize % DISTANCE].swap(document, Relaxed);
            self.compared.fetch_add(1, Relaxed);
            self.repeated
                .fetch_add(u64::from(document != 0 && document == earlier), Relaxed);
        }
    }

    /// The compared and the repeated writes since the last call.
    pub(super) fn take(&self) -> (u64, u64) {
        (self.compared.swap(0, Relaxed), self.repeated.swap(0, Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn percent(document: impl Fn(u32) -> Option<u32>) -> u64 {
        let counter = RepeatCounter::default();
        for write in 0..40_000 {
            counter.count(|| document(write).map(hash));
        }
        let (compared, repeated) = counter.take();
        100 * repeated / compared
    }

    #[test]
    fn only_a_document_that_stays_hot_repeats() {
        assert_eq!(percent(|_| Some(1)), 99);
        let mostly_one = percent(|write| Some(if hash(write) % 10 < 8 { 0 } else { write }));
        assert!((60..=68).contains(&mostly_one), "{mostly_one}");
        assert_eq!(percent(|write| Some(write / 10)), 0);
        assert_eq!(percent(|_| None), 0);
    }
}
