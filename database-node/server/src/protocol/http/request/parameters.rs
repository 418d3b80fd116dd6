//! Parses query parameters, with errors that name the parameter.

use std::borrow::Cow;
use std::str::FromStr;
use std::time::Duration;

use axum::extract::RawQuery;
use jiff::SignedDuration;
use percent_encoding::percent_decode_str;
use pliantdb_core::Order;
use pliantdb_core::units::parse_duration;

use crate::protocol::http::Problem;

/// The maximum number of entries on a page.
pub(crate) const MAX_LIMIT: usize = 1000;

/// Converts a string from the request to a `T`, or returns a problem that names the field.
pub(crate) fn parse<T: TryFrom<String>>(field: &'static str, value: String) -> Result<T, Problem>
where
    T::Error: std::fmt::Display,
{
    T::try_from(value.clone()).map_err(|error| Problem::invalid(field, &value, error.to_string()))
}

pub(crate) struct Parameters(Vec<(&'static str, String)>);

impl Parameters {
    /// Parses a query. Each parameter must be in `known` and appear at most once.
    pub(crate) fn read(query: RawQuery, known: &[&'static str]) -> Result<Self, Problem> {
        let found = Self::read_repeated(query, known)?;
        let names = || found.0.iter().map(|(name, _)| *name);
        match names()
            .enumerate()
            .find(|(at, name)| names().take(*at).any(|before| before == *name))
        {
            None => Ok(found),
            Some((_, name)) => Err(Problem::invalid(
                "query",
                name,
                format!("the parameter {name} is given twice"),
            )),
        }
    }

    /// Like [`Parameters::read`], but parameters may repeat.
    pub(crate) fn read_repeated(RawQuery(query): RawQuery, known: &[&'static str]) -> Result<Self, Problem> {
        let mut found = Vec::new();
        for pair in pairs(&query.unwrap_or_default()) {
            let (name, value) = pair?;
            let Some(name) = known.iter().find(|known| **known == name) else {
                let detail = match known {
                    [] => "this route takes no query parameters".to_owned(),
                    known => format!("unknown parameter; the known parameters are {}", known.join(", ")),
                };
                return Err(Problem::invalid("query", &name, detail));
            };
            found.push((*name, decode(name, value)?));
        }
        Ok(Self(found))
    }

    /// The values of all parameters, in order.
    pub(crate) fn all(self) -> impl Iterator<Item = String> {
        self.0.into_iter().map(|(_, value)| value)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let found = self.0.iter().find(|(found, _)| *found == name);
        found.map(|(_, value)| value.as_str())
    }

    pub(crate) fn parsed<T: FromStr<Err: std::fmt::Display>>(
        &self,
        name: &'static str,
    ) -> Result<Option<T>, Problem> {
        let parsed = self.get(name).map(|value| {
            let parsed = value.parse();
            parsed.map_err(|error: T::Err| Problem::invalid(name, value, error.to_string()))
        });
        parsed.transpose()
    }

    /// Parses an integer from 1 to `max`.
    pub(crate) fn number(&self, name: &'static str, max: usize) -> Result<Option<usize>, Problem> {
        let Some(value) = self.get(name) else {
            return Ok(None);
        };
        let number = value.parse().ok().filter(|number| (1..=max).contains(number));
        let detail = || format!("{name} must be a whole number from 1 to {max}");
        number
            .map(Some)
            .ok_or_else(|| Problem::invalid(name, value, detail()))
    }

    /// The page size.
    pub(crate) fn limit(&self) -> Result<usize, Problem> {
        Ok(self.number("limit", MAX_LIMIT)?.unwrap_or(100))
    }

    /// Parses a boolean that defaults to `false`.
    pub(crate) fn flag(&self, name: &'static str) -> Result<bool, Problem> {
        match self.get(name) {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(value) => Err(Problem::invalid(
                name,
                value,
                format!("{name} must be true or false"),
            )),
        }
    }

    pub(crate) fn order(&self) -> Result<Order, Problem> {
        match self.get("order") {
            None | Some("asc") => Ok(Order::Ascending),
            Some("desc") => Ok(Order::Descending),
            Some(value) => Err(Problem::invalid("order", value, "order must be asc or desc")),
        }
    }

    pub(crate) fn duration(&self, name: &'static str, max: Duration) -> Result<Option<Duration>, Problem> {
        let read = |value: &str| duration(name, value, max);
        self.get(name).map(read).transpose()
    }
}

/// Parses a duration such as `10s`.
pub(crate) fn duration(field: &str, value: &str, max: Duration) -> Result<Duration, Problem> {
    let parsed = parse_duration(value).ok();
    parsed.filter(|parsed| *parsed <= max).ok_or_else(|| {
        let max = SignedDuration::try_from(max).unwrap_or(SignedDuration::MAX);
        let detail = format!("{field} must be a duration up to {max:#}, such as 500ms, 10s or 1h 30m");
        Problem::invalid(field, value, detail)
    })
}

/// Splits a query into decoded names and still encoded values.
fn pairs(query: &str) -> impl Iterator<Item = Result<(String, &str), Problem>> {
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    pairs.map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        Ok((decode("query", name)?, value))
    })
}

/// Decodes all parameters of a query, without checking their names.
pub(crate) fn decode_all(query: Option<&str>) -> Result<Vec<(String, String)>, Problem> {
    let mut decoded = Vec::new();
    for pair in pairs(query.unwrap_or_default()) {
        let (name, value) = pair?;
        let value = decode(&name, value)?;
        decoded.push((name, value));
    }
    Ok(decoded)
}

/// Form decoding, in which `+` is a space.
fn decode(field: &str, text: &str) -> Result<String, Problem> {
    if !text.bytes().any(|byte| matches!(byte, b'+' | b'%')) {
        return Ok(text.to_owned());
    }
    let text = text.replace('+', " ");
    let decoded = percent_decode_str(&text).decode_utf8().map(Cow::into_owned);
    decoded.map_err(|_| Problem::invalid(field, &text, format!("{field} must be percent-encoded UTF-8")))
}
