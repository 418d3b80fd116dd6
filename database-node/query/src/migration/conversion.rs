//! Converts a value to another type.

use pliantdb_core::Body;

use crate::execution::call::Arguments;
use crate::expression::Expression;
use crate::schema::definition::FieldType;
use crate::schema::validation::has_type;
use crate::values::json::{self, Doc, Value};

#[derive(Debug)]
pub(super) enum Converter {
    Expression(Expression),
    Builtin(FieldType),
}

impl Converter {
    pub(super) fn expression(&self) -> Option<&Expression> {
        match self {
            Self::Expression(expression) => Some(expression),
            Self::Builtin(_) => None,
        }
    }

    pub(super) fn expression_mut(&mut self) -> Option<&mut Expression> {
        match self {
            Self::Expression(expression) => Some(expression),
            Self::Builtin(_) => None,
        }
    }

    /// Returns `None` if the field is missing or cannot be converted.
    pub(super) fn convert(&self, field: &str, doc: &Doc<'_>) -> Option<String> {
        let json = doc.fields.get(field)?;
        match self {
            Self::Expression(expression) => expression.json(&Arguments::default(), doc).ok(),
            Self::Builtin(kind) => builtin(json, *kind),
        }
    }
}

fn builtin(json: &str, kind: FieldType) -> Option<String> {
    let converted = match (kind, Value::of(json)) {
        (_, value) if has_type(kind, &value) => json.to_owned(),
        (FieldType::Array, _) => json::array([json]),
        (_, Value::Array(members)) => builtin(json::members(members).first()?, kind)?,
        (FieldType::String, _) => json::quote(json),
        (FieldType::Boolean, Value::Integer(number @ 0..=1)) => (number == 1).to_string(),
        (_, Value::Bool(value)) => u8::from(value).to_string(),
        (_, Value::String(text)) => match text.trim().parse::<i64>() {
            Ok(number) => return builtin(&number.to_string(), kind),
            Err(_) => Body::parse(text.trim().into()).ok()?.as_str().to_owned(),
        },
        (_, Value::Number(number)) => number.round().to_string(),
        _ => return None,
    };
    has_type(kind, &Value::of(&converted)).then_some(converted)
}
