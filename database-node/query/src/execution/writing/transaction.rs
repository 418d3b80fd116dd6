//! Runs the steps of one call.

use std::rc::Rc;

use pliantdb_core::{Body, Change, ChangeAction, DocumentId, Error, Precondition, Refusal};

use super::targets::Target;
use crate::endpoint::{Operation, Step, StepKind};
use crate::error::missing_document;
use crate::execution::call::{Arguments, Call};
use crate::execution::evaluation::Evaluation;
use crate::execution::overlay::{Overlay, Written};
use crate::execution::protocol::Reader;
use crate::execution::read::{page, single};
use crate::execution::read_set::ReadSet;
use crate::execution::rewrite::VERSION_MEMBER;
use crate::execution::session::Session;
use crate::schema::Schema;
use crate::values::json::{self, Object};

pub(super) struct Transaction<'a> {
    pub(super) schema: &'a Schema,
    pub(super) reader: &'a dyn Reader,
    pub(super) reads: &'a ReadSet<'a>,
    pub(super) version: u32,
    pub(super) arguments: Arguments,
    pub(super) written: Written,
    pub(super) changes: Vec<Change>,
    pub(super) items: Vec<String>,
}

impl Transaction<'_> {
    pub(super) fn run(&mut self, call: &Call, new_id: &dyn Fn(usize) -> DocumentId) -> Result<Body, Error> {
        let endpoint = self.schema.called(call)?;
        let (is_single, mut returned) = (endpoint.definition.single, None);
        for (position, step) in self.schema.steps(call)?.iter().enumerate() {
            let (recorder, overlay) = (self.reads.recorder(&self.written), Overlay::new(&self.written));
            let session = Session {
                reader: &recorder,
                ..self.session()
            };
            let related = Evaluation::new(&session, &step.scope, Some(&overlay));
            let targets = self.targets(step, &related, || new_id(position))?;
            if let Operation::Write(_, Some(returning)) = &endpoint.operation
                && returning.step == position
            {
                if is_single {
                    targets.first().ok_or_else(|| missing_document(&step.at))?;
                    step.check_count(targets.len(), 1)?;
                }
                returned = Some(self.capture(&returning.node, step, &targets)?);
            }
            if targets.is_empty() && step.required {
                return Err(if is_single {
                    missing_document(&step.at)
                } else {
                    Refusal::NoMatch.error(format_args!(
                        "{} is required, but matches no document of {}",
                        step.at, step.collection.name
                    ))
                });
            }
            let mut bodies = step.bodies(&targets, &related)?.into_iter();
            for target in targets {
                if let Some(name) = step.id_parameter() {
                    let mut params = Object::parse(&self.arguments.params).unwrap_or_default();
                    params.set(&name, json::quote(target.id.as_str()));
                    self.arguments.params = params.to_json();
                }
                self.push(step, target, bodies.next());
            }
        }
        let Some(returned) = returned else {
            return page(&self.items, None, None);
        };
        let at = &returned.node.query.name;
        let mut items = self.render(&returned)?;
        if is_single {
            single(at, items.pop())
        } else {
            page(items, None, None)
        }
    }

    /// The commit does not validate its reads.
    pub(super) fn session(&self) -> Session<'_> {
        Session {
            schema: self.schema,
            reader: self.reader,
            version: self.version,
            arguments: &self.arguments,
        }
    }

    fn push(&mut self, step: &Step, target: Target, body: Option<String>) {
        let collection = step.collection.name.clone();
        let (verb, is_unchanged) = match &step.kind {
            StepKind::Get => (None, true),
            StepKind::Upsert(_) if target.is_new() => (Some("insert"), false),
            StepKind::Upsert(_) => (Some("update"), body.as_ref() == Some(&target.body)),
            kind => (Some(kind.name()), false),
        };
        let Target { id, precondition, .. } = target;
        if let Some(verb) = verb {
            self.items.push(json::object(
                [
                    ("id", id.as_str()),
                    ("collection", collection.as_str()),
                    ("action", verb),
                ]
                .map(|(name, text)| (name, json::quote(text))),
            ));
        }
        if is_unchanged {
            if precondition != Precondition::None {
                self.changes.push(Change {
                    collection,
                    action: ChangeAction::Check { id, precondition },
                });
            }
            return;
        }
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
        self.written.insert((collection.clone(), id), body.map(Rc::from));
        self.changes.push(Change { collection, action });
    }
}
