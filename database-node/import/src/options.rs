//! What the user declares about a file. Everything left unset is detected.

use std::collections::HashSet;
use std::str::FromStr;

use jiff::tz::{Offset, TimeZone};
use pliantdb_core::shorten;

/// How to read a file.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The file format.
    pub format: Option<Format>,
    /// The text encoding of a file without a byte order mark. The default is UTF-8.
    pub encoding: Option<Encoding>,
    /// The number of lines to skip at the start.
    pub skip_rows: Option<u64>,
    /// The columns or fields that form the id. Each entry may be a comma-separated list.
    pub id_columns: Vec<String>,
    /// The name that generated ids depend on, instead of the file's.
    pub source_name: Option<String>,
    /// The character between cells.
    pub delimiter: Option<Delimiter>,
    /// Whether double quotes are ordinary characters.
    pub no_quotes: bool,
    /// Whether to remove whitespace around unquoted cells.
    pub trim: Option<bool>,
    /// The column names of a file without a header.
    pub columns: Vec<String>,
    /// What to do with rows of totals and repeated headers.
    pub extra_rows: Option<ExtraRows>,
    /// The declared column types.
    pub types: Vec<(String, ColumnType)>,
    /// Whether to infer the types of the other columns.
    pub infer_types: bool,
    /// Cell values that count as empty.
    pub nulls: Vec<String>,
    /// The decimal mark of number columns.
    pub decimal: Option<Decimal>,
    /// The order of day, month and year in date columns.
    pub date_order: Option<DateOrder>,
    /// The zone of times that have no UTC offset.
    pub time_zone: Option<Zone>,
    /// Whether to undo [`crate::escaping::escape`].
    pub unescape_formulas: Option<bool>,
}

impl Options {
    /// The column names that flags mention, trimmed and in lower case.
    pub(crate) fn column_names(&self) -> HashSet<String> {
        let ids = self
            .id_columns
            .iter()
            .flat_map(|entry| entry.split(',').chain([entry.as_str()]));
        let names = ids.chain(self.types.iter().map(|(name, _)| name.as_str()));
        names
            .map(|name| name.trim().to_lowercase())
            .filter(|name| !name.is_empty())
            .collect()
    }
}

/// Defines an enum whose variants are parsed from, and shown as, the values of a flag.
macro_rules! named {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)*
        }

        impl $name {
            /// The names of all variants.
            pub const NAMES: &[&str] = &[$($text),*];

            /// The name used on the command line.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)*
                }
            }
        }

        impl FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                match text.to_ascii_lowercase().as_str() {
                    $($text => Ok(Self::$variant),)*
                    _ => Err(format!("{:?} is not one of {}", shorten(text), Self::NAMES.join(", "))),
                }
            }
        }
    };
}

named! {
    /// A file format.
    Format {
        /// One JSON value per line.
        Jsonl = "jsonl",
        /// A JSON array of documents, or a sequence of values that may span lines.
        Json = "json",
        /// JSON in any layout, with MongoDB's type wrappers converted to plain values.
        Mongoexport = "mongoexport",
        /// A table with a header.
        Csv = "csv",
        /// A table whose delimiter is the tab.
        Tsv = "tsv",
    }
}

named! {
    /// How the cells of a column become JSON values.
    ColumnType {
        /// Unchanged.
        String = "string",
        /// A number, with all its digits.
        Number = "number",
        /// A boolean.
        Bool = "bool",
        /// An RFC 3339 date or timestamp.
        Date = "date",
        /// Any JSON value.
        Json = "json",
    }
}

named! {
    /// What to do with rows of totals and repeated headers, instead of rejecting them.
    ExtraRows {
        /// Ignore them.
        Skip = "skip",
        /// Read them as records.
        Keep = "keep",
    }
}

named! {
    /// A decimal mark.
    Decimal {
        /// As in 1,234.5.
        Point = "point",
        /// As in 1.234,5.
        Comma = "comma",
    }
}

named! {
    /// The order of the parts of a numeric date.
    DateOrder {
        /// Day, month, year.
        Dmy = "dmy",
        /// Month, day, year.
        Mdy = "mdy",
        /// Year, month, day.
        Ymd = "ymd",
    }
}

/// A list of `COLUMN:TYPE`, separated by commas. Column names may contain commas and colons.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnTypes(pub Vec<(String, ColumnType)>);

impl FromStr for ColumnTypes {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut types, mut start) = (Vec::new(), 0);
        for end in text.match_indices(',').map(|(at, _)| at).chain([text.len()]) {
            if let Some((column, name)) = text[start..end].rsplit_once(':')
                && let Ok(kind) = name.trim().parse()
            {
                types.push((column.to_owned(), kind));
                start = end + 1;
            }
        }
        match text.get(start..) {
            None => Ok(Self(types)),
            Some(rest) => Err(format!(
                "{:?} is not a column type: write COLUMN:number, :bool, :date, :json or :string",
                shorten(rest)
            )),
        }
    }
}

/// The character between cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delimiter(pub(crate) u8);

impl FromStr for Delimiter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.as_bytes() {
            b"tab" | b"\\t" => Ok(Self(b'\t')),
            [byte] if !matches!(byte, b'"' | b'\n' | b'\r') => Ok(Self(*byte)),
            _ => Err(format!(
                "{:?} cannot be a delimiter; use one ASCII character, or tab",
                shorten(text)
            )),
        }
    }
}

/// A text encoding, named by one of its WHATWG labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Encoding(pub(crate) &'static encoding_rs::Encoding);

impl FromStr for Encoding {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let find = |label: &str| encoding_rs::Encoding::for_label_no_replacement(label.as_bytes());
        let found = find(text).or_else(|| find(&text.replace('-', "")));
        found.map(Self).ok_or_else(|| {
            format!(
                "{:?} is not a known encoding; use a name such as utf-8, utf-16le, windows-1252 or shift_jis",
                shorten(text)
            )
        })
    }
}

/// An IANA time zone, or a fixed offset such as `+01:00`.
#[derive(Debug, Clone)]
pub struct Zone(pub(crate) TimeZone);

impl FromStr for Zone {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let fixed = crate::values::dates::offset(text).map(Offset::to_time_zone);
        let found = fixed.or_else(|| TimeZone::get(text).ok());
        found.map(Self).ok_or_else(|| {
            format!(
                "{:?} is not a time zone; use a name such as Europe/Berlin, or an offset such as +01:00",
                shorten(text)
            )
        })
    }
}

/// Finds a name: the exact one, or else the only one that differs in case or padding.
pub(crate) fn find_name<'n>(names: impl Iterator<Item = &'n str> + Clone, wanted: &str) -> Option<usize> {
    names.clone().position(|name| name == wanted).or_else(|| {
        let wanted = wanted.trim().to_lowercase();
        let mut similar = names
            .enumerate()
            .filter(|(_, name)| name.trim().to_lowercase() == wanted);
        let (index, _) = similar.next()?;
        similar.next().is_none().then_some(index)
    })
}

/// Finds the names in `--id-column`, or returns the missing one. A name with a comma takes precedence over a list.
pub(crate) fn find_id_names<'n, 'w>(
    names: impl Iterator<Item = &'n str> + Clone,
    wanted: &'w [String],
) -> Result<Vec<usize>, &'w str> {
    let mut found = Vec::new();
    for entry in wanted {
        match find_name(names.clone(), entry) {
            Some(index) => found.push(index),
            None => {
                for name in entry.split(',') {
                    found.push(find_name(names.clone(), name).ok_or(name)?);
                }
            }
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn column_names_in_types_may_contain_commas_and_colons() {
        let ColumnTypes(types) = "price, net:number,a:b:Bool".parse().unwrap();
        let expected = [("price, net", ColumnType::Number), ("a:b", ColumnType::Bool)];
        assert_eq!(types, expected.map(|(name, kind)| (name.to_owned(), kind)));
        let error = "a:bool,n:int".parse::<ColumnTypes>().unwrap_err();
        assert!(error.starts_with("\"n:int\" is not"), "{error}");
    }

    #[test]
    fn names_match_regardless_of_case_only_when_unambiguous() {
        let names = ["Größe", "id", "ID", "a,b", "a", "b"];
        let find = |wanted| find_name(names.iter().copied(), wanted);
        assert_eq!([find("GRÖßE"), find("ID"), find("Id")], [Some(0), Some(2), None]);
        let wanted = ["a,b".to_owned(), "B,A".to_owned()];
        assert_eq!(find_id_names(names.iter().copied(), &wanted), Ok(vec![3, 5, 4]));
    }
}
