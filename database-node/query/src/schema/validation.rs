//! Checks values against field declarations, and the declarations themselves.

use pliantdb_core::shorten;

use crate::error::{SchemaError, Violation, ensure};
use crate::limits::MAX_VIOLATIONS;
use crate::schema::definition::{Field, FieldType, Fields};
use crate::values::json::{self, Object, Value, parse_timestamp};
use crate::values::key;
use crate::values::path::ID;

/// Returns one violation per invalid field. `strict` also refuses undeclared fields, at every level that declares any.
pub(crate) fn validate(fields: &Fields, strict: bool, object: &Object<'_>) -> Vec<Violation> {
    let mut validator = Validator {
        strict,
        violations: Vec::new(),
    };
    validator.object(fields, "", object);
    validator.violations
}

struct Validator {
    strict: bool,
    violations: Vec<Violation>,
}

impl Validator {
    fn report(&mut self, path: String, message: String) {
        if self.violations.len() < MAX_VIOLATIONS {
            self.violations.push(Violation::new(path, message));
        }
    }

    fn object(&mut self, fields: &Fields, prefix: &str, object: &Object<'_>) {
        for (name, field) in fields {
            self.value(field, &|| format!("{prefix}{name}"), object.get(name));
        }
        if !self.strict {
            return;
        }
        let is_known = |name: &str| fields.contains_key(name) || (prefix.is_empty() && name == ID);
        for (name, _) in object.iter().filter(|(name, _)| !is_known(name)) {
            self.report(
                format!("{prefix}{}", printable(name)),
                "is not declared; remove it, or add it to the schema".to_owned(),
            );
        }
    }

    fn value(&mut self, field: &Field, path: &dyn Fn() -> String, json: Option<&str>) {
        let Some(json) = json.filter(|json| *json != "null") else {
            if field.required {
                self.report(path(), format!("is required; give {}", describe(field.kind)));
            }
            return;
        };
        let value = Value::of(json);
        if let Some(expectation) = mismatch(field, &value) {
            // Line breaks can only be whitespace between tokens.
            let found = shorten(json).replace(['\n', '\r'], " ");
            return self.report(path(), format!("must {expectation}, but is {found}"));
        }
        match (value, &field.items) {
            (Value::Array(json), Some(items)) => {
                for (position, member) in json::members(json).into_iter().enumerate() {
                    let path = || format!("{}[{position}]", path());
                    if member == "null" {
                        self.report(path(), format!("must be {}, but is null", describe(items.kind)));
                    } else {
                        self.value(items, &path, Some(member));
                    }
                }
            }
            (Value::Object(json), _) if !field.fields.is_empty() => {
                self.object(
                    &field.fields,
                    &(path() + "."),
                    &Object::parse(json).unwrap_or_default(),
                );
            }
            _ => {}
        }
    }
}

/// Escapes a name from a document or a request for a [`Violation`].
pub(crate) fn printable(name: &str) -> String {
    shorten(name).escape_debug().to_string().replace(": ", ":\\u{20}")
}

pub(crate) fn describe(kind: FieldType) -> &'static str {
    match kind {
        FieldType::String => "a string",
        FieldType::Integer => "an integer",
        FieldType::Number => "a number",
        FieldType::Boolean => "true or false",
        FieldType::Timestamp => "a timestamp such as \"2026-01-31T12:00:00Z\"",
        FieldType::Array => "an array",
        FieldType::Object => "an object",
    }
}

pub(crate) fn has_type(kind: FieldType, value: &Value<'_>) -> bool {
    match (kind, value) {
        (FieldType::Timestamp, Value::String(text)) => parse_timestamp(text).is_some(),
        (FieldType::String, Value::String(_))
        | (FieldType::Integer | FieldType::Number, Value::Integer(_))
        | (FieldType::Number, Value::Number(_))
        | (FieldType::Boolean, Value::Bool(_))
        | (FieldType::Array, Value::Array(_))
        | (FieldType::Object, Value::Object(_)) => true,
        _ => false,
    }
}

/// The first constraint that a value violates.
fn mismatch(field: &Field, value: &Value<'_>) -> Option<String> {
    if !has_type(field.kind, value) {
        return Some(format!("be {}", describe(field.kind)));
    }
    let is_timestamp = field.kind == FieldType::Timestamp;
    let compare =
        |other: String| key::of(value, is_timestamp).cmp(&key::of(&Value::of(&other), is_timestamp));
    let length = || match value {
        Value::String(text) => text.chars().count(),
        Value::Array(json) => json::members(json).len(),
        _ => 0,
    };
    let unit = if field.kind == FieldType::Array {
        "members"
    } else {
        "characters"
    };
    if !field.values.is_empty()
        && !field
            .values
            .iter()
            .any(|other| compare(other.to_string()).is_eq())
    {
        let values: Vec<_> = field.values.iter().take(20).map(ToString::to_string).collect();
        Some(format!("be one of {}", values.join(", ")))
    } else if let Some(minimum) = field
        .minimum
        .as_ref()
        .filter(|minimum| compare(minimum.to_string()).is_lt())
    {
        Some(format!("be at least {minimum}"))
    } else if let Some(maximum) = field
        .maximum
        .as_ref()
        .filter(|maximum| compare(maximum.to_string()).is_gt())
    {
        Some(format!("be at most {maximum}"))
    } else if let Some(minimum) = field.min_length.filter(|minimum| length() < *minimum) {
        Some(format!("have at least {minimum} {unit}"))
    } else if let Some(maximum) = field.max_length.filter(|maximum| length() > *maximum) {
        Some(format!("have at most {maximum} {unit}"))
    } else if let (Some(pattern), Value::String(text)) = (&field.pattern, value) {
        // A search stops only if its request has failed, which then reports that instead.
        (!pattern.0.is_match(text).unwrap_or(false)).then(|| format!("match {:?}", pattern.0.as_str()))
    } else {
        None
    }
}

/// Adds the defaults of missing fields, at any depth. Returns whether it added any.
pub(crate) fn fill_defaults(fields: &Fields, object: &mut Object<'_>) -> bool {
    let mut is_changed = false;
    for (name, field) in fields {
        let filled = match object.get_with_null(name) {
            Some(json) => filled(field, json),
            None => field
                .default
                .as_ref()
                .map(ToString::to_string)
                .map(|json| filled(field, &json).unwrap_or(json)),
        };
        if let Some(json) = filled {
            object.set(name, json);
            is_changed = true;
        }
    }
    is_changed
}

/// The path of a default that an object lacks. The defaults that `known` declares too are ignored.
pub(crate) fn missing_default(
    fields: &Fields,
    known: Option<&Fields>,
    object: &Object<'_>,
) -> Option<String> {
    let mut fields = fields.iter().filter(|(_, field)| has_defaults(field));
    fields.find_map(|(name, field)| {
        let known = known.and_then(|known| known.get(name));
        match object.get_with_null(name) {
            Some(json) => missing_default_within(field, known, json).map(|rest| format!("{name}.{rest}")),
            None => (field.default.is_some() && known.is_none_or(|known| known.default.is_none()))
                .then(|| name.clone()),
        }
    })
}

fn has_defaults(field: &Field) -> bool {
    field.default.is_some()
        || field
            .items
            .as_deref()
            .into_iter()
            .chain(field.fields.values())
            .any(has_defaults)
}

fn missing_default_within(field: &Field, known: Option<&Field>, json: &str) -> Option<String> {
    if let Some(items) = &field.items {
        let known = known.and_then(|known| known.items.as_deref());
        return json::members(json)
            .into_iter()
            .find_map(|member| missing_default_within(items, known, member));
    }
    let object = (!field.fields.is_empty()).then(|| Object::parse(json))??;
    missing_default(&field.fields, known.map(|known| &known.fields), &object)
}

fn filled(field: &Field, json: &str) -> Option<String> {
    if let Some(items) = field
        .items
        .as_deref()
        .filter(|items| !items.fields.is_empty() || items.items.is_some())
    {
        let members: Vec<_> = json::members(json)
            .into_iter()
            .map(|member| (filled(items, member), member))
            .collect();
        let is_changed = members.iter().any(|(filled, _)| filled.is_some());
        return is_changed.then(|| {
            json::array(
                members
                    .iter()
                    .map(|(filled, member)| filled.as_deref().unwrap_or(member)),
            )
        });
    }
    let mut object = (!field.fields.is_empty()).then(|| Object::parse(json))??;
    fill_defaults(&field.fields, &mut object).then(|| object.to_json())
}

/// Checks declarations. `at` is their path in the definition.
pub(crate) fn check_fields(fields: &Fields, at: &str, may_reference: bool) -> Result<(), SchemaError> {
    for (name, field) in fields {
        let at = format!("{at}.{name}");
        let is_valid = !name.is_empty()
            && !name.starts_with(['$', '-'])
            && !name.contains(|c: char| c == '.' || c == ':' || c.is_control());
        ensure(
            is_valid,
            &at,
            "a name cannot be empty, start with $ or -, or contain a dot or a colon; declare a nested field under fields of an object",
        )?;
        check_field(field, &at, may_reference)?;
    }
    Ok(())
}

fn check_field(field: &Field, at: &str, may_reference: bool) -> Result<(), SchemaError> {
    use FieldType::{Array, Boolean, Integer, Number, Object, String, Timestamp};
    let keys: [(&str, bool, &[FieldType]); 9] = [
        (
            "enum",
            !field.values.is_empty(),
            &[String, Integer, Number, Boolean, Timestamp],
        ),
        ("minimum", field.minimum.is_some(), &[Integer, Number]),
        ("maximum", field.maximum.is_some(), &[Integer, Number]),
        ("minLength", field.min_length.is_some(), &[String, Array]),
        ("maxLength", field.max_length.is_some(), &[String, Array]),
        ("pattern", field.pattern.is_some(), &[String]),
        ("items", field.items.is_some(), &[Array]),
        ("fields", !field.fields.is_empty(), &[Object]),
        (
            "references",
            field.references.is_some(),
            &[String, Integer, Array],
        ),
    ];
    for (key, is_set, kinds) in keys {
        ensure(
            !is_set || kinds.contains(&field.kind),
            format_args!("{at}.{key}"),
            format_args!("does not apply to the type {}; remove it", field.kind),
        )?;
    }
    ensure(
        may_reference || field.references.is_none(),
        format_args!("{at}.references"),
        "only a top-level field of a collection can reference documents; for an array of ids, declare it on the array",
    )?;
    ensure(
        field.on_delete.is_none() || field.references.is_some(),
        format_args!("{at}.onDelete"),
        "needs references, which names the referenced collection",
    )?;
    let bound = |bound: &Option<serde_json::Number>| bound.as_ref().and_then(serde_json::Number::as_f64);
    let is_possible = bound(&field.minimum)
        .zip(bound(&field.maximum))
        .is_none_or(|(low, high)| low <= high)
        && field
            .min_length
            .zip(field.max_length)
            .is_none_or(|(low, high)| low <= high);
    ensure(
        is_possible,
        at,
        "no value fits, because the lower bound is above the upper bound",
    )?;
    let values = field.values.iter().map(|value| ("enum", value));
    for (key, value) in values.chain(field.default.iter().map(|value| ("default", value))) {
        let (mut validator, json) = (
            Validator {
                strict: false,
                violations: Vec::new(),
            },
            value.to_string(),
        );
        validator.value(
            field,
            &|| format!("{at}.{key}"),
            Some(&filled(field, &json).unwrap_or(json)),
        );
        if let Some(violation) = validator.violations.pop() {
            return Err(SchemaError::new(violation.field, violation.message));
        }
    }
    field
        .items
        .iter()
        .try_for_each(|items| check_field(items, &format!("{at}.items"), false))?;
    check_fields(&field.fields, &format!("{at}.fields"), false)
}
