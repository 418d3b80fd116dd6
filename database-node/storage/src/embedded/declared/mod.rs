//! The methods of a [`crate::Database`] for its declared schema.
//!
//! - `interface`, `find`: schema commands, endpoint calls and `find`
//! - `record`: stores a schema
//! - `tasks`: makes a replacement wait for accepted tasks

mod find;
mod interface;
pub(crate) mod record;
mod tasks;
