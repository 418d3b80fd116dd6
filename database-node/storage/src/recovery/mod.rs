//! Disaster recovery: backups, the continuous archive, restores from both, and dumps.
//!
//! [`backup`] has the targets and manifests of all backups, and backs up a standalone directory. [`dump`] exports one as JSON lines.
//!
//! To back up a cluster, a client process holds the store's credentials and calls the nodes through [`protocol`]. Nodes cut each
//! segment into [`block`]s and seal them ([`sealing`]). A backup or the [`archive`] yields a [`Plan`], which is restored into a
//! cluster or a directory. All functions block.

pub mod archive;
#[warn(missing_docs)]
pub mod backup;
mod catalog;
mod client;
mod cluster_backup;
#[warn(missing_docs)]
pub mod dump;
mod error;
mod export;
mod objects;
pub(crate) mod parallel;
pub mod protocol;
mod restore;
pub mod sealing;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

pub use crate::layout::block::segment_layout::{SegmentLayout, divides};
pub use crate::layout::block::{self, shared_bytes};
pub(crate) use catalog::StoredBlock;
pub use catalog::{Base, Catalog};
pub use client::Client;
pub use cluster_backup::backup_cluster;
pub use error::RecoveryError;
pub(crate) use export::export_database;
pub(crate) use objects::Sealed;
pub use objects::{Content, Folder, Object};
pub use parallel::Progress;
pub use restore::cluster::restore_into;
pub(crate) use restore::directory::finish_pending_restore;
pub use restore::directory::{restore_directory, restore_seed, seed_note};
pub use restore::plaintext::unlisted_key_fields;
pub(crate) use restore::plan::DatabasePlan;
pub use restore::plan::Plan;
pub use restore::verification::verify;
