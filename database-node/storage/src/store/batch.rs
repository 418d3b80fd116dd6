//! Atomic write batches.

use super::KeyRange;

/// One change of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change<'b> {
    /// Sets the value of a key.
    Put(&'b [u8], &'b [u8]),
    /// Removes a key, which need not exist.
    Delete(&'b [u8]),
    /// Removes the keys in `start..end`, including those put earlier in the batch. An end of `None` is unbounded.
    DeleteRange(&'b [u8], Option<&'b [u8]>),
}

impl<'b> Change<'b> {
    /// The key, or the start of the range.
    pub(crate) fn key(self) -> &'b [u8] {
        match self {
            Self::Put(key, _) | Self::Delete(key) | Self::DeleteRange(key, _) => key,
        }
    }

    /// Whether the change affects only keys in `range`.
    pub(crate) fn is_within(self, range: &KeyRange) -> bool {
        let is_before_end = |key: &[u8]| range.end.as_ref().is_none_or(|end| key < end.as_slice());
        range.start.as_slice() <= self.key()
            && match self {
                Self::Put(..) | Self::Delete(_) => is_before_end(self.key()),
                Self::DeleteRange(_, Some(end)) => {
                    range.end.as_ref().is_none_or(|last| end <= last.as_slice())
                }
                Self::DeleteRange(_, None) => range.end.is_none(),
            }
    }
}

/// Changes that are applied atomically. The last change of a key wins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch {
    /// All keys and values, concatenated, so that changes need no allocations of their own.
    bytes: Vec<u8>,
    changes: Vec<Span>,
}

/// The location of a change in `bytes`: the key in `start..middle`, and the value or range end in `middle..end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Span {
    kind: Kind,
    start: usize,
    middle: usize,
    end: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Put,
    Delete,
    DeleteRange,
    DeleteToTheEnd,
}

impl Batch {
    /// Sets the value of `key`.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.put_joined(key.as_ref(), &[], value.as_ref());
    }

    /// Sets the value of `key` to `header` followed by `body`.
    #[inline]
    pub fn put_joined(&mut self, key: &[u8], header: &[u8], body: &[u8]) {
        self.grow(key.len() + header.len() + body.len());
        self.put_with(key, |to| {
            to.extend_from_slice(header);
            to.extend_from_slice(body);
        });
    }

    /// Sets the value of `key` to what `write` appends.
    pub(crate) fn put_with(&mut self, key: impl AsRef<[u8]>, write: impl FnOnce(&mut Vec<u8>)) {
        self.add(Kind::Put, key.as_ref(), write);
    }

    /// Removes `key`.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) {
        self.add(Kind::Delete, key.as_ref(), |_| {});
    }

    /// Removes every key in `range`, including those put earlier in this batch. It costs about as much as one delete,
    /// regardless of the number of keys.
    pub fn delete_range(&mut self, range: KeyRange) {
        match &range.end {
            _ if range.is_empty() => {}
            Some(end) => self.add(Kind::DeleteRange, &range.start, |to| to.extend_from_slice(end)),
            None => self.add(Kind::DeleteToTheEnd, &range.start, |_| {}),
        }
    }

    /// The spare capacity keeps a small change from doubling the buffer after a large one.
    fn grow(&mut self, bytes: usize) {
        self.bytes.reserve(bytes + bytes / 64);
    }

    fn add(&mut self, kind: Kind, key: &[u8], write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        let middle = self.bytes.len();
        write(&mut self.bytes);
        let end = self.bytes.len();
        self.changes.push(Span {
            kind,
            start,
            middle,
            end,
        });
    }

    /// Adds the change at index `number` again, with `prefix` in place of the first bytes of its key or of both its bounds.
    pub(crate) fn repeat(&mut self, number: usize, prefix: &[u8]) {
        let Some(&span) = self.changes.get(number) else {
            return;
        };
        let mut append = |prefix: &[u8], from: usize, to: usize| {
            let start = self.bytes.len();
            self.bytes.extend_from_slice(prefix);
            self.bytes.extend_from_within(to.min(from + prefix.len())..to);
            start
        };
        let start = append(prefix, span.start, span.middle);
        let middle = append(
            if span.kind == Kind::DeleteRange {
                prefix
            } else {
                &[]
            },
            span.middle,
            span.end,
        );
        self.changes.push(Span {
            kind: span.kind,
            start,
            middle,
            end: self.bytes.len(),
        });
    }

    /// Allocates space for more changes, whose keys and values have `bytes` in total.
    pub(crate) fn reserve(&mut self, changes: usize, bytes: usize) {
        self.changes.reserve(changes);
        self.bytes.reserve(bytes);
    }

    /// Appends the changes of another batch.
    pub fn append(&mut self, other: &Self) {
        let offset = self.bytes.len();
        self.grow(other.size());
        self.bytes.extend_from_slice(&other.bytes);
        self.changes.extend(other.changes.iter().map(|span| Span {
            kind: span.kind,
            start: span.start + offset,
            middle: span.middle + offset,
            end: span.end + offset,
        }));
    }

    /// Drops the changes after the first `length`.
    pub(crate) fn truncate(&mut self, length: usize) {
        if let Some(first) = self.changes.get(length) {
            self.bytes.truncate(first.start);
            self.changes.truncate(length);
        }
    }

    /// The total size of all keys and values in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// The number of changes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.changes.len()
    }

    /// Whether the batch has no changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The changes, in order.
    pub(crate) fn changes(&self) -> impl Iterator<Item = Change<'_>> {
        self.changes.iter().map(|span| self.decode(*span))
    }

    /// The changes after those whose keys satisfy `is_before`, which must all come first.
    pub(crate) fn changes_after(
        &self,
        is_before: impl Fn(&[u8]) -> bool,
    ) -> impl Iterator<Item = Change<'_>> {
        let first = self
            .changes
            .partition_point(|span| is_before(self.decode(*span).key()));
        self.changes.iter().skip(first).map(|span| self.decode(*span))
    }

    /// The changes in key order, with the same effect as in their own order. `None` if the batch deletes a range,
    /// whose effect depends on its position.
    pub(crate) fn sorted(&self) -> Option<Vec<Change<'_>>> {
        let mut changes: Vec<_> = self.changes().collect();
        if changes
            .iter()
            .any(|change| matches!(change, Change::DeleteRange(..)))
        {
            return None;
        }
        // The sort must be stable: the last change of a key wins.
        changes.sort_by_key(|change| change.key());
        Some(changes)
    }

    /// The change at index `number`.
    pub(crate) fn change(&self, number: usize) -> Option<Change<'_>> {
        self.changes.get(number).map(|span| self.decode(*span))
    }

    fn decode(&self, span: Span) -> Change<'_> {
        let bytes = |from, to| self.bytes.get(from..to).unwrap_or_default();
        let (key, rest) = (bytes(span.start, span.middle), bytes(span.middle, span.end));
        match span.kind {
            Kind::Put => Change::Put(key, rest),
            Kind::Delete => Change::Delete(key),
            Kind::DeleteRange => Change::DeleteRange(key, Some(rest)),
            Kind::DeleteToTheEnd => Change::DeleteRange(key, None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_the_changes_that_were_added() {
        let mut batch = Batch::default();
        batch.put(b"a", b"1");
        batch.delete(b"bc");
        batch.delete_range(KeyRange::prefixed(b"d"));
        batch.delete_range(KeyRange::prefixed(b""));
        batch.delete_range(KeyRange {
            start: b"z".to_vec(),
            end: Some(b"y".to_vec()),
        });
        batch.put_with(b"", |to| to.extend_from_slice(b"23"));
        let all = [
            Change::Put(b"a", b"1"),
            Change::Delete(b"bc"),
            Change::DeleteRange(b"d", Some(b"e")),
            Change::DeleteRange(b"", None),
            Change::Put(b"", b"23"),
        ];
        assert_eq!(batch.changes().collect::<Vec<_>>(), all);
        assert_eq!((batch.len(), batch.size()), (5, 8));
        batch.truncate(9);
        assert_eq!(batch.len(), 5);
        batch.truncate(2);
        batch.put(b"e", b"");
        let remaining = [
            Change::Put(b"a", b"1"),
            Change::Delete(b"bc"),
            Change::Put(b"e", b""),
        ];
        assert_eq!(batch.changes().collect::<Vec<_>>(), remaining);
        assert_eq!(batch.change(2), Some(remaining[2]));
    }

    #[test]
    fn sorting_keeps_the_order_of_each_key_and_refuses_range_deletions() {
        let mut batch = Batch::default();
        for round in 0..100u8 {
            batch.put(b"b", [round]);
            batch.delete(b"b");
            batch.put(b"a", [round]);
        }
        let changes_of = |key: &'static [u8]| batch.changes().filter(move |change| change.key() == key);
        assert_eq!(
            batch.sorted(),
            Some(changes_of(b"a").chain(changes_of(b"b")).collect())
        );
        batch.delete_range(KeyRange::prefixed(b"a"));
        assert_eq!(batch.sorted(), None);
    }

    #[test]
    fn appends_another_batch() {
        let (mut batch, mut other) = (Batch::default(), Batch::default());
        batch.put(b"a", b"1");
        other.put(b"b", b"23");
        other.delete_range(KeyRange::prefixed(b"c"));
        batch.append(&other);
        batch.append(&Batch::default());
        let all = [
            Change::Put(b"a", b"1"),
            Change::Put(b"b", b"23"),
            Change::DeleteRange(b"c", Some(b"d")),
        ];
        assert_eq!(batch.changes().collect::<Vec<_>>(), all);
        batch.truncate(2);
        assert_eq!((batch.len(), batch.size()), (2, 5));
    }
}
