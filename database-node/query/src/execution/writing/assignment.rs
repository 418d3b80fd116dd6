//! Computes the ids and the bodies that a step writes.

use std::borrow::Cow;

use pliantdb_core::{Body, DocumentId, Error};

use super::targets::Target;
use crate::endpoint::{Step, StepKind};
use crate::execution::call::Arguments;
use crate::execution::evaluation::Evaluation;
use crate::expression::Expression;
use crate::limits::MAX_WRITTEN_BYTES;
use crate::schema::shard_key::ShardBy;
use crate::schema::validation::fill_defaults;
use crate::values::json::{self, Doc, Value};

impl Step {
    /// What an insert assigns to the `shardBy` field, as a body.
    pub(crate) fn shard_field(&self, arguments: &Arguments) -> Option<(&ShardBy, String)> {
        let shard_by = self.collection.shard_by.as_ref()?;
        let Some((name, value)) = self.set.iter().find(|(name, _)| name == shard_by.path.top()) else {
            let merged = self
                .merge
                .as_ref()?
                .apply(arguments, &self.collection.definition.fields, "{}");
            return Some((shard_by, merged.ok()?));
        };
        Some((
            shard_by,
            json::object([(name.as_str(), value.json(arguments, &Doc::default()).ok()?)]),
        ))
    }

    pub(super) fn complete_id(&self, generated: DocumentId, arguments: &Arguments) -> DocumentId {
        self.shard_field(arguments)
            .and_then(|(shard_by, body)| shard_by.prefixed(&generated, &body))
            .unwrap_or(generated)
    }

    /// `None` if the expression is null.
    pub(crate) fn id(&self, id: &Expression, arguments: &Arguments) -> Result<Option<DocumentId>, Error> {
        let invalid = |problem: String| Error::Invalid(format!("{}.id is invalid: {problem}", self.at));
        let json = id.json(arguments, &Doc::default()).map_err(invalid)?;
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

    /// The new body of each target. The rules do not see these bodies through relations, so a document cannot authorize itself.
    pub(super) fn bodies(&self, targets: &[Target], related: &Evaluation<'_>) -> Result<Vec<String>, Error> {
        if matches!(self.kind, StepKind::Delete | StepKind::Get) {
            return Ok(Vec::new());
        }
        let arguments = related.session.arguments;
        let merged = targets.iter().map(|target| self.merged(arguments, &target.body));
        let merged = merged.collect::<Result<Vec<_>, _>>()?;
        let docs = || {
            let bodies = targets.iter().zip(&merged);
            bodies.map(|(target, body)| Doc::new(target.id.as_str(), body))
        };
        let mut inputs: Vec<_> = docs().collect();
        related.attach(self.set.iter().flat_map(|(_, value)| value.fields()), &mut inputs)?;
        let (mut bodies, mut bytes) = (Vec::new(), 0);
        for ((doc, input), target) in docs().zip(&inputs).zip(targets) {
            let body = self.assign(arguments, doc, input, target.is_new())?;
            self.check_shard_field(target, &body)?;
            bytes += body.len();
            self.check_size(bytes)?;
            bodies.push(body);
        }
        if !self.rules.is_empty() {
            let new = targets.iter().zip(&bodies);
            let new = new.map(|(target, body)| Doc::new(target.id.as_str(), body));
            self.check_rules(related, new.collect())?;
        }
        Ok(bodies)
    }

    pub(super) fn check_rules(&self, related: &Evaluation<'_>, docs: Vec<Doc<'_>>) -> Result<(), Error> {
        let count = docs.len();
        if related.satisfying(&self.rules, docs)?.len() < count {
            return Err(Error::Denied(format!(
                "the document that {} would write does not satisfy the row rule",
                self.at
            )));
        }
        Ok(())
    }

    fn check_size(&self, bytes: usize) -> Result<(), Error> {
        if bytes > MAX_WRITTEN_BYTES {
            return Err(Error::Invalid(format!(
                "{} would write more than {MAX_WRITTEN_BYTES} bytes; write fewer or smaller documents at a time",
                self.at
            )));
        }
        Ok(())
    }

    fn check_shard_field(&self, target: &Target, body: &str) -> Result<(), Error> {
        match &self.collection.shard_by {
            Some(shard_by)
                if !target.is_new()
                    && shard_by.value(&target.doc()) != shard_by.value(&Doc::new("", body)) =>
            {
                Err(Error::Invalid(format!(
                    "{} would change {}, which shardBy makes immutable; insert a new document instead",
                    self.at, shard_by.path
                )))
            }
            _ => Ok(()),
        }
    }

    /// The body after the step's `merge`.
    pub(crate) fn merged<'b>(&self, arguments: &Arguments, body: &'b str) -> Result<Cow<'b, str>, Error> {
        self.merge.as_ref().map_or(Ok(body.into()), |merge| {
            Ok(merge
                .apply(arguments, &self.collection.definition.fields, body)?
                .into())
        })
    }

    /// The body after the step's `set`. All assignments read `input`: the merged document with its lookups.
    pub(crate) fn assign(
        &self,
        arguments: &Arguments,
        mut doc: Doc<'_>,
        input: &Doc<'_>,
        is_new: bool,
    ) -> Result<String, Error> {
        let mut bytes = 0;
        for (name, expression) in &self.set {
            let json = expression.json(arguments, input);
            let json = json.map_err(|problem| {
                Error::Invalid(format!(
                    "{}.set.{name} cannot be computed for the document {:?}: {problem}",
                    self.at, doc.id
                ))
            })?;
            bytes += json.len();
            self.check_size(bytes)?;
            // A null leaves a new document's field to its default. Only a null that the caller sent clears a stored value.
            let is_omitted = || {
                expression
                    .as_parameter()
                    .is_some_and(|path| arguments.omits(path))
            };
            if json != "null" || !(is_new || is_omitted()) {
                doc.fields.set(name, json);
            }
        }
        fill_defaults(&self.collection.definition.fields, &mut doc.fields);
        let body = Body::try_from(doc.fields.to_json()).map_err(Error::invalid)?;
        Ok(body.as_str().to_owned())
    }
}
