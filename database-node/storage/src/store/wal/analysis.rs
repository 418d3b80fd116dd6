//! Decides whether corrupt WAL data was ever acknowledged.

use super::format::{Batch, LogItem};

/// A position in the logs: the log's index, oldest first, and the byte offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogPosition {
    pub(super) log: usize,
    pub(super) byte: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Diagnosis {
    /// There is no corruption, or it is harmless.
    Intact,
    /// Nothing from this position on is known to have been acknowledged.
    Torn(LogPosition),
    /// Batches are missing from this position on, and were acknowledged at least up to this sequence number.
    Damaged(LogPosition, u64),
    /// This position holds a record that PliantDB did not write.
    Foreign(LogPosition),
}

/// Analyzes the logs from oldest to newest.
///
/// Batches have consecutive sequence numbers, so a later batch reveals a gap. The missing data was synced, and so
/// possibly acknowledged, if a later batch or the `SYNCED` file says so.
#[derive(Debug)]
pub(super) struct Analyzer {
    /// The highest sequence number that is known to have been synced.
    synced: u64,
    /// The sequence number of the next batch.
    next: Option<u64>,
    /// The first corruption after the last consecutive batch.
    damage: Option<LogPosition>,
    /// The first sequence number that is missing, once a later one has been found.
    missing: Option<u64>,
    foreign: Option<LogPosition>,
    log: usize,
    is_first_of_log: bool,
    /// Whether files are recycled, so that a log ends where the leftovers of an earlier one begin.
    is_recycled: bool,
    /// The first intact fragment of an earlier log after the corruption, in the same file.
    old: Option<LogPosition>,
    /// Whether any data of this log is in or after the corruption.
    is_torn: bool,
    leftovers: Vec<Leftover>,
}

/// The bytes in a recycled file after the end of its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Leftover {
    pub(super) position: LogPosition,
    /// The offset from which they are known to belong to an earlier log.
    pub(super) old: Option<u64>,
}

impl Analyzer {
    /// `synced` is the number in the `SYNCED` file.
    pub(super) fn new(synced: u64, is_recycled: bool) -> Self {
        Self {
            synced,
            next: None,
            damage: None,
            missing: None,
            foreign: None,
            log: 0,
            is_first_of_log: true,
            is_recycled,
            old: None,
            is_torn: false,
            leftovers: Vec::new(),
        }
    }

    /// Starts the log with this index.
    pub(super) fn begin_log(&mut self, log: usize) {
        self.log = log;
        self.is_first_of_log = true;
    }

    pub(super) fn visit(&mut self, item: &LogItem) {
        let (start, batch, is_whole) = match item {
            LogItem::Record { start, bytes } => match Batch::parse_verified(bytes) {
                Some(batch) => (*start, Some(batch), true),
                None => (*start, Batch::parse_header(bytes), false),
            },
            LogItem::Partial { start, bytes } => (*start, Batch::parse_header(bytes), false),
            LogItem::Corruption { start } | LogItem::Old { start } => (*start, None, false),
            LogItem::Foreign { start } => (*start, None, false),
        };
        let position = LogPosition {
            log: self.log,
            byte: start,
        };
        match item {
            LogItem::Foreign { .. } => drop(self.foreign.get_or_insert(position)),
            LogItem::Old { .. } => drop(self.old.get_or_insert(position)),
            LogItem::Record { .. } | LogItem::Partial { .. } | LogItem::Corruption { .. } => {}
        }
        let is_own = matches!(item, LogItem::Record { .. } | LogItem::Partial { .. });
        // A batch older than those already read is left over from an earlier use of the same disk blocks.
        let batch = batch.filter(|batch| self.next.is_none_or(|next| batch.first >= next));
        let Some(batch) = batch else {
            self.damage.get_or_insert(position);
            self.is_torn |= is_own;
            return;
        };
        self.synced = self.synced.max(batch.synced);
        if self.missing.is_some() {
            return;
        }
        // Numbers may be missing between logs, because old logs are removed in any order.
        let may_skip = self.damage.is_none() && std::mem::take(&mut self.is_first_of_log);
        let follows = self.next == Some(batch.first) || may_skip;
        if !follows {
            self.damage.get_or_insert(position);
            // Without a preceding batch, the start of the gap is unknown.
            self.missing = Some(self.next.unwrap_or(0));
            self.is_torn = true;
        } else if is_whole {
            let ended = self.damage.take().filter(|damage| damage.log < self.log);
            self.record_leftover(ended);
            (self.old, self.is_torn) = (None, false);
            self.next = batch.last.checked_add(1);
        } else {
            self.damage.get_or_insert(position);
            self.is_torn = true;
        }
    }

    /// Records that a recycled log ends at this position.
    fn record_leftover(&mut self, position: Option<LogPosition>) {
        let Some(position) = position.filter(|_| self.is_recycled) else {
            return;
        };
        let old = self.old.filter(|old| old.log == position.log).map(|old| old.byte);
        self.leftovers.push(Leftover { position, old });
    }

    /// The sequence number of the last intact, consecutive batch, or 0 if there is none.
    pub(super) fn end(&self) -> u64 {
        self.next.map_or(0, |next| next.saturating_sub(1))
    }

    /// Returns the diagnosis, and the leftovers in recycled files.
    pub(super) fn finish(mut self) -> (Diagnosis, Vec<Leftover>) {
        // The last log has no data of its own after its end, and the bytes there belong to an earlier log.
        let is_leftover = self.is_recycled && !self.is_torn && self.old.is_some();
        let is_lost = self
            .missing
            .or(self.next)
            .is_some_and(|missing| self.synced >= missing);
        if is_leftover && !is_lost {
            let position = self.damage.take();
            self.record_leftover(position);
        }
        (self.diagnose(), self.leftovers)
    }

    fn diagnose(&self) -> Diagnosis {
        match (self.foreign, self.damage, self.missing.or(self.next)) {
            (Some(position), ..) => Diagnosis::Foreign(position),
            (None, None, _) => Diagnosis::Intact,
            (None, Some(position), Some(missing)) if self.synced >= missing => {
                Diagnosis::Damaged(position, self.synced)
            }
            (None, Some(position), _) => Diagnosis::Torn(position),
        }
    }
}
