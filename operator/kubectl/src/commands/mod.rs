//! The subcommands.
//!
//! - `status`, `windows`: cluster status and maintenance windows
//! - `promote`, `switch`: leader and mode changes
//! - `decision`, `cancel`: approving, deferring and cancelling pending operations
//! - `rebalance`, `placement`, `shards`: replica placement and movement
//! - `capacity`: disk use, load and the next change of the size
//! - `backup`, `store`: taking backups, and listing and deleting stored ones
//! - `restart`, `shell`, `logs`, `report`: node operations and diagnostics
//! - `dashboard`: a loopback proxy for a node's dashboard

pub(crate) mod backup;
pub(crate) mod cancel;
pub(crate) mod capacity;
pub(crate) mod dashboard;
pub(crate) mod decision;
pub(crate) mod logs;
pub(crate) mod placement;
pub(crate) mod promote;
pub(crate) mod rebalance;
pub(crate) mod report;
pub(crate) mod restart;
pub(crate) mod shards;
pub(crate) mod shell;
pub(crate) mod status;
pub(crate) mod store;
pub(crate) mod switch;
pub(crate) mod windows;
