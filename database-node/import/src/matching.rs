//! Matches the names in a file with the declared fields and with the id.

use pliantdb_core::shorten;

use crate::{SchemaFields, ids};

/// Makes `First Name`, `first_name` and `firstName` equal.
fn fold(name: &str) -> String {
    let kept = name
        .chars()
        .filter(|c| !c.is_whitespace() && !matches!(c, '_' | '-'));
    kept.flat_map(char::to_lowercase).collect()
}

/// The declared fields that an undeclared name resembles, except those that `names` spells exactly.
pub(crate) fn similar_fields<'f>(name: &str, names: &[&str], fields: &'f SchemaFields) -> Vec<&'f str> {
    if name == ids::DEFAULT_COLUMN || name.is_empty() || fields.contains_key(name) {
        return Vec::new();
    }
    let (folded, fields) = (fold(name), fields.keys().map(String::as_str));
    fields
        .filter(|field| fold(field) == folded && !names.contains(field))
        .collect()
}

/// The declared field of each column, or the reason why that is ambiguous.
pub(crate) fn fields_of<'f>(
    columns: &[&str],
    fields: &'f SchemaFields,
) -> Result<Vec<Option<&'f str>>, String> {
    let mut matched = Vec::with_capacity(columns.len());
    for column in columns {
        let field = match similar_fields(column, columns, fields)[..] {
            [] => fields.get_key_value(*column).map(|(field, _)| field.as_str()),
            [field] => Some(field),
            [one, other, ..] => {
                return Err(format!(
                    "the column {:?} matches both the fields {one:?} and {other:?}; give it the exact name of one",
                    shorten(column)
                ));
            }
        };
        if let Some(field) = field
            && let Some(earlier) = matched.iter().position(|other| *other == Some(field))
        {
            return Err(format!(
                "the columns {:?} and {:?} both match the field {field:?}; give one of them that exact name",
                shorten(columns[earlier]),
                shorten(column)
            ));
        }
        matched.push(field);
    }
    Ok(matched)
}

/// The warning for records that get generated ids although they seem to have their own.
pub(crate) fn unused_id_warning<'n>(mut names: impl Iterator<Item = &'n str>) -> Option<String> {
    let name = shorten(names.find(|name| fold(name) == "id")?);
    Some(format!(
        "{name:?} is imported as an ordinary field, and the documents get generated ids; pass --id-column {name:?} to \
         use it as the id"
    ))
}
