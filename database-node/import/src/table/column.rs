//! Converts the cells of one column to JSON values, and infers the column's type.

use pliantdb_core::shorten;
use serde_json::value::RawValue;

use crate::json::push_string;
use crate::values::dates::Dates;
use crate::values::numbers::{self, Marks};
use crate::{ColumnType, FieldType, Options};

/// Booleans as spreadsheets and databases write them, in lower case.
const TRUE: [&str; 8] = ["true", "t", "yes", "y", "1", "wahr", "vrai", "verdadero"];
const FALSE: [&str; 8] = ["false", "f", "no", "n", "0", "falsch", "faux", "falso"];
/// Values for which an error suggests `--null`.
const NULL_MARKERS: [&str; 9] = ["null", "n/a", "na", "#n/a", "nan", "none", "nil", "\\n", "-"];

/// The kinds of value seen in a column whose type is inferred.
#[derive(Default)]
struct Seen {
    numbers: bool,
    bools: bool,
    strings: bool,
}

pub(crate) struct Column {
    pub(crate) name: String,
    /// The declared field, if the header spells it differently.
    pub(crate) renamed_to: Option<String>,
    /// The field's name as a JSON key, with its colon.
    key: String,
    pub(crate) kind: ColumnType,
    /// `None` unless the type is inferred.
    seen: Option<Seen>,
    /// Whether `--types` or a mark in the header gives its type.
    is_explicit: bool,
    /// The schema's type, if it determines `kind`.
    field_type: Option<FieldType>,
    pub(crate) marks: Marks,
    pub(crate) dates: Dates,
}

fn is_any_of(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| word.eq_ignore_ascii_case(text))
}

fn has_fraction(number: &str) -> bool {
    number.contains(['.', 'e', 'E']) && number.parse::<f64>().is_ok_and(|number| number.fract() != 0.0)
}

fn key_of(name: &str) -> String {
    let mut key = String::new();
    push_string(&mut key, name);
    key + ":"
}

impl Column {
    pub(crate) fn new(name: String, declared: Option<ColumnType>, infer: bool) -> Self {
        Self {
            key: key_of(&name),
            name,
            renamed_to: None,
            kind: declared.unwrap_or(ColumnType::String),
            seen: (infer && declared.is_none()).then(Seen::default),
            is_explicit: declared.is_some(),
            field_type: None,
            marks: Marks::default(),
            dates: Dates::default(),
        }
    }

    /// Takes the name of the schema's field, and its type unless the column has an explicit one.
    pub(crate) fn apply_schema(&mut self, field: &str, kind: FieldType) {
        self.key = key_of(field);
        self.renamed_to = (field != self.name).then(|| field.to_owned());
        if !self.is_explicit {
            (self.kind, self.field_type, self.seen) = (kind.into(), Some(kind), None);
            self.marks = Marks::default();
        }
    }

    pub(crate) fn is_inferred(&self) -> bool {
        self.seen.is_some()
    }

    /// Records what a trimmed, non-empty cell shows about the column.
    pub(crate) fn observe(&mut self, text: &str, options: &Options) {
        match (&mut self.seen, self.kind) {
            (Some(seen), _) if seen.strings => {}
            (Some(seen), _) if numbers::is_quantity(text, options.decimal) => {
                seen.numbers = true;
                self.marks.observe(text);
            }
            (Some(seen), _) if is_any_of(text, &["true", "false"]) => seen.bools = true,
            (Some(seen), _) => seen.strings = true,
            (None, ColumnType::Number) => self.marks.observe(text),
            (None, ColumnType::Date) => self.dates.observe(text),
            (None, _) => {}
        }
    }

    /// Whether the column is declared as numbers, or all its observed values are numbers.
    pub(crate) fn holds_numbers(&self) -> bool {
        match &self.seen {
            Some(seen) => seen.numbers && !seen.bools && !seen.strings,
            None => self.kind == ColumnType::Number,
        }
    }

    /// Sets an inferred type from the observed values.
    pub(crate) fn infer(&mut self, options: &Options) {
        let Some(seen) = &self.seen else { return };
        self.kind = if self.holds_numbers() && (options.decimal.is_some() || self.marks.is_settled()) {
            ColumnType::Number
        } else if seen.bools && !seen.numbers && !seen.strings {
            ColumnType::Bool
        } else {
            ColumnType::String
        };
    }

    /// Appends a cell as a field to an open JSON object. An empty cell adds no field.
    pub(crate) fn write(&mut self, cell: &str, options: &Options, object: &mut String) -> Result<(), String> {
        let text = match self.kind {
            ColumnType::String => cell,
            _ => cell.trim(),
        };
        if text.is_empty() {
            return Ok(());
        }
        if object.len() > 1 {
            object.push(',');
        }
        object.push_str(&self.key);
        self.write_value(text, options, object).map_err(|what| {
            let hint = if is_any_of(text, &NULL_MARKERS) {
                format!("; pass --null '{text}' to treat it as empty")
            } else if self.is_inferred() {
                format!(
                    "; the type was inferred from earlier rows, so pass --types '{}:string'",
                    shorten(&self.name)
                )
            } else if self.kind == ColumnType::Json && self.is_explicit {
                format!(
                    "; if the column is text, pass --types '{}:string'",
                    shorten(&self.name)
                )
            } else if self.field_type.is_some() {
                "; correct the cell, or change the field's type in the schema".to_owned()
            } else {
                String::new()
            };
            format!(
                "the column {:?} is {:?}, which is {what}{hint}",
                shorten(&self.name),
                shorten(cell)
            )
        })
    }

    fn write_value(&mut self, text: &str, options: &Options, json: &mut String) -> Result<(), &'static str> {
        match self.kind {
            ColumnType::String => push_string(json, text),
            ColumnType::Number if self.is_inferred() && !numbers::is_quantity(text, options.decimal) => {
                return Err("not a plain number");
            }
            ColumnType::Number => {
                let start = json.len();
                self.marks.write(text, options.decimal, json)?;
                if self.field_type == Some(FieldType::Integer) && has_fraction(&json[start..]) {
                    return Err("not an integer");
                }
            }
            ColumnType::Bool => {
                let words = if self.is_inferred() { 1 } else { TRUE.len() };
                match (is_any_of(text, &TRUE[..words]), is_any_of(text, &FALSE[..words])) {
                    (true, _) => json.push_str("true"),
                    (_, true) => json.push_str("false"),
                    _ => return Err("neither true nor false"),
                }
            }
            ColumnType::Date => push_string(json, &self.dates.read(text, options)?),
            ColumnType::Json => {
                serde_json::from_str::<&RawValue>(text).map_err(|_| "not JSON")?;
                json.push_str(text);
            }
        }
        Ok(())
    }
}
