//! Stored values and their identifiers.

pub mod body;
pub mod document;
pub mod document_id;
pub mod id;
pub mod key;
pub mod key_json;
pub mod name;
pub mod revision;
pub mod slot;
pub(crate) mod subslot;
pub mod timestamp;
