//! Reads numbers as spreadsheets write them. All digits are kept: no value passes through a float.

use crate::Decimal;

/// The most digits of an inferred integer. Longer ones are identifiers, which JSON readers would round.
const MAX_INFERRED_DIGITS: usize = 15;

/// A number as read with one decimal mark.
#[derive(Clone, Copy)]
struct Reading<'t> {
    is_negative: bool,
    integer: &'t str,
    /// The thousands separator in `integer`.
    separator: Option<char>,
    /// `None` without a decimal mark.
    fraction: Option<&'t str>,
    /// Including the `e`.
    exponent: &'t str,
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

impl<'t> Reading<'t> {
    fn new(text: &'t str, decimal: Decimal) -> Option<Self> {
        let (mark, other) = match decimal {
            Decimal::Point => ('.', ','),
            Decimal::Comma => (',', '.'),
        };
        let negated = text.strip_prefix(['-', '\u{2212}']);
        let unsigned = negated.or_else(|| text.strip_prefix('+')).unwrap_or(text);
        let (mantissa, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
        if let Some(power) = exponent.get(1..) {
            let power = power.strip_prefix(['+', '-']).unwrap_or(power);
            (!power.is_empty() && is_digits(power)).then_some(())?;
        }
        let (integer, fraction) = match mantissa.split_once(mark) {
            Some((integer, fraction)) => (integer, Some(fraction)),
            None => (mantissa, None),
        };
        let separator = integer.chars().find(|c| !c.is_ascii_digit());
        if let Some(separator) = separator {
            let mut groups = integer.split(separator);
            let first = groups.next()?;
            let is_grouped = [other, ' ', '\u{a0}', '\u{202f}', '\'', '\u{2019}'].contains(&separator)
                && exponent.is_empty()
                && (1..=3).contains(&first.len())
                && !first.starts_with('0')
                && groups.all(|group| group.len() == 3 && is_digits(group));
            is_grouped.then_some(())?;
        }
        let digits = fraction.unwrap_or_default();
        (is_digits(digits) && integer.len() + digits.len() > 0).then_some(Self {
            is_negative: negated.is_some(),
            integer,
            separator,
            fraction,
            exponent,
        })
    }

    /// Appends it as JSON. A valid JSON number is reproduced exactly.
    fn write(self, json: &mut String) -> Result<(), &'static str> {
        let start = json.len();
        if self.is_negative {
            json.push('-');
        }
        match self.integer.trim_start_matches('0') {
            "" => json.push('0'),
            integer if self.separator.is_none() => json.push_str(integer),
            integer => json.extend(integer.chars().filter(char::is_ascii_digit)),
        }
        if let Some(fraction) = self.fraction.filter(|digits| !digits.is_empty()) {
            json.push('.');
            json.push_str(fraction);
        }
        json.push_str(self.exponent);
        let may_overflow = !self.exponent.is_empty() || self.integer.len() > 300;
        if may_overflow && serde_json::from_str::<serde_json::Number>(&json[start..]).is_err() {
            Err("too large for a number")
        } else {
            Ok(())
        }
    }
}

pub(crate) fn is_number(text: &str) -> bool {
    Reading::new(text, Decimal::Point).is_some() || Reading::new(text, Decimal::Comma).is_some()
}

/// Whether a value is a quantity, as opposed to a postal code, a phone number or a long identifier.
pub(crate) fn is_quantity(text: &str, declared: Option<Decimal>) -> bool {
    let reading = match declared {
        Some(decimal) => Reading::new(text, decimal),
        None => Reading::new(text, Decimal::Point).or_else(|| Reading::new(text, Decimal::Comma)),
    };
    reading.is_some_and(|reading| {
        let is_integer = reading.fraction.is_none();
        let is_code = text.starts_with('+')
            || (reading.integer.len() > 1 && reading.integer.starts_with('0'))
            || (is_integer && reading.separator == Some(' '))
            || (is_integer && reading.separator.is_none() && reading.integer.len() > MAX_INFERRED_DIGITS)
            || (is_integer && !reading.exponent.is_empty() && !reading.exponent.contains(['+', '-']));
        !is_code && reading.write(&mut String::new()).is_ok()
    })
}

/// How the values of a column use one character, the point or the comma.
#[derive(Default, Clone, Copy)]
struct Usage {
    as_decimal: bool,
    as_separator: bool,
    /// As in 1.234, which could be either.
    ambiguously: bool,
}

/// What a column's values show about its decimal mark.
#[derive(Default)]
pub(crate) struct Marks {
    point: Usage,
    comma: Usage,
    /// Whether any value that has two readings was written.
    has_resolved: bool,
}

const AMBIGUOUS: &str = "ambiguous; pass --decimal point or --decimal comma to name the decimal mark";

impl Marks {
    pub(crate) fn has_decimal_point(&self) -> bool {
        self.point.as_decimal
    }

    pub(crate) fn has_decimal_comma(&self) -> bool {
        self.comma.as_decimal
    }

    pub(crate) fn suggests_decimal_comma(&self) -> bool {
        self.comma.as_decimal || self.point.as_separator
    }

    /// Takes the decimal point that the rest of the file uses, if this one has values such as 1.234 and no evidence of its own.
    pub(crate) fn adopt_decimal_point(&mut self) {
        self.point.as_decimal |= self.point.ambiguously && !self.point.as_separator;
    }

    /// Whether some values imply a decimal point and others a decimal comma.
    fn is_contradictory(&self) -> bool {
        (self.point.as_decimal || self.comma.as_separator)
            && (self.comma.as_decimal || self.point.as_separator)
    }

    /// Whether all observed values can be read without a guess. Points alone prove no grouping: 192.168.100.200.
    pub(crate) fn is_settled(&self) -> bool {
        let mixes_marks = self.point.as_decimal && self.comma.as_decimal;
        let has_bare_points = self.point.as_separator && !self.comma.as_decimal;
        !mixes_marks
            && !has_bare_points
            && (!self.point.ambiguously || self.resolve(true).is_some())
            && (!self.comma.ambiguously || self.resolve(false).is_some())
    }

    pub(crate) fn observe(&mut self, text: &str) {
        self.readings(text);
    }

    /// Reads a value with both marks, and records what that shows.
    fn readings<'t>(&mut self, text: &'t str) -> (Option<Reading<'t>>, Option<Reading<'t>>) {
        let point = Reading::new(text, Decimal::Point);
        if !text.contains(['.', ',']) {
            return (point, None);
        }
        let comma = Reading::new(text, Decimal::Comma);
        match (point, comma) {
            (Some(reading), None) => {
                self.point.as_decimal |= reading.fraction.is_some();
                self.comma.as_separator |= reading.separator == Some(',');
            }
            (None, Some(reading)) => {
                self.comma.as_decimal |= reading.fraction.is_some();
                self.point.as_separator |= reading.separator == Some('.');
            }
            (Some(_), Some(_)) if text.contains('.') => self.point.ambiguously = true,
            (Some(_), Some(_)) => self.comma.ambiguously = true,
            (None, None) => {}
        }
        (point, comma)
    }

    /// The decimal mark with which to read 1.234 (`has_point`) or 1,234.
    fn resolve(&self, has_point: bool) -> Option<Decimal> {
        let (usage, same, other) = if has_point {
            (self.point, Decimal::Point, Decimal::Comma)
        } else {
            (self.comma, Decimal::Comma, Decimal::Point)
        };
        match (usage.as_decimal, usage.as_separator) {
            _ if self.is_contradictory() => None,
            (true, false) => Some(same),
            (false, true) => Some(other),
            _ => None,
        }
    }

    /// Appends a value as JSON, or says what it is instead.
    pub(crate) fn write(
        &mut self,
        text: &str,
        declared: Option<Decimal>,
        json: &mut String,
    ) -> Result<(), &'static str> {
        if let Some(decimal) = declared {
            return match Reading::new(text, decimal) {
                Some(reading) => reading.write(json),
                None if is_number(text) => Err("not a number with the decimal mark that --decimal names"),
                None => Err("not a number"),
            };
        }
        let was_consistent = !self.is_contradictory();
        match self.readings(text) {
            (None, None) => Err("not a number"),
            _ if self.has_resolved && was_consistent && self.is_contradictory() => Err(
                "written with another decimal mark than earlier values, so those such as 1,234 may have been misread; \
                 import again with --decimal",
            ),
            (Some(reading), None) | (None, Some(reading)) => reading.write(json),
            (Some(point), Some(comma)) => {
                let decimal = self.resolve(text.contains('.')).ok_or(AMBIGUOUS)?;
                self.has_resolved = true;
                match decimal {
                    Decimal::Point => point.write(json),
                    Decimal::Comma => comma.write(json),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads the last value of a column.
    fn read(column: &[&str], declared: Option<Decimal>) -> Result<String, &'static str> {
        let (mut marks, mut json) = (Marks::default(), String::new());
        column.iter().for_each(|text| marks.observe(text));
        marks
            .write(column.last().unwrap(), declared, &mut json)
            .map(|()| json)
    }

    #[test]
    fn json_numbers_are_unchanged() {
        for text in [
            "0",
            "-0",
            "1.50",
            "-1.5e3",
            "1E+05",
            "0.001",
            "12345678901234567890123",
        ] {
            assert_eq!(read(&[text], None).unwrap(), text);
        }
    }

    #[test]
    fn unambiguous_spreadsheet_numbers_are_normalised() {
        for (text, json) in [
            ("+7", "7"),
            ("007", "7"),
            (".5", "0.5"),
            ("\u{2212}3,50", "-3.50"),
            ("0,125", "0.125"),
            ("1,5E+03", "1.5E+03"),
            ("1,234.5", "1234.5"),
            ("1.234,5", "1234.5"),
            ("1.234.567", "1234567"),
            ("1\u{a0}234,567", "1234.567"),
            ("1'234", "1234"),
        ] {
            assert_eq!(read(&[text], None).unwrap(), json, "{text}");
        }
    }

    #[test]
    fn other_text_is_rejected() {
        for text in [
            "-", ".", "e5", "1e", "1e999", "NaN", "12%", "$5", "1,2,3", "12 34", "--1", "1.2.3", "1-",
        ] {
            assert!(read(&[text], None).is_err(), "{text}");
        }
    }

    #[test]
    fn ambiguous_values_need_evidence_or_a_declaration() {
        for column in [
            &["1,234"][..],
            &["12", "1.234"],
            &["1.5", "1,234"],
            &["3,5", "1.234"],
            &["3,5", "1,000.5", "1,234"],
            &["1234.5", "12,5", "1,234"],
            &["1234.5", "12,5", "1.234"],
            &["1,000,000", "2.000.000", "1.234"],
        ] {
            assert_eq!(read(column, None), Err(AMBIGUOUS), "{column:?}");
        }
        assert_eq!(read(&["3,5", "1,234"], None).unwrap(), "1.234");
        assert_eq!(read(&["3.5", "1.234"], None).unwrap(), "1.234");
        assert_eq!(read(&["2,000.5", "1,234"], None).unwrap(), "1234");
        assert_eq!(read(&["2.000,5", "1.234"], None).unwrap(), "1234");
        assert_eq!(read(&["1.234"], Some(Decimal::Comma)).unwrap(), "1234");
        assert!(
            read(&["1.5"], Some(Decimal::Comma))
                .unwrap_err()
                .contains("--decimal")
        );
    }

    #[test]
    fn late_decimal_comma_reports_the_earlier_assumption() {
        let (mut marks, mut json) = (Marks::default(), String::new());
        marks.observe("1.234");
        marks.adopt_decimal_point();
        marks.write("1.234", None, &mut json).unwrap();
        assert!(
            marks
                .write("3,5", None, &mut json)
                .unwrap_err()
                .contains("earlier")
        );
    }

    #[test]
    fn codes_are_not_quantities() {
        for text in ["01067", "+4930123", "171 555 222", "4111111111111111", "12E3"] {
            assert!(is_number(text) && !is_quantity(text, None), "{text}");
        }
    }
}
