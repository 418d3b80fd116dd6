//! Applies entries to a node's store.

use super::layout::{Id, Phase, Records, SUBSLOTS, Segment, Span, Store};
use super::workload::{Key, PARTICIPANTS, Write};
use super::{Repack, SeededBug};

/// Every set of boundaries that a repack can ask for.
pub const BOUNDARIES: [&[u8]; 4] = [&[], &[1], &[2], &[1, 2]];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    Write(Write),
    /// Range-deletes the documents in every segment of the shard.
    Trim,
    Begin(&'static [u8]),
    Step,
    Commit,
    Abort,
    /// Releases the subslots from this one on to the other shard.
    Release(u8),
    Adopt,
}

/// A shard's number, and a command in its log.
pub type Entry = (usize, Command);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Replica {
    pub store: Store,
    /// The segment map in memory.
    pub map: Vec<Segment>,
}

impl Replica {
    pub fn open(store: Store) -> Self {
        Self {
            map: store.segments(),
            store,
        }
    }

    pub fn active(&self, span: Span) -> impl Iterator<Item = Segment> {
        let segments = self.map.iter().copied();
        segments.filter(move |segment| segment.is_active() && segment.span.overlaps(span))
    }

    pub fn outputs(&self, span: Span) -> Vec<Segment> {
        let segments = self.map.iter().copied();
        segments
            .filter(|segment| !segment.is_active() && segment.span.overlaps(span))
            .collect()
    }

    fn inputs(&self, shard: Span) -> Vec<Segment> {
        self.active(shard)
            .filter(|segment| !self.outputs(segment.span).is_empty())
            .collect()
    }

    pub fn segment_of(&self, subslot: u8) -> Option<Segment> {
        self.active(Span(subslot, subslot + 1)).next()
    }

    pub fn get(&self, key: Key) -> Option<u8> {
        self.store
            .records
            .get(&(key, self.segment_of(key.home())?.id))
            .copied()
    }

    /// Applies one batch. A rejected entry changes nothing.
    pub fn apply(&mut self, model: &Repack, batch: &[Entry]) {
        let before = model
            .has(SeededBug::StepIgnoresBatch)
            .then(|| self.store.records.clone());
        for &(number, command) in batch {
            let shard = self.store.shards[number];
            match command {
                Command::Write(write) => self.write(model, shard, write),
                Command::Trim => self.trim(model, shard),
                Command::Begin(boundaries) => self.begin(model, shard, boundaries),
                Command::Step => self.step(model, shard, before.as_ref()),
                Command::Commit => self.commit(model, shard),
                Command::Abort => self.delete(&self.outputs(shard), model.has(SeededBug::AbortKeepsRecords)),
                Command::Release(at) => self.release(model, number, at),
                Command::Adopt => self.adopt(model, number),
            }
        }
    }

    fn write(&mut self, model: &Repack, shard: Span, write: Write) {
        if model.has(SeededBug::OneIntentPerSegment)
            && let Write::Prepare(subslot) = write
            && PARTICIPANTS.into_iter().any(|other| {
                self.segment_of(other) == self.segment_of(subslot) && self.get(Key::Intent(other)).is_some()
            })
        {
            return;
        }
        for (key, value) in write.changes(shard, |key| self.get(key)) {
            let is_floored = key == Key::Outcome && model.has(SeededBug::OutcomeAtFlooredHome);
            let Some(segment) = self.segment_of(if is_floored { 0 } else { key.home() }) else {
                continue;
            };
            self.set(segment.id, key, value);
            // A later step copies the keys ahead of the cursor.
            let is_behind = self
                .outputs(shard)
                .first()
                .is_some_and(|output| match output.phase {
                    Phase::Copying(cursor) if model.has(SeededBug::CursorKeyNotMirrored) => {
                        Some(key) < cursor
                    }
                    Phase::Copying(cursor) => Some(key) <= cursor,
                    _ => true,
                });
            if is_behind
                && !model.has(value.map_or(SeededBug::DeleteNotMirrored, |_| SeededBug::PutNotMirrored))
            {
                self.copy(model, segment, key, value);
            }
        }
    }

    fn set(&mut self, id: Id, key: Key, value: Option<u8>) {
        match value {
            Some(value) => self.store.records.insert((key, id), value),
            None => self.store.records.remove(&(key, id)),
        };
    }

    /// Writes a record of an input to its owner's output, or to all outputs of that input if it has no owner.
    fn copy(&mut self, model: &Repack, input: Segment, key: Key, value: Option<u8>) {
        let mut outputs = self.outputs(key.owner().map_or(input.span, |owner| Span(owner, owner + 1)));
        if model.has(SeededBug::FirstOutputOnly) {
            outputs.truncate(1);
        }
        for output in outputs {
            self.set(output.id, key, value);
        }
    }

    fn trim(&mut self, model: &Repack, shard: Span) {
        for segment in self.map.iter().filter(|segment| segment.span.overlaps(shard)) {
            if segment.is_active() || !model.has(SeededBug::RangeDeletionNotMirrored) {
                self.store
                    .records
                    .retain(|(key, id), _| *id != segment.id || !matches!(key, Key::Document(_)));
            }
        }
    }

    fn begin(&mut self, model: &Repack, shard: Span, boundaries: &[u8]) {
        if !self.outputs(shard).is_empty() {
            return;
        }
        let missing = shard.cut(boundaries).filter(|span| {
            self.active(shard)
                .all(|segment| segment.span != *span || matches!(segment.id, Id::Original(_)))
        });
        let outputs = missing.map(|span| {
            let is_taken = self
                .active(shard)
                .any(|input| input.id == Id::Packed(span.0, false));
            let id = Id::Packed(span.0, is_taken && !model.has(SeededBug::SameParity));
            Segment {
                id,
                span,
                phase: Phase::Copying(None),
            }
        });
        let outputs: Vec<_> = outputs.collect();
        self.describe(&outputs, Phase::Copying(None));
    }

    fn step(&mut self, model: &Repack, shard: Span, outdated: Option<&Records>) {
        let (inputs, outputs) = (self.inputs(shard), self.outputs(shard));
        let Some(Phase::Copying(cursor)) = outputs.first().map(|output| output.phase) else {
            return;
        };
        let mut records: Vec<_> = outdated
            .unwrap_or(&self.store.records)
            .iter()
            .filter(|((key, _), _)| Some(*key) > cursor)
            .filter_map(|((key, id), value)| {
                Some((*key, *inputs.iter().find(|input| input.id == *id)?, *value))
            })
            .collect();
        let next = records.first().map(|(key, ..)| *key);
        records.retain(|(key, ..)| Some(*key) == next);
        if model.has(SeededBug::StepSkipsEqualKeys) {
            records.truncate(1);
        }
        for (key, input, value) in records {
            self.copy(model, input, key, Some(value));
        }
        self.describe(&outputs, next.map_or(Phase::Copied, |_| Phase::Copying(next)));
    }

    fn commit(&mut self, model: &Repack, shard: Span) {
        let outputs = self.outputs(shard);
        let is_ready = |output: &Segment| output.phase == Phase::Copied || model.has(SeededBug::EarlyCommit);
        if !outputs.first().is_some_and(is_ready) {
            return;
        }
        self.delete(&self.inputs(shard), model.has(SeededBug::CommitKeepsInputs));
        self.describe(&outputs, Phase::Active);
        for output in outputs.iter().filter(|_| model.has(SeededBug::IntentsJoined)) {
            let [first, second] = PARTICIPANTS.map(|subslot| (Key::Intent(subslot), output.id));
            if let Some(&value) = self.store.records.get(&first) {
                self.store
                    .records
                    .entry(second)
                    .and_modify(|other| *other = value);
            }
        }
    }

    fn describe(&mut self, segments: &[Segment], phase: Phase) {
        let descriptors = segments
            .iter()
            .map(|segment| (segment.id, Segment { phase, ..*segment }));
        self.store.descriptors.extend(descriptors);
        self.map = self.store.segments();
    }

    fn delete(&mut self, segments: &[Segment], keeps_records: bool) {
        for segment in segments {
            self.store.descriptors.remove(&segment.id);
            self.store
                .records
                .retain(|(_, id), _| *id != segment.id || keeps_records);
        }
        self.map = self.store.segments();
    }

    fn release(&mut self, model: &Repack, donor: usize, at: u8) {
        let [first, second] = self.store.shards;
        let is_split = donor == 0 && first.1 == SUBSLOTS;
        let is_merge = donor == 1 && second == Span(at, SUBSLOTS);
        let is_boundary = self.segment_of(at).is_some_and(|segment| segment.span.0 == at);
        let is_idle = self.outputs(self.store.shards[donor]).is_empty();
        if (is_split || is_merge)
            && (is_boundary || model.has(SeededBug::ReleaseInsideSegment))
            && (is_idle || model.has(SeededBug::ReleaseDuringRepack))
        {
            self.store.shards = [Span(0, at), Span(at, at)];
            self.store.released = Some((1 - donor, Span(at, SUBSLOTS)));
        }
    }

    fn adopt(&mut self, model: &Repack, recipient: usize) {
        let outputs = self.outputs(self.store.shards[recipient]);
        if (outputs.is_empty() || !model.has(SeededBug::AdoptionWaitsForRepack))
            && self.store.released.take_if(|(to, _)| *to == recipient).is_some()
        {
            self.delete(&outputs, false);
            self.store.shards[recipient].1 = SUBSLOTS;
            self.store.shards[1] = Span(self.store.shards[0].1, SUBSLOTS);
        }
    }
}
