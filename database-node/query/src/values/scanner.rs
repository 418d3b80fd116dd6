//! Splits a stored object into its members. It was validated when it was written, so a scan only has to find where they end.

use memchr::memchr2;

/// Passes each name and value to `visit`. Returns `None` for what it leaves to a full parser: another value, whitespace around a
/// member, or an escape in a name.
pub(super) fn members<'a>(json: &'a str, mut visit: impl FnMut(&'a str, &'a str)) -> Option<()> {
    let mut rest = json.strip_prefix("{\"")?;
    loop {
        let (name, tail) = rest.split_at_checked(quote_or_backslash(rest.as_bytes())?)?;
        let tail = tail.strip_prefix("\":")?;
        let (value, tail) = tail.split_at_checked(value_length(tail.as_bytes())?)?;
        visit(name, value);
        match tail.strip_prefix(",\"") {
            Some(next) => rest = next,
            None => return tail.starts_with('}').then_some(()),
        }
    }
}

fn value_length(json: &[u8]) -> Option<usize> {
    if *json.first()? == b'"' {
        return Some(closing_quote(json, 1)? + 1);
    }
    if !matches!(json.first()?, b'[' | b'{') {
        return json.iter().position(|byte| matches!(byte, b',' | b'}' | ..=b' '));
    }
    let (mut end, mut depth) = (0, 0);
    loop {
        match json.get(end)? {
            b'"' => end = closing_quote(json, end + 1)?,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        end += 1;
        if depth == 0 {
            return Some(end);
        }
    }
}

fn closing_quote(json: &[u8], mut position: usize) -> Option<usize> {
    loop {
        position += quote_or_backslash(json.get(position..)?)?;
        if *json.get(position)? == b'"' {
            return Some(position);
        }
        position += 2;
    }
}

/// Most strings are so short that calling `memchr2` costs more than testing their bytes as one number.
#[inline]
fn quote_or_backslash(text: &[u8]) -> Option<usize> {
    const ONES: u128 = u128::MAX / 255;
    if let Some(head) = text.first_chunk() {
        let marks = |byte: u8| {
            let differences = u128::from_le_bytes(*head) ^ (ONES * u128::from(byte));
            // Only the lowest mark is exact.
            differences.wrapping_sub(ONES) & !differences & (ONES << 7)
        };
        let found = marks(b'"') | marks(b'\\');
        if found != 0 {
            return Some(found.trailing_zeros() as usize / 8);
        }
    }
    memchr2(b'"', b'\\', text)
}

#[cfg(test)]
mod tests {
    use crate::values::json::{Doc, Object};

    #[test]
    fn finds_the_first_quote_or_backslash_among_any_bytes() {
        for (other, wanted) in (0..=u8::MAX).flat_map(|other| [(other, b'"'), (other, b'\\')]) {
            for position in 0..20 {
                let mut text = [other; 20];
                text[position] = wanted;
                assert_eq!(
                    super::quote_or_backslash(&text),
                    memchr::memchr2(b'"', b'\\', &text)
                );
            }
        }
    }

    #[test]
    fn scanner_agrees_with_the_parser() {
        let values = [
            "1",
            "-1.5e3",
            "null",
            r#""""#,
            r#""é\\""#,
            r#""\",}""#,
            "[]",
            r#"[ {"a": "]"}, [1] ]"#,
            "{}",
        ];
        for value in values {
            assert!(
                super::members(&format!(r#"{{"a":{value},"é":{value}}}"#), |_, found| assert_eq!(
                    found,
                    value
                ))
                .is_some()
            );
            for template in [
                "$",
                r#"{"":$}"#,
                r#"{"a":$,"a":2}"#,
                r#"{"a": $}"#,
                r#"{"a":$ ,"b":$}"#,
                r#"{"a":$, "b" :$}"#,
                r#"{"a\":":$}"#,
            ] {
                let json = template.replace('$', value);
                assert_eq!(
                    Doc::new("", &json).fields,
                    Object::parse(&json).unwrap_or_default(),
                    "{json}"
                );
            }
        }
    }
}
