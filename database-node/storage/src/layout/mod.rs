//! The stored keys and values, and the catalog and counts that they hold.

pub(crate) mod catalog;
pub(crate) mod counts;
pub(crate) mod inspect;
pub(crate) mod keys;
pub(crate) mod records;
pub(crate) mod reserved;
pub(crate) mod segment;
pub(crate) mod segment_map;
#[cfg(test)]
mod tests;
