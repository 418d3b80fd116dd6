//! Document ids: from one value, from several, or generated.

use aws_lc_rs::digest;
use pliantdb_core::DocumentId;

use crate::Record;

/// The column or field that holds the id unless `--id-column` names another.
pub(crate) const DEFAULT_COLUMN: &str = "_id";

pub(crate) fn parse(text: &str) -> Result<DocumentId, String> {
    text.parse::<DocumentId>().map_err(|error| error.to_string())
}

/// Joins values with colons. Colons in them are percent-encoded, so that different values never give the same id.
pub(crate) fn join(parts: &[impl AsRef<str>]) -> Result<DocumentId, String> {
    let encode = |part: &str| part.replace('%', "%25").replace(':', "%3A");
    let parts: Vec<String> = parts.iter().map(|part| encode(part.as_ref())).collect();
    parse(&parts.join(":"))
}

/// Derives an id from the file name and the record's offset and bytes, so that a repeated import adds no duplicates.
/// Stored documents depend on this formula: it must never change.
pub(crate) fn generate(file_name: &str, record: &Record) -> DocumentId {
    let mut hash = digest::Context::new(&digest::SHA256);
    hash.update(&(file_name.len() as u64).to_be_bytes());
    hash.update(file_name.as_bytes());
    hash.update(&record.offset.to_be_bytes());
    hash.update(&record.bytes);
    let mut bits = [0; 16];
    bits.copy_from_slice(&hash.finish().as_ref()[..16]);
    DocumentId::from_u128(uuid::Builder::from_custom_bytes(bits).into_uuid().as_u128())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_ids_do_not_collide() {
        let ids = [["a:b", "c"], ["a", "b:c"], ["a%3Ab", "c"]].map(|parts| join(&parts).unwrap().to_string());
        assert_eq!(ids, ["a%3Ab:c", "a:b%3Ac", "a%253Ab:c"]);
    }
}
