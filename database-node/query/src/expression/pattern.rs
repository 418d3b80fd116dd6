//! `matches()`. The library compiles its pattern at every call, and its `\d`, `\s`, `\w` and `\b` are not ASCII as in RE2.

use std::cell::RefCell;
use std::collections::HashMap;

use cel::ExecutionError;
use cel::common::types::{CelBool, CelString};
use regex::Regex;

use crate::schema::definition::Pattern;

/// Per thread. Patterns are literals, so a query has few.
const MAX_CACHED: usize = 64;

thread_local! {
    static CACHE: RefCell<HashMap<String, Regex>> = RefCell::default();
}

pub(super) fn compile(source: &str) -> Result<Regex, String> {
    let (mut ascii, mut rest) = (String::new(), source.chars());
    while let Some(character) = rest.next() {
        match (character == '\\').then(|| rest.next()).flatten() {
            Some('d') => ascii.push_str("[0-9]"),
            Some('D') => ascii.push_str("[^0-9]"),
            Some('w') => ascii.push_str("[0-9A-Za-z_]"),
            Some('W') => ascii.push_str("[^0-9A-Za-z_]"),
            Some('s') => ascii.push_str(r"[\t\n\f\r\x20]"),
            Some('S') => ascii.push_str(r"[^\t\n\f\r\x20]"),
            Some('b') if !rest.as_str().starts_with('{') => ascii.push_str(r"(?-u:\b)"),
            Some('B') => ascii.push_str(r"(?-u:\B)"),
            escaped => ascii.extend([character].into_iter().chain(escaped)),
        }
    }
    // An error should quote the pattern as it was written.
    Pattern::try_from(ascii)
        .map(|pattern| pattern.0)
        .map_err(|error| Pattern::try_from(source.to_owned()).err().unwrap_or(error))
}

/// Escapes what is literal in RE2, but an operator in the `regex` crate. `None` if the pattern has nothing of that kind.
pub(super) fn escape_extensions(source: &str) -> Option<String> {
    let (mut escaped, mut rest) = (String::new(), source.chars());
    // The number of members so far, within a character class.
    let mut class = None::<usize>;
    while let Some(character) = rest.next() {
        let (next, is_first) = (rest.clone().next(), class == Some(0));
        class = class.map(|members| members + 1);
        match (character, next) {
            ('\\', Some('<' | '>')) => escaped.extend(rest.next()),
            ('\\', _) => escaped.extend([character].into_iter().chain(rest.next())),
            ('[', _) if class.is_none() => {
                class = Some(0);
                escaped.push(character);
                escaped.extend(next.filter(|next| *next == '^').and_then(|_| rest.next()));
            }
            ('[', Some(':')) if let Some((name, tail)) = rest.as_str().split_once(":]") => {
                escaped.extend(["[", name, ":]"]);
                rest = tail.chars();
            }
            (']', _) if !is_first => {
                class = None;
                escaped.push(character);
            }
            ('[', _) | ('&', Some('&')) | ('~', Some('~')) if class.is_some() => {
                escaped.extend(['\\', character]);
            }
            ('-', Some('-')) if is_first => escaped.push_str(r"\-"),
            ('-', Some('-')) if class.is_some() => escaped.extend(['-', '\\'].into_iter().chain(rest.next())),
            _ => escaped.push(character),
        }
    }
    Some(escaped).filter(|escaped| escaped != source && compile(escaped).is_ok())
}

pub(super) fn matches(text: &CelString<'_>, source: &CelString<'_>) -> Result<CelBool, ExecutionError> {
    CACHE.with_borrow_mut(|cache| {
        if let Some(regex) = cache.get(source.inner()) {
            return Ok(regex.is_match(text.inner()).into());
        }
        let regex =
            compile(source.inner()).map_err(|error| ExecutionError::function_error("matches", error))?;
        if cache.len() >= MAX_CACHED {
            cache.clear();
        }
        Ok(cache
            .entry(source.inner().to_owned())
            .or_insert(regex)
            .is_match(text.inner())
            .into())
    })
}
