//! What a request would ask of the shards if its database had several. A cluster plans its layout by that.

use pliantdb_core::CollectionName;

use crate::endpoint::{Endpoint, Step, StepKind};
use crate::execution::call::Call;
use crate::planning::fan_out::FanOut;
use crate::planning::plan::Constraints;
use crate::schema::Schema;
use crate::schema::collection::Collection;

/// The typical number of shards that a list of keys or a relation leads to.
const SHARDS_PER_LIST: u64 = 4;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Footprint {
    /// Reads from one shard.
    pub lookups: u64,
    /// Reads from every shard.
    pub scans: u64,
    /// Steps that change documents.
    pub changes: u64,
    /// Whether the changes usually need a two-phase commit.
    pub spans_shards: bool,
}

impl Collection {
    fn has_unique_index(&self) -> bool {
        self.indexes.iter().any(|index| index.unique)
    }
}

impl Step {
    /// A generated id is placed in the shard of the first unique key.
    fn spans_shards(&self) -> bool {
        let collection = &self.collection;
        !collection.references.is_empty()
            || (collection.has_unique_index() && !matches!(self.kind, StepKind::Insert(None)))
    }
}

impl Endpoint {
    /// It assumes that optional parameters are omitted.
    fn compute_footprint(&self) -> Footprint {
        let changes = || {
            self.steps()
                .iter()
                .filter(|step| !matches!(step.kind, StepKind::Get))
        };
        let count = changes().count() as u64;
        let mut footprint = Footprint {
            changes: count,
            spans_shards: count > 1 || changes().any(Step::spans_shards),
            ..Footprint::default()
        };
        for query in self.queries() {
            match self.fan_out(query, Constraints(&query.constraints(&query.mandatory()))) {
                FanOut::One => footprint.lookups += 1,
                FanOut::Two => footprint.lookups += 2,
                FanOut::PerKey => footprint.lookups += SHARDS_PER_LIST,
                FanOut::All => footprint.scans += 1,
            }
        }
        footprint
    }
}

impl Schema {
    /// `None` if the call is for another schema.
    #[must_use]
    pub fn footprint(&self, call: &Call) -> Option<Footprint> {
        let endpoint = self.called(call).ok()?;
        Some(*endpoint.footprint.get_or_init(|| endpoint.compute_footprint()))
    }

    /// Whether a change to one document of a collection usually involves other shards.
    #[must_use]
    pub fn changes_span_shards(&self, collection: &CollectionName) -> bool {
        let declared = self
            .owner(collection)
            .and_then(|model| model.collections.get(collection));
        declared.is_some_and(|collection| !collection.references.is_empty() || collection.has_unique_index())
    }
}
