//! The columns, header and rows of a CSV export.

use std::collections::HashMap;

use pliantdb_core::Document;
use pliantdb_import::{ColumnType, HeaderMarks, escaping, is_total_label};
use serde_json::value::RawValue;

use super::{ExportArgs, fields, flag};
use crate::failure::Failure;

type Visitor<'v> = &'v mut dyn FnMut(&Document) -> Result<(), Failure>;

pub(super) struct Table {
    /// Without the id.
    pub(super) columns: Vec<(String, ColumnType)>,
    /// Whether formulas are escaped. Import then also takes names and ids literally.
    pub(super) escapes: bool,
    /// Whether import might take a row for totals or for a repeated header.
    has_misleading_id: bool,
}

impl Table {
    /// Finds the columns and their types in the documents that `for_each_document` visits.
    pub(super) fn scan(
        args: &ExportArgs,
        for_each_document: impl FnOnce(Visitor<'_>) -> Result<(), Failure>,
    ) -> Result<Self, Failure> {
        // Per column: its name, its type so far, and whether one of its strings needs escaping.
        let mut found: Vec<(String, Option<ColumnType>, bool)> = Vec::new();
        let mut positions: HashMap<String, usize> = HashMap::new();
        for name in args.columns.iter().flatten() {
            positions.insert(name.clone(), found.len());
            found.push((name.clone(), None, false));
        }
        let needs_mark = |text: &str| escaping::needs_escape(text) || text.trim() != text;
        let (mut escapes, mut has_misleading_id) = (needs_mark(&args.id_column), false);
        for_each_document(&mut |document| {
            let id = document.id.as_str();
            escapes |= needs_mark(id);
            has_misleading_id |= is_total_label(id) || id == args.id_column;
            for (name, value) in fields(document)? {
                let position = match positions.get(&*name) {
                    Some(position) => *position,
                    None if args.columns.is_some() => continue,
                    None => {
                        positions.insert(name.to_string(), found.len());
                        found.push((name.into_owned(), None, false));
                        found.len() - 1
                    }
                };
                if let Some((_, before, has_formula)) = found.get_mut(position) {
                    let now = type_of(value);
                    *before =
                        Some(before.map_or(now, |before| if before == now { now } else { ColumnType::Json }));
                    *has_formula |= now == ColumnType::String && escaping::needs_escape(&string(value));
                }
            }
            Ok(())
        })?;
        // In a JSON column a string starts with its quote, so it is no formula.
        escapes |= found.iter().any(|(name, column_type, has_formula)| {
            needs_mark(name) || (*has_formula && *column_type == Some(ColumnType::String))
        });
        let columns: Vec<_> = found
            .into_iter()
            .map(|(name, column_type, _)| (name, column_type.unwrap_or(ColumnType::String)))
            .collect();
        if columns.iter().any(|(name, _)| *name == args.id_column) {
            return Err(Failure::usage(format!(
                "documents already have a field {:?}: choose a different --id-column",
                args.id_column
            )));
        }
        // Any mark tells import that every row is a document, and a table of strings has no other.
        escapes |= has_misleading_id && columns.iter().all(|(_, kind)| *kind == ColumnType::String);
        Ok(Self {
            columns,
            escapes: escapes && args.escape_formulas,
            has_misleading_id,
        })
    }

    /// The columns that are not strings, with their positions in a row.
    fn typed_columns(&self) -> impl Iterator<Item = (usize, &(String, ColumnType))> {
        (1..)
            .zip(&self.columns)
            .filter(|(_, (_, kind))| *kind != ColumnType::String)
    }

    fn marks(&self) -> HeaderMarks {
        HeaderMarks {
            escapes: self.escapes,
            json_columns: self.typed_columns().map(|(at, _)| at).collect(),
        }
    }

    fn names<'t>(&'t self, id_column: &'t str) -> Vec<&'t str> {
        let names = self.columns.iter().map(|(name, _)| name.as_str());
        std::iter::once(id_column).chain(names).collect()
    }

    pub(super) fn header(&self, id_column: &str) -> String {
        self.marks().header(&self.names(id_column))
    }

    /// The value of import's `--types`.
    pub(super) fn types(&self) -> String {
        let types = self
            .typed_columns()
            .map(|(_, (name, kind))| format!("{name}:{}", kind.name()));
        types.collect::<Vec<_>>().join(",")
    }

    /// The flags for what import cannot read from the header.
    pub(super) fn import_flags(&self, id_column: &str) -> Vec<String> {
        let mut flags = Vec::new();
        let read = HeaderMarks::of(&self.header(id_column));
        if self.has_misleading_id && read.is_none() {
            flags.push(flag("--extra-rows", "keep"));
        }
        let read = read.unwrap_or_default();
        if self.escapes && !read.escapes {
            flags.push("--unescape-formulas".to_owned());
            if self.names(id_column).iter().any(|name| name.starts_with(' ')) {
                flags.push("--trim=false".to_owned());
            }
        }
        if read.json_columns != self.marks().json_columns {
            flags.push(flag("--types", &self.types()));
            if self
                .typed_columns()
                .any(|(_, (_, kind))| *kind == ColumnType::Number)
            {
                flags.push(flag("--decimal", "point"));
            }
        }
        flags
    }

    /// A document as a row, starting with its id.
    pub(super) fn cells(&self, document: &Document) -> Result<Vec<String>, Failure> {
        let fields = fields(document)?;
        let text = |text: String| {
            if self.escapes && escaping::needs_escape(&text) {
                escaping::escape(&text).into_owned()
            } else {
                text
            }
        };
        let cell = |(name, column_type): &(String, ColumnType)| {
            let Some((_, value)) = fields.iter().rev().find(|(field, _)| field == name) else {
                return String::new();
            };
            match column_type {
                ColumnType::String => text(string(value)),
                _ => value.get().to_owned(),
            }
        };
        let id = text(document.id.to_string());
        Ok(std::iter::once(id).chain(self.columns.iter().map(cell)).collect())
    }
}

/// The narrowest column type that round-trips this value.
fn type_of(value: &RawValue) -> ColumnType {
    match value.get().as_bytes() {
        [b'-' | b'0'..=b'9', ..] => ColumnType::Number,
        b"true" | b"false" => ColumnType::Bool,
        // Import would take a string that is itself quoted for JSON.
        [b'"', b'\\', b'"', .., b'\\', b'"', b'"'] => ColumnType::Json,
        // An empty cell would be imported as a missing field.
        [b'"', _, _, ..] => ColumnType::String,
        _ => ColumnType::Json,
    }
}

fn string(value: &RawValue) -> String {
    serde_json::from_str(value.get()).unwrap_or_default()
}
