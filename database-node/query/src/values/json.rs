//! JSON that is parsed one level at a time, so that untouched values keep their bytes.

use std::borrow::Cow;
use std::fmt;

use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime, Utc};
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// The members of an object: names, and values as JSON. If a name is repeated, the last value counts.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Object<'a>(Vec<(Cow<'a, str>, Cow<'a, str>)>);

#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

struct ObjectVisitor;

impl<'a> Visitor<'a> for ObjectVisitor {
    type Value = Object<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Object<'a>, A::Error> {
        let mut members = Vec::with_capacity(16);
        while let Some((Text(name), value)) = map.next_entry::<Text<'a>, &'a RawValue>()? {
            members.push((name, Cow::Borrowed(value.get())));
        }
        Ok(Object(members))
    }
}

impl<'a> Object<'a> {
    /// Returns `None` for any other JSON value.
    pub(crate) fn parse(json: &'a str) -> Option<Self> {
        serde_json::Deserializer::from_str(json)
            .deserialize_map(ObjectVisitor)
            .ok()
    }

    /// The value of a member. A null counts as missing.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.get_with_null(name).filter(|value| *value != "null")
    }

    pub(crate) fn get_with_null(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .rfind(|(other, _)| other == name)
            .map(|(_, value)| value.as_ref())
    }

    pub(crate) fn set(&mut self, name: &str, value: impl Into<Cow<'a, str>>) {
        match self.0.iter_mut().rfind(|(other, _)| other == name) {
            Some((_, old)) => *old = value.into(),
            None => self.0.push((name.to_owned().into(), value.into())),
        }
    }

    pub(crate) fn remove(&mut self, name: &str) -> Option<Cow<'a, str>> {
        self.0
            .extract_if(.., |(other, _)| other == name)
            .last()
            .map(|(_, value)| value)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_ref(), value.as_ref()))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn to_json(&self) -> String {
        object(self.iter())
    }
}

/// Builds an object from names, and values as JSON.
pub(crate) fn object<'n>(members: impl IntoIterator<Item = (&'n str, impl AsRef<str>)>) -> String {
    let mut json = String::with_capacity(256);
    json.push('{');
    for (name, value) in members {
        push_member(&mut json, name, value.as_ref());
    }
    json.push('}');
    json
}

/// Appends to an object that lacks its closing brace.
pub(crate) fn push_member(object: &mut String, name: &str, value: &str) {
    if object.len() > 1 {
        object.push(',');
    }
    push_quoted(object, name);
    object.push(':');
    object.push_str(value);
}

pub(crate) fn push_quoted(json: &mut String, text: &str) {
    if text
        .bytes()
        .all(|byte| byte >= b' ' && byte != b'"' && byte != b'\\')
    {
        json.push('"');
        json.push_str(text);
        json.push('"');
    } else {
        json.push_str(&serde_json::to_string(text).unwrap_or_default());
    }
}

/// Builds an array from values as JSON.
pub(crate) fn array(members: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut json = String::from("[");
    for member in members {
        if json.len() > 1 {
            json.push(',');
        }
        json.push_str(member.as_ref());
    }
    json + "]"
}

pub(crate) fn quote(text: &str) -> String {
    let mut json = String::with_capacity(text.len() + 2);
    push_quoted(&mut json, text);
    json
}

/// The members of an array, as JSON. Any other value has none.
pub(crate) fn members(json: &str) -> Vec<&str> {
    let members: Vec<&RawValue> = serde_json::from_str(json).unwrap_or_default();
    members.into_iter().map(RawValue::get).collect()
}

/// A JSON value. Arrays and objects stay unparsed.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Value<'a> {
    Null,
    Bool(bool),
    /// Also a number such as `36.0`.
    Integer(i64),
    Number(f64),
    String(Cow<'a, str>),
    Array(&'a str),
    Object(&'a str),
}

impl<'a> Value<'a> {
    /// Parses valid JSON without surrounding whitespace.
    pub(crate) fn of(json: &'a str) -> Self {
        match json.as_bytes().first() {
            Some(b't') => Self::Bool(true),
            Some(b'f') => Self::Bool(false),
            Some(b'"') if !json.contains('\\') => json
                .get(1..json.len() - 1)
                .map_or(Self::Null, |text| Self::String(text.into())),
            Some(b'"') => serde_json::from_str(json).map_or(Self::Null, |Text(text)| Self::String(text)),
            Some(b'[') => Self::Array(json),
            Some(b'{') => Self::Object(json),
            _ => json
                .parse()
                .map(Self::Integer)
                .or_else(|_| json.parse().map(Self::number))
                .unwrap_or(Self::Null),
        }
    }

    pub(crate) fn number(number: f64) -> Self {
        if number.fract() == 0.0 && number.abs() < 2f64.powi(63) {
            Self::Integer(number as i64)
        } else {
            Self::Number(number)
        }
    }

    /// The document id that a string or an integer stands for.
    pub(crate) fn into_id(self) -> Option<Cow<'a, str>> {
        match self {
            Self::String(id) => Some(id),
            Self::Integer(id) => Some(id.to_string().into()),
            _ => None,
        }
    }
}

/// A document as filters see it. A body that is not an object has no fields.
#[derive(Debug, Clone, Default)]
pub(crate) struct Doc<'a> {
    pub(crate) id: &'a str,
    pub(crate) fields: Object<'a>,
}

impl<'a> Doc<'a> {
    pub(crate) fn new(id: &'a str, body: &'a str) -> Self {
        let mut members = Vec::with_capacity(16);
        let fields =
            match super::scanner::members(body, |name, value| members.push((name.into(), value.into()))) {
                Some(()) => Object(members),
                None => Object::parse(body).unwrap_or_default(),
            };
        Self { id, fields }
    }

    /// For a document that is kept together with many others.
    pub(crate) fn compact(id: &'a str, body: &'a str) -> Self {
        let mut doc = Self::new(id, body);
        doc.fields.0.shrink_to_fit();
        doc
    }

    /// The body with only these top-level fields.
    pub(crate) fn project<'n>(&self, names: impl IntoIterator<Item = &'n String>) -> String {
        let mut body = object(
            names
                .into_iter()
                .filter_map(|name| Some((name.as_str(), self.fields.get(name)?))),
        );
        body.shrink_to_fit();
        body
    }

    pub(crate) fn of(document: &'a pliantdb_core::Document) -> Self {
        Self::new(document.id.as_str(), document.body.as_str())
    }
}

/// Parses RFC 3339, a date and time without an offset, or a date. The last two are in UTC.
#[must_use]
pub fn parse_timestamp(text: &str) -> Option<DateTime<Utc>> {
    if let Ok(time) = DateTime::parse_from_rfc3339(text) {
        return Some(time.to_utc());
    }
    // chrono would also accept shorter years, and so take `01-02-03` for a date.
    if !matches!(text.as_bytes(), [b'0'..=b'9', _, _, _, b'-', _, _, b'-', ..]) {
        return None;
    }
    let time = ["%Y-%m-%dT%H:%M:%S%.f", "%Y-%m-%d %H:%M:%S%.f"]
        .into_iter()
        .find_map(|format| NaiveDateTime::parse_from_str(text, format).ok());
    let date = || {
        Some(
            NaiveDate::parse_from_str(text, "%Y-%m-%d")
                .ok()?
                .and_time(NaiveTime::MIN),
        )
    };
    time.or_else(date).map(|time| time.and_utc())
}
