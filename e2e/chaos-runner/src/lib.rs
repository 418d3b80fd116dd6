//! Chaos tests. Real nodes run in separate network namespaces while clients use every protocol and a nemesis injects
//! faults. The recorded history is checked afterwards.
//!
//! - [`plan`]: the fault schedule, generated up front from a seed
//! - [`testbed`]: hosts, network, disks, clocks and node processes
//! - [`cluster`]: the set of nodes; [`builds`]: the binary each node runs; [`nemesis`]: executes the plan
//! - [`resharding`]: requests splits and merges
//! - [`clients`]: the workload; [`external`]: the same workload against an externally managed cluster
//! - [`shop`]: runs the testkit's shop, which has its own history and checks
//! - [`history`]: the recorded data; [`verify`]: the checks on it; [`report`]: the summary
//!
//! `go/` holds two programs: `network`, the network emulator, and `checker`, a linearizability checker built on
//! Porcupine. `clock/` is the preload library that skews wall clocks.

pub mod builds;
pub mod clients;
pub mod cluster;
pub mod external;
pub mod history;
pub mod nemesis;
pub mod plan;
pub mod report;
pub mod resharding;
pub mod shop;
pub mod testbed;
pub mod verify;
