//! The work that a database can be given, and its execution on a local database.

pub(crate) mod boxing;
pub(crate) mod detach;
pub(crate) mod executor;
pub(crate) mod keyed_locks;
pub(crate) mod patch;
pub(crate) mod queue_protocol;
pub(crate) mod schema_version;
pub(crate) mod schemas;
pub(crate) mod shard_work;
pub(crate) mod work;
pub(crate) mod write_calls;
