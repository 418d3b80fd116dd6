//! Deterministic simulation of a PliantDB cluster. The real cluster core runs on a simulated network, disks and clocks.
//! All randomness comes from one seed, so every failure can be replayed.
//!
//! - module [`scenario`]: the parameters derived from a seed
//! - module [`world`]: hosts with their disks and clocks, the network, and virtual time
//! - module [`clients`]: the read and write workload, and the routers that it passes through
//! - module [`bank`]: the workload of the sharding scenario
//! - module [`faults`]: fault injection and concurrent admin operations
//! - module [`probes`]: clients pinned to one host during a fault
//! - module [`steps`]: protocol steps after which a fault can be injected
//! - module [`forced_failover`]: forced failover requests and decisions
//! - module [`history`]: client operations and their results
//! - module [`invariants`]: the checked properties, one per file
//! - module [`run`]: runs one seed and reports the result
//! - module [`scale`]: counts the costs of a large cluster

pub mod bank;
pub mod clients;
pub mod faults;
pub mod forced_failover;
pub mod history;
pub mod invariants;
pub mod probes;
pub mod run;
pub mod scale;
pub mod scenario;
mod states;
pub mod steps;
pub mod world;

pub use run::{Detection, RunReport, detect_bug, run};
pub use scenario::Scenario;
