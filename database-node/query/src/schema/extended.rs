//! Decides whether a definition uses what release 0.1.1 refused or misread.
//!
//! A stored schema records the result. One of 0.1.1 lacks it, so its endpoints with such a part stay disabled until the next apply.

use std::collections::BTreeMap;

use crate::expression::functions::uses_extended;
use crate::expression::syntax::{self, with_large_stack};
use crate::schema::definition::{Definition, Endpoint, Include, WriteStep};
use crate::schema::group_keys;
use crate::schema::model::Model;

impl Definition {
    /// The path of the first such part, if any. It compiles the definition.
    #[must_use]
    pub fn extended_part(&self) -> Option<String> {
        with_large_stack(|| {
            let indexes = self
                .collections
                .iter()
                .filter(|(_, collection)| collection.indexes.iter().any(|index| index.expression.is_some()));
            let endpoints = self
                .endpoints
                .iter()
                .filter(|(_, endpoint)| endpoint.has_extended_keys());
            let migrations = self
                .migration
                .iter()
                .flat_map(|migration| &migration.steps)
                .filter(|(_, steps)| {
                    let mut sources = steps.iter().flat_map(|step| step.up.iter().chain(&step.down));
                    sources.any(|source| syntax::parse(source).is_ok_and(|tree| uses_extended(&tree)))
                });
            indexes
                .map(|(name, _)| format!("collections.{name}.indexes"))
                .chain(endpoints.map(|(name, _)| format!("endpoints.{name}")))
                .chain(migrations.map(|(name, _)| format!("migration.steps.{name}")))
                .next()
                .or_else(|| Model::compile(self, &BTreeMap::new(), true).ok()?.extended_part)
        })
    }
}

impl Endpoint {
    /// Whether 0.1.1 could not even parse it.
    pub(crate) fn has_extended_keys(&self) -> bool {
        fn computes(include: &Include) -> bool {
            !include.compute.is_empty() || include.include.iter().any(computes)
        }
        let is_extended = |step: &WriteStep| {
            step.upsert.is_some()
                || step.get.is_some()
                || step.merge.is_some()
                || step.limit.is_some()
                || !step.sort.is_empty()
                || (step.alias.is_some() && step.insert.is_none())
        };
        self.total
            || self.single
            || self.live
            || self.method.is_some()
            || self.returning.is_some()
            || self.write.iter().any(is_extended)
            || self.having.is_some()
            || !self.compute.is_empty()
            || self.include.iter().any(computes)
            || self
                .group_by
                .iter()
                .any(|entry| group_keys::named(entry).is_some())
    }
}
