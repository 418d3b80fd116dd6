//! Finds the documents of a step, as the earlier steps left them.

use pliantdb_core::{Document, DocumentId, Error, Precondition};

use super::transaction::Transaction;
use crate::endpoint::{Step, StepKind};
use crate::execution::evaluation::Evaluation;
use crate::execution::session::Session;
use crate::limits::MAX_ITEMS;
use crate::planning::filter::Filter;
use crate::planning::plan::Constraints;
use crate::schema::model::id_query;
use crate::schema::validation::fill_defaults;
use crate::values::json::{Doc, Object, Value};
use crate::values::key;

/// A document that a step selects or inserts.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) id: DocumentId,
    pub(super) precondition: Precondition,
    pub(super) body: String,
}

impl Target {
    fn absent(id: DocumentId, fields: &Object<'_>) -> Self {
        Self {
            id,
            precondition: Precondition::Absent,
            body: fields.to_json(),
        }
    }

    fn stored(Document { id, revision, body }: Document) -> Self {
        Self {
            id,
            precondition: Precondition::Revision(revision),
            body: body.as_str().to_owned(),
        }
    }

    fn written(id: &DocumentId, body: &str) -> Self {
        Self {
            id: id.clone(),
            precondition: Precondition::None,
            body: body.to_owned(),
        }
    }

    pub(super) fn doc(&self) -> Doc<'_> {
        Doc::new(self.id.as_str(), &self.body)
    }

    pub(super) fn is_new(&self) -> bool {
        self.precondition == Precondition::Absent
    }
}

impl Transaction<'_> {
    pub(super) fn targets(
        &self,
        step: &Step,
        related: &Evaluation<'_>,
        new_id: impl FnOnce() -> DocumentId,
    ) -> Result<Vec<Target>, Error> {
        match &step.kind {
            StepKind::Insert(id) => {
                let id = id.as_ref().map_or(Ok(None), |id| step.id(id, &self.arguments))?;
                let id = id.unwrap_or_else(|| step.complete_id(new_id(), &self.arguments));
                Ok(vec![Target::absent(id, &Object::default())])
            }
            StepKind::Upsert(id) => {
                let missing = || {
                    Error::Invalid(format!(
                        "{}.id is null; give the parameters that it reads",
                        step.at
                    ))
                };
                let id = step.id(id, &self.arguments)?.ok_or_else(missing)?;
                if let Some(target) = self.existing(step, &id, related.session)? {
                    // Otherwise a caller could take over a hidden document by assigning its owner.
                    step.check_rules(related, vec![target.doc()])?;
                    return Ok(vec![target]);
                }
                let mut defaults = Object::default();
                fill_defaults(&step.collection.definition.fields, &mut defaults);
                Ok(vec![Target::absent(id, &defaults)])
            }
            StepKind::Update | StepKind::Delete | StepKind::Get => self.matching(step, related),
        }
    }

    /// Also finds a document that a row rule hides.
    fn existing(&self, step: &Step, id: &DocumentId, session: &Session<'_>) -> Result<Option<Target>, Error> {
        if let Some(body) = self.written.get(&(step.collection.name.clone(), id.clone())) {
            return Ok(body.as_deref().map(|body| Target::written(id, body)));
        }
        let key = key::of(&Value::String(id.as_str().into()), false);
        let found = session.joined(&id_query(&step.collection), [key].into(), 1)?;
        Ok(found
            .into_values()
            .flatten()
            .next()
            .map(|row| Target::stored(row.document)))
    }

    fn matching(&self, step: &Step, related: &Evaluation<'_>) -> Result<Vec<Target>, Error> {
        let max = if matches!(step.kind, StepKind::Get) {
            1
        } else {
            MAX_ITEMS
        };
        let (collection, filter) = (
            &step.collection.name,
            Filter::bind(&related.query.conditions, &self.arguments),
        );
        let is_written = |id: &DocumentId| self.written.contains_key(&(collection.clone(), id.clone()));
        let stored = match Constraints(&filter.constraints).ids() {
            Some(ids) if !ids.is_empty() && ids.iter().all(is_written) => Vec::new(),
            _ => Evaluation::new(related.session, related.query, related.overlay).rows(
                None,
                0,
                step.limit.unwrap_or(max + 1) + self.written.len(),
            )?,
        };
        let stored = stored.into_iter().map(|row| row.document);
        let stored = stored.filter(|document| !is_written(&document.id));
        let stored = stored.map(Target::stored);
        let written = self.written.iter().filter_map(|((other, id), body)| {
            let body = body.as_ref().filter(|body| {
                other == collection && filter.matches(&Doc::new(id.as_str(), body), &mut Vec::new())
            })?;
            Some(Target::written(id, body))
        });
        let written: Vec<_> = written.collect();
        let (written, _) = related.retain(
            &filter.deferred,
            written.iter().collect(),
            written.iter().map(Target::doc).collect(),
        )?;
        let mut targets: Vec<_> = stored.chain(written.into_iter().cloned()).collect();
        if step.limit.is_some() || step.scope.sort.is_some() {
            let sort = step.scope.sort_for(&filter).unwrap_or_default();
            targets.sort_by_cached_key(|target| sort.order_of(&target.doc()));
            targets.truncate(step.limit.unwrap_or(usize::MAX));
        }
        step.check_count(targets.len(), max).map(|()| targets)
    }
}

impl Step {
    pub(super) fn check_count(&self, count: usize, max: usize) -> Result<(), Error> {
        if count <= max {
            return Ok(());
        }
        let noun = if max == 1 { "document" } else { "documents" };
        let other = if self.overwrites() {
            ", or set its limit"
        } else {
            ""
        };
        Err(Error::Invalid(format!(
            "{} matches more than {max} {noun}, so nothing was written; narrow its condition{other}",
            self.at
        )))
    }
}
