//! Executing a restore plan. The caller holds [`crate::backup::Lock::for_restore`].

pub(super) mod cluster;
pub(super) mod directory;
mod ingestion;
mod loads;
pub(super) mod plaintext;
pub(super) mod plan;
mod reader;
pub(super) mod verification;
