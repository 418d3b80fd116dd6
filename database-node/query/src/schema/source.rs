//! Reads a definition from YAML or JSON, and refuses the input in which YAML has dropped or changed what the author wrote.

use serde_json::Value;
use serde_saphyr::granit_parser::Parser;

use crate::error::{SchemaError, ensure};
use crate::limits::MAX_DEFINITION_BYTES;
use crate::schema::definition::Definition;

/// The keys whose mappings have names that the author chooses.
const NAMED: [&str; 10] = [
    "aggregate",
    "collections",
    "compute",
    "endpoints",
    "fields",
    "groupBy",
    "parameters",
    "relations",
    "set",
    "steps",
];
/// The keys whose values are data or prose.
const LITERAL: [&str; 3] = ["default", "description", "enum"];

impl Definition {
    /// Parses YAML or JSON.
    ///
    /// # Errors
    /// The line of a syntax error, or the path of an unknown key or an invalid value.
    pub fn parse(source: &str) -> Result<Self, SchemaError> {
        ensure(
            source.len() <= MAX_DEFINITION_BYTES,
            "schema",
            format_args!(
                "it has {} bytes, but the limit is {MAX_DEFINITION_BYTES}",
                source.len()
            ),
        )?;
        let source = source.trim_start_matches('\u{feff}');
        refuse_tags(source)?;
        let options = serde_saphyr::options! { with_snippet: false, strict_booleans: true };
        let value: Value = serde_saphyr::from_str_with_options(source, options).map_err(|error| {
            let advice = ", set DuplicateKeyPolicy in Options if acceptable";
            SchemaError::new("schema", format!("invalid YAML: {error}").replace(advice, ""))
        })?;
        ensure(
            value.is_object(),
            "schema",
            "expected a mapping with the keys version, collections and endpoints",
        )?;
        check_keys(&value, "", false)?;
        serde_path_to_error::deserialize(value).map_err(|error| {
            let path = error.path().to_string();
            SchemaError::new(
                if path == "." { "schema" } else { &path },
                error.inner().to_string(),
            )
        })
    }
}

/// YAML reads the start of `!doc.pinned && doc.n > 1` as a tag and an anchor, which leaves another valid expression.
fn refuse_tags(source: &str) -> Result<(), SchemaError> {
    let text_of = |line: usize| source.lines().nth(line.saturating_sub(1)).unwrap_or_default();
    let (line, column) = match Parser::new_from_str(source).find(|event| {
        event.as_ref().map_or(true, |(event, _)| {
            event.tag().is_some_and(|tag| tag.core_suffix().is_none())
        })
    }) {
        None => return Ok(()),
        Some(Ok((_, span))) => {
            let start = span.tag_start().unwrap_or(span.start);
            (start.line(), start.col())
        }
        // What follows a tag is often not valid YAML. The deserializer reports any other syntax error.
        Some(Err(error)) => match text_of(error.marker().line()).split_once(": !") {
            Some((key, _)) if !key.contains(['"', '\'']) => (error.marker().line(), key.chars().count() + 2),
            _ => return Ok(()),
        },
    };
    let expression = unquoted_expression(text_of(line).chars().skip(column));
    Err(SchemaError::new(
        "schema",
        format!(
            "line {line}: YAML reads a leading ! as a tag, and drops it; quote the expression: {expression:?}"
        ),
    ))
}

/// Ends at a comment, or where the enclosing flow mapping continues.
fn unquoted_expression(line: impl Iterator<Item = char>) -> String {
    let (mut depth, mut is_quoted) = (0, false);
    let expression = line.take_while(|character| {
        match character {
            '\'' | '"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            ',' | '#' if depth == 0 => return false,
            _ => {}
        }
        depth >= 0
    });
    expression.collect::<String>().trim_end().to_owned()
}

/// A key without a value would count as omitted, so `rule:` would admit every document.
fn check_keys(value: &Value, at: &str, has_names: bool) -> Result<(), SchemaError> {
    for (position, member) in value.as_array().into_iter().flatten().enumerate() {
        check_keys(member, &format!("{at}[{position}]"), has_names)?;
    }
    for (key, member) in value.as_object().into_iter().flatten() {
        let at = format!("{at}{}{key}", if at.is_empty() { "" } else { "." });
        if has_names {
            ensure(
                !matches!(key.as_str(), "true" | "false"),
                &at,
                "the name is a boolean, because kubectl reads y, n, yes, no, on and off that way; quote the name, as in \"y\"",
            )?;
            check_keys(member, &at, false)?;
        } else if !LITERAL.contains(&key.as_str()) {
            ensure(
                !member.is_null(),
                &at,
                "it has no value; give it one, or remove the key. Quote an expression that starts with ! or #, as in \"!doc.private\"",
            )?;
            check_keys(member, &at, NAMED.contains(&key.as_str()))?;
        }
    }
    Ok(())
}
