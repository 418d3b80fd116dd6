//! The continuous archive, and the planning of restores to a point in time.
//!
//! ```text
//! archive/CLUSTER/segments/THOUSANDS/NUMBER.json   a log; each manifest has the whole index, and lists its own writes
//! archive/CLUSTER/objects/HOUR/TIMESTAMP-HASH      lists of writes, accounts and database descriptions
//! archive/CLUSTER/bases/ID/CHECKSUM                the blocks and the manifest of a base that the archiver took
//! ```
//! A manifest is written last, and only if its number is unused. That orders all archivers and prunes without a lock. The newest
//! manifest, the *head*, and the backups determine the recoverable ranges. Nothing is stored in `files/`, where earlier releases
//! delete every object that no backup lists.

mod archiver;
mod inventory;
mod jobs;
mod manifest;
mod planning;
mod prune;
mod status;
mod store;
#[cfg(test)]
mod tests;
mod time;
mod workers;
mod writers;

pub use archiver::{Archiver, Settings};
pub use inventory::{Archive, BackupEntry, Inventory};
pub(crate) use planning::index::Gap;
pub use planning::selection::{Choice, Goal, Selector};
pub(crate) use prune::prune;
pub use status::{Monitor, Status, Summary};
pub use time::{Span, Time};
pub use writers::Writer;
pub(crate) use writers::{admit_cluster, replace_named, replace_parent};
