//! `matches()`. The library compiles its pattern at every call, and its `\d`, `\s`, `\w` and `\b` are not ASCII as in RE2.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use cel::ExecutionError;
use cel::common::types::{CelBool, CelString};
use pliantdb_core::sync::RwLock;

use crate::values::regex::Regex;

/// Patterns are literals, so a query has few.
const MAX_CACHED: usize = 128;
const MAX_CACHED_BYTES: usize = 8 << 20;

static CACHE: LazyLock<RwLock<HashMap<String, Arc<Regex>>>> = LazyLock::new(RwLock::default);

pub(crate) fn compile(source: &str) -> Result<Regex, String> {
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
    Regex::new(&ascii).map_err(|error| Regex::new(source).err().unwrap_or(error))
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

fn cached(source: &str) -> Result<Arc<Regex>, String> {
    if let Some(regex) = CACHE.read().get(source) {
        return Ok(Arc::clone(regex));
    }
    let (regex, mut cache) = (Arc::new(compile(source)?), CACHE.write());
    let bytes: usize = cache.values().map(|regex| regex.memory_usage()).sum();
    if cache.len() >= MAX_CACHED || bytes > MAX_CACHED_BYTES {
        cache.clear();
    }
    cache.insert(source.to_owned(), Arc::clone(&regex));
    Ok(regex)
}

pub(super) fn matches(text: &CelString<'_>, source: &CelString<'_>) -> Result<CelBool, ExecutionError> {
    let regex = cached(source.inner()).map_err(|error| ExecutionError::function_error("matches", error))?;
    Ok(regex.is_match(text.inner())?.into())
}
