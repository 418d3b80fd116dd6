//! Reads of documents, keys and the change feed, ordered across all slots, and the reads of declared queries.

pub(crate) mod declared;
pub(crate) mod feed;
pub(crate) mod feed_history;
pub(crate) mod merge;
pub(crate) mod reading;
pub(crate) mod values;
