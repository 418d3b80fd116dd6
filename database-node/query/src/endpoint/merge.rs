//! A step's `merge`: a parameter that is applied as a JSON Merge Patch (RFC 7396).

use pliantdb_core::Error;

use super::rules::Context;
use crate::error::{At, SchemaError, Violation, ensure};
use crate::execution::call::Arguments;
use crate::schema::collection::Collection;
use crate::schema::definition::{FieldType, Fields};
use crate::schema::validation::{printable, validate};
use crate::values::json::{Doc, Object};
use crate::values::merge::merge;
use crate::values::path::{ID, Shape};

#[derive(Debug)]
pub(crate) struct Merge {
    parameter: String,
    /// The members that a caller may send.
    members: Fields,
}

fn has_default(fields: &Fields) -> bool {
    fields
        .values()
        .any(|field| field.default.is_some() || has_default(&field.fields))
}

/// The path of an object that lists no fields, although the collection declares some for it.
fn open_object(members: &Fields, stored: &Fields) -> Option<String> {
    members.iter().find_map(|(name, member)| {
        let stored = &stored
            .get(name)
            .filter(|stored| !stored.fields.is_empty())?
            .fields;
        if member.fields.is_empty() {
            return Some(name.clone());
        }
        Some(format!("{name}.{}", open_object(&member.fields, stored)?))
    })
}

impl Merge {
    pub(super) fn compile(
        context: &Context<'_>,
        at: &str,
        source: &str,
        collection: &Collection,
    ) -> Result<Self, SchemaError> {
        let (name, parameter) = source
            .trim()
            .strip_prefix("params.")
            .and_then(|name| context.endpoint.parameters.get_key_value(name))
            .filter(|(_, field)| field.kind == FieldType::Object)
            .ok_or_else(|| {
                format!("{source:?} is not a parameter with type: object; name one, as in params.changes")
            })
            .at(at)?;
        let members = parameter.fields.clone();
        ensure(
            !has_default(&members),
            at,
            format_args!("a default within {name} would overwrite the stored value; remove it"),
        )?;
        ensure(
            !members.contains_key(ID),
            at,
            format_args!("the id cannot be merged; remove it from {name}"),
        )?;
        let open = members.is_empty().then(|| name.clone());
        let open = open.or_else(|| {
            Some(format!(
                "{name}.{}",
                open_object(&members, &collection.definition.fields)?
            ))
        });
        if let Some(open) = open {
            return Err(SchemaError::new(
                at,
                format!(
                    "callers could change every field; list the allowed ones, as in {open}: {{type: object, fields: {{title: {{type: string}}}}}}"
                ),
            ));
        }
        let shape = Shape {
            scope: None,
            ..context.shape(collection)
        };
        for (member, declared) in &members {
            let given = declared.kind;
            let stored = shape
                .parse(member, false)
                .at(at)?
                .field
                .map_or(given, |field| field.kind);
            ensure(
                given == stored || (given, stored) == (FieldType::Integer, FieldType::Number),
                at,
                format_args!("{name}.{member} has the type {given}; declare it as {stored}, like the field"),
            )?;
        }
        Ok(Self {
            parameter: name.clone(),
            members,
        })
    }

    pub(crate) fn may_set(&self, field: &str) -> bool {
        self.members.contains_key(field)
    }

    /// Other parameters may have undeclared members. Here those would let a caller write any field.
    pub(crate) fn violations(&self, parameters: &Object<'_>) -> Vec<Violation> {
        let Some(patch) = parameters.get(&self.parameter).and_then(Object::parse) else {
            return Vec::new();
        };
        let mut violations = match patch
            .iter()
            .find(|(name, _)| *name == ID || name.starts_with('$'))
        {
            Some((name, _)) => vec![Violation::new(printable(name), "is reserved; remove it")],
            None => validate(&self.members, true, &patch),
        };
        for violation in &mut violations {
            violation.field = format!("{}.{}", self.parameter, violation.field);
        }
        violations
    }

    /// The patched body. `fields` are those of the collection.
    pub(crate) fn apply(&self, arguments: &Arguments, fields: &Fields, body: &str) -> Result<String, Error> {
        let parameters = Doc::new("", &arguments.params).fields;
        let patch = parameters.get(&self.parameter).unwrap_or("{}");
        Ok(keep_cleared(
            fields,
            &merge(body, patch).map_err(Error::invalid)?,
            patch,
        ))
    }
}

/// Stores a null in each cleared field that would otherwise get its default again.
fn keep_cleared(fields: &Fields, merged: &str, patch: &str) -> String {
    let (mut merged, patch) = (Doc::new("", merged).fields, Doc::new("", patch).fields);
    for (name, field) in fields {
        match patch.get_with_null(name) {
            Some("null") if field.default.is_some() => merged.set(name, "null"),
            Some(inner) if inner.starts_with('{') && has_default(&field.fields) => {
                let value = keep_cleared(&field.fields, merged.get(name).unwrap_or("{}"), inner);
                merged.set(name, value);
            }
            _ => {}
        }
    }
    merged.to_json()
}
