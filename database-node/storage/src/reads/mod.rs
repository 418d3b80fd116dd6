//! Reads of documents, keys and the change feed, ordered across all slots.

pub(crate) mod declared;
pub(crate) mod feed;
pub(crate) mod feed_history;
pub(crate) mod merge;
pub(crate) mod point_in_time;
pub(crate) mod reading;
pub(crate) mod values;
