//! The field types of the collection that a file is imported into.

use std::collections::BTreeMap;

use crate::ColumnType;

/// The types of a collection's top-level fields, by name.
pub type SchemaFields = BTreeMap<String, FieldType>;

/// How the cells of a declared field become JSON values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldType {
    /// Unchanged.
    String,
    /// A number without a fraction.
    Integer,
    /// Any number.
    Number,
    /// A boolean.
    Bool,
    /// Any JSON value.
    Json,
}

impl From<FieldType> for ColumnType {
    fn from(kind: FieldType) -> Self {
        match kind {
            FieldType::String => Self::String,
            FieldType::Integer | FieldType::Number => Self::Number,
            FieldType::Bool => Self::Bool,
            FieldType::Json => Self::Json,
        }
    }
}
