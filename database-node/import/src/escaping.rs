//! Keeps spreadsheets from evaluating exported strings as formulas, reversibly.
//!
//! Export puts an apostrophe before such strings. Import must not remove apostrophes from other programs' files, so
//! export [marks its header](crate::HeaderMarks).

use std::borrow::Cow;

/// Whether a spreadsheet might evaluate `text`, or it is such a text after apostrophes.
#[must_use]
pub fn needs_escape(text: &str) -> bool {
    let text = text.trim_start_matches('\'');
    text.starts_with(['\t', '\r'])
        || text
            .trim_start()
            .starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠'])
}

/// Returns the cell for a string.
#[must_use]
pub fn escape(text: &str) -> Cow<'_, str> {
    if needs_escape(text) {
        Cow::Owned(format!("'{text}"))
    } else {
        Cow::Borrowed(text)
    }
}

/// The inverse of [`escape`].
#[must_use]
pub fn unescape(cell: &str) -> &str {
    cell.strip_prefix('\'')
        .filter(|text| needs_escape(text))
        .unwrap_or(cell)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formulas_are_escaped_reversibly() {
        for text in [
            "=1+1", "+49 30", "-x", "@a", "\tx", "\rx", " =1", "\n=1", "'=1", "''-",
        ] {
            assert_eq!(escape(text), format!("'{text}"));
            assert_eq!(unescape(&escape(text)), text);
        }
        for text in ["", "a=1", "'", "'quoted'"] {
            assert_eq!((&*escape(text), unescape(text)), (text, text));
        }
    }
}
