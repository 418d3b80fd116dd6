//! Executing a restore plan. The caller holds [`crate::recovery::backup::Lock::for_restore`].

pub(crate) mod cluster;
pub(crate) mod directory;
mod ingestion;
mod loads;
pub(crate) mod plaintext;
pub(crate) mod plan;
mod reader;
pub(crate) mod restored_directory;
pub(crate) mod verification;
