//! Queries, and the choice of the indexes and shards that serve them.

pub(crate) mod access;
pub(crate) mod aggregation;
pub(crate) mod comparison;
pub(crate) mod condition;
pub(crate) mod explain;
pub(crate) mod fan_out;
pub(crate) mod filter;
pub(crate) mod footprint;
pub(crate) mod location;
pub(crate) mod lookup;
pub(crate) mod plan;
pub(crate) mod projection;
pub(crate) mod query;
pub(crate) mod related_list;
pub(crate) mod semi_join;
pub(crate) mod sort;
