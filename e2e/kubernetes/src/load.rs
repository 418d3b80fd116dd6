//! A background workload whose history is checked for linearizability and lost writes.

use std::path::PathBuf;
use std::time::Duration;

use ::load::metric::report_latency;
use chaos::external;
use tempfile::TempDir;

use crate::database::Database;

const CLIENTS: u32 = 8;
/// An election takes less, unless the machine is overloaded.
const STALL_GOAL: Duration = Duration::from_secs(5);

/// A running workload on a database.
pub struct Load {
    load: external::Load,
    folder: TempDir,
}

/// The summary of a workload that passed its checks.
#[derive(Clone, Copy, Debug)]
pub struct LoadSummary {
    pub operations: usize,
    /// The longest time without an acknowledged write, in milliseconds.
    pub longest_stall_ms: u128,
}

impl LoadSummary {
    /// Asserts that writes never stopped for as long as the clients retry, and reports the longest stall.
    ///
    /// # Panics
    /// If they did.
    #[track_caller]
    pub fn assert_no_outage(self) {
        let stall = Duration::from_millis(self.longest_stall_ms as u64);
        let test = std::thread::current().name().unwrap_or_default().to_owned();
        report_latency(&format!("{test}.longest_stall_ms"), &[stall], STALL_GOAL);
        assert!(stall < external::OPERATION_TIMEOUT, "writes stopped: {self:?}");
    }
}

impl Load {
    /// Starts a workload through the Service that routes to any node.
    ///
    /// # Panics
    /// If the Service or the admin token is missing.
    pub fn on(database: &Database<'_>) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let address = database.address().parse().expect("an address");
        let load = external::Load::begin(address, &database.token(), CLIENTS, folder.path());
        Self {
            load: load.expect("the workload starts"),
            folder,
        }
    }

    /// Stops the workload and checks its history.
    ///
    /// # Panics
    /// If an acknowledged write is lost or the history is not linearizable.
    #[track_caller]
    pub fn end(self) -> LoadSummary {
        let checker = std::env::var_os("PLIANT_CHAOS_CHECKER").map(PathBuf::from);
        let checker =
            checker.expect("PLIANT_CHAOS_CHECKER is not set: run these tests with e2e/test cluster");
        let (summary, failures) = self.load.end(&checker).expect("a history");
        if !failures.is_empty() {
            let folder = self.folder.keep();
            panic!(
                "the history check failed (kept in {}): {failures:#?}",
                folder.display()
            );
        }
        LoadSummary {
            operations: summary.operations,
            longest_stall_ms: summary.longest_unavailable_ms,
        }
    }
}
