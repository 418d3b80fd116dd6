//! The column types that a collection's declared schema implies.

use pliantdb_core::CollectionName;
use pliantdb_import::{FieldType as Type, SchemaFields};
use pliantdb_query::Schema;
use pliantdb_query::definition::FieldType;

/// Empty if the collection is not declared.
pub(super) fn fields(schema: Option<&Schema>, collection: &CollectionName) -> SchemaFields {
    // Writes use the current version, unless only the next one has the collection.
    let mut models = schema.iter().flat_map(|schema| schema.models());
    let declared = models.find_map(|model| model.definition().collections.get(collection));
    let fields = declared.into_iter().flat_map(|collection| &collection.fields);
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
