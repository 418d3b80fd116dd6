//! Detects the format of a file from its name and content.

use serde::de::IgnoredAny;

use crate::decoding::Text;
use crate::records::Framing;
use crate::{Error, Format};

/// The name of a file without a `.gz` suffix.
pub(crate) fn without_gz(name: &str) -> &str {
    match name.rsplit_once('.') {
        Some((stem, suffix)) if suffix.eq_ignore_ascii_case("gz") => stem,
        _ => name,
    }
}

impl Format {
    /// The format that a file name's extension stands for, in any case.
    #[must_use]
    pub fn of_name(name: &str) -> Option<Self> {
        let (_, extension) = name.rsplit_once('.')?;
        match extension.to_ascii_lowercase().as_str() {
            "csv" => Some(Self::Csv),
            "tsv" | "tab" => Some(Self::Tsv),
            "jsonl" | "ndjson" => Some(Self::Jsonl),
            "json" => Some(Self::Json),
            _ => None,
        }
    }
}

/// The first JSON value of a sample.
#[derive(PartialEq)]
enum FirstValue {
    /// It fits on one line, and other values follow.
    OneOfMany,
    /// It is the file's only line.
    OnlyLine,
    Multiline,
    Invalid,
}

fn first_value(sample: &[u8], is_complete: bool) -> FirstValue {
    let mut values = serde_json::Deserializer::from_slice(sample).into_iter::<IgnoredAny>();
    let end = match values.next() {
        Some(Ok(_)) => values.byte_offset(),
        Some(Err(error)) if error.is_eof() && !is_complete => sample.len(),
        _ => return FirstValue::Invalid,
    };
    let (value, rest) = sample.split_at(end);
    match (memchr::memchr2(b'\n', b'\r', value), rest.trim_ascii()) {
        (Some(_), _) => FirstValue::Multiline,
        (None, []) => FirstValue::OnlyLine,
        (None, _) => FirstValue::OneOfMany,
    }
}

/// How to split a JSON file into documents; `None` if the file is a table.
pub(crate) fn json_framing(
    text: &Text,
    declared: Option<Format>,
    by_name: Option<Format>,
    warnings: &mut Vec<String>,
) -> Result<Option<Framing>, Error> {
    let sample = text.sample.trim_ascii_start();
    if sample.starts_with(b"```") {
        return Err(Error::Content(
            "the file starts with a Markdown code fence; remove the ``` lines".to_owned(),
        ));
    }
    let after_bracket = sample.strip_prefix(b"[").map(<[u8]>::trim_ascii_start);
    let is_array = after_bracket.is_some();
    let has_objects = after_bracket.is_some_and(|rest| rest.starts_with(b"{"));
    let first = first_value(sample, text.is_complete());
    let starts_like_json = is_array || sample.starts_with(b"{");
    let is_json = match (declared, by_name) {
        (Some(Format::Csv | Format::Tsv), _) => false,
        // A header such as `[1],[2]` starts with valid JSON too.
        (None, Some(Format::Csv | Format::Tsv)) => {
            (has_objects || sample.starts_with(b"{\"") || first == FirstValue::Multiline)
                && starts_like_json
                && first != FirstValue::Invalid
        }
        (None, None) => has_objects || sample.starts_with(b"{") || (is_array && first != FirstValue::Invalid),
        _ => true,
    };
    if !is_json {
        return Ok(None);
    }
    let uses_cr = !sample.contains(&b'\n') && sample.contains(&b'\r');
    let lines = Framing::Lines(if uses_cr { b'\r' } else { b'\n' });
    let whole = if is_array { Framing::Array } else { Framing::Values };
    let expects_lines = declared.or(by_name) == Some(Format::Jsonl);
    let mut opens_value = sample
        .split(|byte| matches!(byte, b'\n' | b'\r'))
        .map(|line| matches!(line.trim_ascii(), b"[" | b"{"));
    let is_indented = opens_value.next() == Some(true);
    let framing = match first {
        _ if declared == Some(Format::Jsonl) => lines,
        _ if declared == Some(Format::Json) => whole,
        FirstValue::Multiline => whole,
        FirstValue::Invalid if is_indented => whole,
        FirstValue::OnlyLine | FirstValue::Invalid if is_array && !expects_lines => whole,
        // Read line by line, fragments of indented JSON would become documents.
        FirstValue::Invalid if opens_value.any(|opens| opens) => {
            return Err(Error::Content(
                "the file does not start with valid JSON; skip any title or comment lines with --skip-rows N, or pass \
                 --format jsonl if it has one document per line"
                    .to_owned(),
            ));
        }
        _ => lines,
    };
    if framing == lines && is_array && first != FirstValue::OneOfMany {
        warnings.push(
            "the file looks like one JSON array, but is read as one document per line; pass --format json to import \
             its elements"
                .to_owned(),
        );
    }
    Ok(Some(framing))
}
