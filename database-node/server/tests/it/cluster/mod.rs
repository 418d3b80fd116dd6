//! Nodes of clusters, as processes.

mod administration;
mod anywhere;
mod backup;
mod cli;
mod embedded;
mod formation;
mod forwarding;
mod guide;
mod leader_transfer;
mod nodes;
mod readiness;
mod rebalancing;
mod starting;
mod stopping;
