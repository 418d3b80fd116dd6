//! Multi-node cluster tests.

mod abandoned_writes;
mod administration;
mod admission;
mod backup;
mod bootstrap;
mod cli;
mod consistency;
mod constraints;
mod declared;
mod embedded;
mod feed_cursors;
mod forwarding;
mod full_disk;
mod guide;
mod leader_transfer;
pub(crate) mod nodes;
mod queue;
mod readiness;
mod rebalancing;
mod resharding;
mod restored_placement;
mod serializability;
mod shard_admin;
mod shard_clients;
mod shop;
mod shutdown;
mod startup;
