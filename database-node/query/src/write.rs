//! Turns a call that writes into one transaction. Each change requires the revision that it was computed from, so the
//! caller repeats the call after a conflict.

use std::collections::BTreeMap;

use pliantdb_core::{
    Body, Change, ChangeAction, CollectionName, Document, DocumentId, Error, Precondition, Revision,
};

use serde::{Deserialize, Serialize};

use crate::call::{Arguments, Call};
use crate::endpoint::{Operation, Step, StepKind};
use crate::error::Refusal;
use crate::expression::Expression;
use crate::filter::Filter;
use crate::json::{self, Doc, Object, Value};
use crate::limits::MAX_ITEMS;
use crate::query::Query;
use crate::read::{Session, page};
use crate::rewrite::VERSION_MEMBER;
use crate::schema::Schema;
use crate::select::Reader;
use crate::validation::fill_defaults;

/// The transaction of a call, and the response to send once it has committed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Writes {
    pub changes: Vec<Change>,
    pub response: Body,
}

/// A document that a step selects. One from an earlier step has no revision yet.
struct Target {
    id: DocumentId,
    revision: Option<Revision>,
    body: String,
}

struct Transaction<'a> {
    schema: &'a Schema,
    reader: &'a dyn Reader,
    version: u32,
    arguments: Arguments,
    /// The bodies that earlier steps wrote, or `None` where they deleted.
    written: BTreeMap<(CollectionName, DocumentId), Option<String>>,
    changes: Vec<Change>,
    items: Vec<String>,
}

impl Schema {
    /// Plans a call that writes. `new_id` generates the id of an insert.
    ///
    /// # Errors
    /// [`Error::Denied`] if a row rule does not hold, [`Error::Invalid`] if a step fails, [`Schema::moved`], and the errors
    /// of `reader`.
    pub fn plan_write(
        &self,
        call: &Call,
        reader: &dyn Reader,
        new_id: &dyn Fn() -> DocumentId,
    ) -> Result<Writes, Error> {
        let Operation::Write(steps) = &self.called(call)?.operation else {
            return Err(Error::Invalid(format!(
                "the endpoint {} is a function, which only a worker can run; call it through a server",
                call.endpoint
            )));
        };
        let mut transaction = Transaction {
            schema: self,
            reader,
            version: call.version,
            arguments: call.arguments.clone(),
            written: BTreeMap::new(),
            changes: Vec::new(),
            items: Vec::new(),
        };
        for step in steps {
            match &step.kind {
                StepKind::Insert { id, alias } => {
                    let id = id
                        .as_ref()
                        .map(|id| transaction.id(step, id))
                        .transpose()?
                        .flatten()
                        .unwrap_or_else(new_id);
                    transaction.insert(step, id, alias.as_deref())?;
                }
                StepKind::Update(query) | StepKind::Delete(query) => {
                    for target in transaction.targets(step, query)? {
                        let precondition = target.revision.map_or(Precondition::None, Precondition::Revision);
                        let is_update = matches!(step.kind, StepKind::Update(_));
                        let body = is_update
                            .then(|| transaction.assign(step, &Doc::new(target.id.as_str(), &target.body)))
                            .transpose()?;
                        transaction.push(step, target.id, body, precondition);
                    }
                }
            }
        }
        Ok(Writes {
            response: page(&transaction.items, None)?,
            changes: transaction.changes,
        })
    }
}

impl Transaction<'_> {
    /// `None` if the expression is null.
    fn id(&self, step: &Step, id: &Expression) -> Result<Option<DocumentId>, Error> {
        let invalid = |problem: String| Error::Invalid(format!("{}.id is invalid: {problem}", step.at));
        let json = id.json(&self.arguments, &Doc::default()).map_err(invalid)?;
        match Value::of(&json) {
            Value::Null => Ok(None),
            value => {
                let id = value
                    .into_id()
                    .ok_or_else(|| invalid("it is neither a string nor an integer".to_owned()))?;
                id.parse()
                    .map(Some)
                    .map_err(|error: pliantdb_core::InvalidDocumentId| invalid(error.to_string()))
            }
        }
    }

    fn insert(&mut self, step: &Step, id: DocumentId, alias: Option<&str>) -> Result<(), Error> {
        let body = self.assign(step, &Doc::new(id.as_str(), "{}"))?;
        if let Some(alias) = alias {
            let mut params = Object::parse(&self.arguments.params).unwrap_or_default();
            params.set(alias, json::quote(id.as_str()));
            self.arguments.params = params.to_json();
        }
        self.push(step, id, Some(body), Precondition::Absent);
        Ok(())
    }

    /// The documents that match, as the earlier steps left them.
    fn targets(&self, step: &Step, query: &Query) -> Result<Vec<Target>, Error> {
        let (collection, filter) = (
            &step.collection.name,
            Filter::bind(&query.conditions, &self.arguments),
        );
        let session = Session {
            schema: self.schema,
            reader: self.reader,
            version: self.version,
            arguments: &self.arguments,
        };
        let stored = session
            .rows(query, None, MAX_ITEMS + self.written.len() + 1)?
            .into_iter()
            .map(|row| row.document);
        let stored = stored.filter(|document| {
            !self
                .written
                .contains_key(&(collection.clone(), document.id.clone()))
        });
        let stored = stored.map(|Document { id, revision, body }| Target {
            id,
            revision: Some(revision),
            body: body.as_str().to_owned(),
        });
        let written = self.written.iter().filter_map(|((other, id), body)| {
            let body = body.as_ref().filter(|body| {
                other == collection && filter.matches(&Doc::new(id.as_str(), body), &mut Vec::new())
            })?;
            Some(Target {
                id: id.clone(),
                revision: None,
                body: body.clone(),
            })
        });
        let targets: Vec<_> = stored.chain(written).collect();
        match targets.len() {
            0 if step.required => Err(Refusal::NoMatch.error(format_args!(
                "{} is required, but matches no document of {collection}",
                step.at
            ))),
            ..=MAX_ITEMS => Ok(targets),
            _ => Err(Error::Invalid(format!(
                "{} matches more than {MAX_ITEMS} documents, so nothing was written; narrow its condition",
                step.at
            ))),
        }
    }

    /// The body after the step's assignments, which all see the old document.
    fn assign(&self, step: &Step, old: &Doc<'_>) -> Result<String, Error> {
        let mut new = Doc {
            id: old.id,
            fields: old.fields.clone(),
        };
        for (name, expression) in &step.set {
            let json = expression.json(&self.arguments, old);
            let json = json.map_err(|problem| {
                Error::Invalid(format!(
                    "{}.set.{name} cannot be computed for the document {:?}: {problem}",
                    step.at, old.id
                ))
            })?;
            // An omitted parameter leaves a new document's field to its default.
            if json != "null" || !matches!(step.kind, StepKind::Insert { .. }) {
                new.fields.set(name, json);
            }
        }
        fill_defaults(&step.collection.definition.fields, &mut new.fields);
        if !Filter::bind(&step.rules, &self.arguments).matches(&new, &mut Vec::new()) {
            return Err(Error::Denied(format!(
                "the document that {} would write does not satisfy the row rule",
                step.at
            )));
        }
        let body = Body::try_from(new.fields.to_json()).map_err(Error::invalid)?;
        Ok(body.as_str().to_owned())
    }

    fn push(&mut self, step: &Step, id: DocumentId, body: Option<String>, precondition: Precondition) {
        let collection = step.collection.name.clone();
        let verb = match step.kind {
            StepKind::Insert { .. } => "insert",
            StepKind::Update(_) => "update",
            StepKind::Delete(_) => "delete",
        };
        self.items.push(json::object(
            [
                ("id", id.as_str()),
                ("collection", collection.as_str()),
                ("action", verb),
            ]
            .map(|(name, text)| (name, json::quote(text))),
        ));
        let action = match &body {
            Some(body) => {
                // The default version can change before the transaction is prepared.
                let mut fields = Object::parse(body).unwrap_or_default();
                fields.set(VERSION_MEMBER, self.version.to_string());
                ChangeAction::Put {
                    id: id.clone(),
                    body: Body::from_checked(fields.to_json()),
                    precondition,
                }
            }
            None => ChangeAction::Delete {
                id: id.clone(),
                precondition,
            },
        };
        self.written.insert((collection.clone(), id), body);
        self.changes.push(Change { collection, action });
    }
}
