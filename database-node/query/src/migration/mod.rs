//! Converts documents between two versions of a collection.
//!
//! Until a migration is confirmed, documents stay stored in the old shape, and the new shape is computed on every read.
//! What a new client writes that the old shape cannot express is stored in one extra member, [`NEXT_MEMBER`].

mod compile;
mod constraints;
mod conversion;
mod omissions;
mod step;

use std::borrow::Cow;
use std::collections::BTreeSet;

pub(crate) use self::compile::{check, check_compatible, compile};
use self::conversion::Converter;
pub(crate) use self::omissions::{check_defaults, check_drops};
use crate::error::Violation;
use crate::execution::call::Arguments;
use crate::expression::Expression;
use crate::values::json::{Doc, Object, Value};

/// The new version's values that differ from those computed from the old document. A null removes a field.
pub(crate) const NEXT_MEMBER: &str = "$pliantdb.next";

/// The steps of one collection. They all read the same document, so their order does not matter.
#[derive(Debug)]
pub(crate) struct Migration(Vec<Step>);

#[derive(Debug)]
enum Step {
    Rename {
        from: String,
        to: String,
    },
    /// `default` is what old clients see in a document that never had the field.
    Drop {
        field: String,
        down: Option<Expression>,
        default: Option<String>,
        lossy: bool,
    },
    Add {
        field: String,
        default: Option<String>,
    },
    /// An `add` of a field that both versions declare, and so share. A null stays.
    Fill {
        field: String,
        default: String,
    },
    Compute {
        field: String,
        up: Expression,
        lossy: bool,
    },
    ChangeType {
        field: String,
        up: Converter,
        down: Converter,
        lossy: bool,
    },
}

impl Step {
    /// The field of the old version that it removes or replaces.
    fn source(&self) -> Option<&str> {
        match self {
            Self::Rename { from: field, .. } | Self::Drop { field, .. } | Self::ChangeType { field, .. } => {
                Some(field)
            }
            Self::Add { .. } | Self::Fill { .. } | Self::Compute { .. } => None,
        }
    }

    /// The field of the new version that it writes.
    fn target(&self) -> Option<&str> {
        match self {
            Self::Rename { to: field, .. }
            | Self::Add { field, .. }
            | Self::Fill { field, .. }
            | Self::Compute { field, .. }
            | Self::ChangeType { field, .. } => Some(field),
            Self::Drop { .. } => None,
        }
    }

    /// The expression over the old document, and that over the new one.
    fn expressions(&self) -> [Option<&Expression>; 2] {
        match self {
            Self::Drop { down, .. } => [None, down.as_ref()],
            Self::Compute { up, .. } => [Some(up), None],
            Self::ChangeType { up, down, .. } => [up.expression(), down.expression()],
            Self::Rename { .. } | Self::Add { .. } | Self::Fill { .. } => [None, None],
        }
    }
}

fn assign(object: &mut Object<'_>, name: &str, json: Option<impl Into<String>>) {
    match json {
        Some(json) => object.set(name, json.into()),
        None => drop(object.remove(name)),
    }
}

/// Splits a stored body into the old document and the new version's own values.
fn split<'a>(id: &'a str, stored: &'a str) -> (Doc<'a>, Cow<'a, str>) {
    let mut old = Doc::new(id, stored);
    let next = old.fields.remove(NEXT_MEMBER).unwrap_or("{}".into());
    (old, next)
}

fn join(mut old: Object<'_>, next: &Object<'_>) -> String {
    if !next.is_empty() {
        old.set(NEXT_MEMBER, next.to_json());
    }
    old.to_json()
}

/// A stored body in the old version.
pub(crate) fn strip(stored: &str) -> Cow<'_, str> {
    let fields = stored
        .contains(NEXT_MEMBER)
        .then(|| Object::parse(stored))
        .flatten();
    fields
        .and_then(|mut fields| fields.remove(NEXT_MEMBER).map(|_| fields.to_json()))
        .map_or(stored.into(), Cow::Owned)
}

/// A stored body in the old version, with the values that new clients wrote to the fields in `kept`.
pub(crate) fn strip_except<'a>(stored: &'a str, kept: &BTreeSet<String>) -> Cow<'a, str> {
    let (mut old, next) = split("", stored);
    if next == "{}" {
        return strip(stored);
    }
    for (name, json) in Object::parse(&next).unwrap_or_default().iter() {
        if kept.contains(name) && json != "null" && old.fields.get(name).is_none() {
            old.fields.set(name, json.to_owned());
        }
    }
    old.fields.to_json().into()
}

impl Migration {
    pub(crate) fn has_corrections(&self) -> bool {
        self.0
            .iter()
            .flat_map(Step::expressions)
            .flatten()
            .any(Expression::has_corrections)
    }

    pub(crate) fn expressions_mut(&mut self) -> impl Iterator<Item = &mut Expression> {
        let expressions = self.0.iter_mut().flat_map(|step| match step {
            Step::Compute { up, .. } => [Some(up), None],
            Step::Drop { down, .. } => [down.as_mut(), None],
            Step::ChangeType { up, down, .. } => [up.expression_mut(), down.expression_mut()],
            _ => [None, None],
        });
        expressions.flatten()
    }

    /// Whether it has a step that nodes before [`crate::CORRECTED_SCHEMA_VERSION`] refuse.
    pub(crate) fn needs_corrected_version(&self) -> bool {
        self.0
            .iter()
            .any(|step| matches!(step, Step::Fill { .. } | Step::Drop { lossy: true, .. }))
    }

    /// The fields that the old version does not declare, and that the new one takes as they are.
    pub(crate) fn added(&self) -> impl Iterator<Item = &str> {
        let added = self.0.iter().filter(|step| matches!(step, Step::Add { .. }));
        added
            .filter_map(Step::target)
            .filter(|field| self.0.iter().all(|step| step.source() != Some(field)))
    }

    /// The dropped fields whose values another step converts, each with its `down`. Unless a step is `lossy`, `down` must restore
    /// the value, which shows that the conversion has kept all of it.
    fn converted_drops(&self) -> impl Iterator<Item = (&str, Option<&Expression>)> {
        let is_converted = |field: &str| {
            let exact = self
                .0
                .iter()
                .filter(|step| step.target().is_some_and(|target| !self.is_lossy(target)));
            exact
                .filter_map(|step| step.expressions().into_iter().next().flatten())
                .flat_map(Expression::fields)
                .any(|path| path.top() == field)
        };
        self.0.iter().filter_map(move |step| match step {
            Step::Drop {
                field,
                down,
                lossy: false,
                ..
            } if is_converted(field) => Some((field.as_str(), down.as_ref())),
            _ => None,
        })
    }

    pub(crate) fn targets(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(Step::target)
    }

    /// The old version's field whose value a field of the new version takes unchanged.
    pub(crate) fn old_name<'a>(&'a self, field: &'a str) -> Option<&'a str> {
        match self.0.iter().find(|step| step.target() == Some(field)) {
            Some(Step::Rename { from, .. }) => Some(from),
            Some(Step::Fill { .. }) | None => Some(field),
            Some(_) => None,
        }
    }

    fn renamed_to(&self, field: &str) -> Option<&str> {
        self.0.iter().find(|step| step.source() == Some(field))?.target()
    }

    fn is_lossy(&self, name: &str) -> bool {
        self.0.iter().any(|step| match step {
            Step::Compute { field, lossy, .. } | Step::ChangeType { field, lossy, .. } => {
                *lossy && field == name
            }
            _ => false,
        })
    }

    /// Computes the new document, and reports the values that it would lose.
    fn up<'a>(&self, old: &Doc<'a>) -> (Doc<'a>, Vec<Violation>) {
        let (mut new, mut losses) = (
            Doc {
                id: old.id,
                fields: old.fields.clone(),
            },
            Vec::new(),
        );
        for source in self
            .0
            .iter()
            .filter(|step| step.source() != step.target())
            .filter_map(Step::source)
        {
            new.fields.remove(source);
        }
        for step in &self.0 {
            let Some(target) = step.target() else { continue };
            let mut lose = |message: String| losses.push(Violation::new(target, message));
            let is_taken = new.fields.get(target).is_some();
            match step {
                Step::Rename { from, .. } => match old.fields.get_with_null(from) {
                    Some(json) if !is_taken => new.fields.set(target, json.to_owned()),
                    Some(json) if json != "null" => {
                        lose(format!("exists already, so {from} cannot be renamed to it; remove one of them"));
                        new.fields.set(from, json.to_owned());
                    }
                    _ => {}
                },
                Step::Add { default: Some(default), .. } if !is_taken => new.fields.set(target, default.clone()),
                Step::Fill { default, .. } if new.fields.get_with_null(target).is_none() => new.fields.set(target, default.clone()),
                Step::Compute { up, lossy, .. } => match up.json(&Arguments::default(), old) {
                    _ if is_taken && !lossy => lose("exists already, and would be overwritten; remove it, or set lossy: true".to_owned()),
                    Ok(json) => assign(&mut new.fields, target, (json != "null").then_some(json)),
                    Err(_) if *lossy || up.fields().all(|path| path.json(old) == "null") => {}
                    Err(problem) => lose(format!("cannot be computed, because {problem}; fix the document or the expression, or set lossy: true")),
                },
                Step::ChangeType { up, lossy, .. } if is_taken => match up.convert(target, old) {
                    Some(json) => new.fields.set(target, json),
                    None if *lossy => drop(new.fields.remove(target)),
                    None => lose("cannot be converted; fix the value, give the step an expression in up, or set lossy: true".to_owned()),
                },
                Step::Add { .. } | Step::Fill { .. } | Step::ChangeType { .. } | Step::Drop { .. } => {}
            }
        }
        (new, losses)
    }

    /// A stored body in the new version.
    pub(crate) fn upgrade<'a>(&self, id: &'a str, stored: &'a str) -> Cow<'a, str> {
        let (old, next) = split(id, stored);
        let new = self.with_next(&old, &next);
        let is_same = next == "{}" && new.fields == old.fields;
        if is_same || !stored.trim_start().starts_with('{') {
            stored.into()
        } else {
            new.fields.to_json().into()
        }
    }

    fn with_next<'a>(&self, old: &Doc<'a>, next: &str) -> Doc<'a> {
        let (mut new, _) = self.up(old);
        for (name, json) in Object::parse(next).unwrap_or_default().iter() {
            assign(&mut new.fields, name, (json != "null").then_some(json));
        }
        new
    }

    /// The values of a stored body that confirming would lose, although no step says so.
    pub(crate) fn losses(&self, id: &str, stored: &str) -> Vec<Violation> {
        let (old, next) = split(id, stored);
        let (new, mut losses) = self.up(&old);
        for step in &self.0 {
            let Step::ChangeType {
                field,
                down,
                lossy: false,
                ..
            } = step
            else {
                continue;
            };
            let Some(original) = old
                .fields
                .get(field)
                .filter(|_| losses.iter().all(|loss| loss.field != *field))
            else {
                continue;
            };
            if !down
                .convert(field, &new)
                .is_some_and(|restored| is_equal(&restored, original))
            {
                losses.push(Violation::new(
                    field,
                    "loses information in the conversion; fix the value or the step, or set lossy: true",
                ));
            }
        }
        let written = Object::parse(&next).unwrap_or_default();
        losses.retain(|loss| written.get_with_null(&loss.field).is_none());
        for (field, down) in self.converted_drops() {
            let Some((original, down)) = old.fields.get(field).zip(down) else {
                continue;
            };
            let restored = down.json(&Arguments::default(), &self.with_next(&old, &next));
            if !restored.is_ok_and(|restored| is_equal(&restored, original)) {
                losses.push(Violation::new(
                    field,
                    "is dropped, and down does not restore it; fix the value or the steps (int() truncates), or set lossy: true",
                ));
            }
        }
        losses
    }

    /// Refuses a write in the old version that adds a loss, because it could commit between the confirmation's check and the
    /// confirmation. `stored` is the result of [`Migration::store_old`].
    pub(crate) fn refuse_new_loss(
        &self,
        old: &Doc<'_>,
        stored: Option<&str>,
        previous: Option<&str>,
    ) -> Result<(), Violation> {
        let losses = self.losses(
            old.id,
            &stored.map_or_else(|| old.fields.to_json(), str::to_owned),
        );
        let known = previous
            .filter(|_| !losses.is_empty())
            .map(|previous| self.losses(old.id, previous))
            .unwrap_or_default();
        let new = losses
            .into_iter()
            .find(|loss| known.iter().all(|known| known.field != loss.field));
        new.map_or(Ok(()), |loss| {
            Err(Violation::new(
                loss.field,
                format!("does not fit the open migration, where it {}", loss.message),
            ))
        })
    }

    /// The stored body for a write in the old version, or `None` if it is the same. A value that a new client wrote is kept
    /// unless this write changes what the value would be computed from.
    pub(crate) fn store_old(&self, old: &Doc<'_>, previous: Option<&str>) -> Option<String> {
        let (before, next) = split(old.id, previous?);
        let mut next = Object::parse(&next).filter(|next| !next.is_empty())?;
        let ((computed_before, _), (computed, _)) = (self.up(&before), self.up(old));
        for name in next.iter().map(|(name, _)| name.to_owned()).collect::<Vec<_>>() {
            if !is_equal(
                computed.fields.get(&name).unwrap_or("null"),
                computed_before.fields.get(&name).unwrap_or("null"),
            ) {
                next.remove(&name);
            }
        }
        Some(join(old.fields.clone(), &next))
    }

    /// The stored body for a write in the new version. It keeps the dropped fields of the body that it replaces.
    pub(crate) fn store_new(&self, new: &Doc<'_>, previous: Option<&str>) -> Result<String, Violation> {
        let before = previous
            .map(|previous| split(new.id, previous))
            .map(|(old, next)| (self.with_next(&old, &next), old));
        let stored = |field: &str| {
            before
                .as_ref()
                .and_then(|(_, old)| old.fields.get_with_null(field))
                .map(str::to_owned)
        };
        // The original stays as long as the new version's value is the same.
        let restore = |field: &str, down: &dyn Fn(&Doc<'_>) -> Option<String>| match (down(new), &before) {
            (value, Some((new_before, _))) if value == down(new_before) => stored(field),
            (value, _) => value,
        };
        let mut old = Doc {
            id: new.id,
            fields: new.fields.clone(),
        };
        for target in self.targets() {
            assign(&mut old.fields, target, stored(target));
        }
        for step in &self.0 {
            let value = match step {
                Step::Rename { to, .. } => new.fields.get_with_null(to).map(str::to_owned),
                Step::Drop {
                    field, down, default, ..
                } => {
                    let down = |doc: &Doc<'_>| down.as_ref()?.json(&Arguments::default(), doc).ok();
                    restore(field, &down).or_else(|| default.clone().filter(|_| before.is_none()))
                }
                Step::ChangeType {
                    field, down, lossy, ..
                } if new.fields.get(field).is_some() && down.convert(field, new).is_none() => {
                    let is_unchanged = before
                        .as_ref()
                        .is_some_and(|(before, _)| before.fields.get(field) == new.fields.get(field));
                    if !lossy && !is_unchanged {
                        return Err(Violation::new(
                            field.as_str(),
                            "cannot be converted back for the old version, which the open migration still serves; write another value, or confirm the migration",
                        ));
                    }
                    stored(field)
                }
                Step::ChangeType { field, down, .. } => restore(field, &|doc| down.convert(field, doc)),
                // If old clients already use it as an undeclared field, both versions share it.
                Step::Add { field, .. }
                    if stored(field).is_none() || self.added().all(|added| added != field) =>
                {
                    continue;
                }
                Step::Add { field, .. } | Step::Fill { field, .. } => {
                    assign(&mut old.fields, field, new.fields.get_with_null(field));
                    continue;
                }
                Step::Compute { .. } => continue,
            };
            step.source()
                .into_iter()
                .for_each(|source| assign(&mut old.fields, source, value.as_deref()));
        }
        let ((computed, _), mut next) = (self.up(&old), Object::default());
        for name in self
            .0
            .iter()
            .flat_map(|step| step.source().into_iter().chain(step.target()))
        {
            // A rollback can keep an added field, but not the step that has its default.
            let is_only_default = || {
                new.fields.get(name).is_some()
                    && old.fields.get(name).is_none()
                    && self.added().any(|added| added == name)
            };
            if new.fields.get(name) != computed.fields.get(name) || is_only_default() {
                next.set(name, new.fields.get(name).unwrap_or("null"));
            }
        }
        Ok(join(old.fields, &next))
    }
}

fn is_equal(one: &str, other: &str) -> bool {
    let parse = |json| serde_json::from_str::<serde_json::Value>(json).ok();
    Value::of(one) == Value::of(other)
        || (one.starts_with(['[', '{']) && parse(one).is_some_and(|one| Some(one) == parse(other)))
}
