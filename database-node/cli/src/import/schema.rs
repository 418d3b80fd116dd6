//! The column types that a collection's declared schema implies.

use pliantdb_core::CollectionName;
use pliantdb_import::{FieldType as Type, SchemaFields};
use pliantdb_query::Schema;
use pliantdb_query::definition::{Field, FieldType};

/// The declaration of the collection's documents. It has no fields if the collection is not declared.
pub(super) fn document(schema: Option<&Schema>, collection: &CollectionName) -> Field {
    // Writes use the current version, unless only the next one has the collection.
    let mut models = schema.iter().flat_map(|schema| schema.models());
    let declared = models.find_map(|model| model.definition().collections.get(collection));
    Field {
        fields: declared
            .map(|collection| collection.fields.clone())
            .unwrap_or_default(),
        ..Field::of(FieldType::Object)
    }
}

pub(super) fn column_types(document: &Field) -> SchemaFields {
    let fields = document.fields.iter();
    fields
        .map(|(name, field)| (name.clone(), cell_type(field.kind)))
        .collect()
}

fn cell_type(kind: FieldType) -> Type {
    match kind {
        FieldType::String | FieldType::Timestamp => Type::String,
        FieldType::Integer => Type::Integer,
        FieldType::Number => Type::Number,
        FieldType::Boolean => Type::Bool,
        FieldType::Array | FieldType::Object => Type::Json,
    }
}
