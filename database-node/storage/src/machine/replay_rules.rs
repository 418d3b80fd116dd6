//! The rules by which a shard applies the entries of earlier apply versions.
//!
//! A node cannot know alone whether the tail of its log is committed, and a new replica can receive old entries. So they go
//! through the normal apply, and must yield the bytes that they yielded in their own release. Never change these conditions.
//! Each takes the version of the entry.

use pliantdb_core::SEGMENTS_VERSION;
use pliantdb_query::CORRECTED_SCHEMA_VERSION;

const COMPACT_RECORD_VERSION: u16 = 2;
const SHARED_LOCKS_VERSION: u16 = 6;
pub(crate) const ONLINE_BUILDS_VERSION: u16 = 12;

/// Whether a request record omits a value that the request itself contains.
pub(super) const fn compacts_request_records(version: u16) -> bool {
    version >= COMPACT_RECORD_VERSION
}

/// Whether transactions can share the lock of a key. Before, any two locks of a key conflict.
pub(crate) const fn shares_locks(version: u16) -> bool {
    version >= SHARED_LOCKS_VERSION
}

/// Whether a request record names the subslot in which a retry looks for it.
pub(super) const fn records_subslot(version: u16) -> bool {
    version >= SEGMENTS_VERSION
}

/// Whether a new database has one packed segment. Before, it has one segment per slot.
pub(super) const fn starts_packed(version: u16) -> bool {
    version >= SEGMENTS_VERSION
}

/// Whether every segment gets a copy of a declared schema's record. Before, the record is an ordinary value.
pub(super) const fn copies_schema_records(version: u16) -> bool {
    version >= SEGMENTS_VERSION
}

/// Whether a write is checked against a unique index whose build has failed.
pub(super) const fn enforces_failed_indexes(version: u16) -> bool {
    version >= CORRECTED_SCHEMA_VERSION
}

/// Whether a write can claim keys of a unique view that is being built. Before, it is rejected.
pub(super) const fn claims_keys_during_builds(version: u16) -> bool {
    version >= ONLINE_BUILDS_VERSION
}
