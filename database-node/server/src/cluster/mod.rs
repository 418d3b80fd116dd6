//! A node in a cluster.
//!
//! - `admin`: membership and administration; `startup_progress`: what it reports until the node has joined
//! - `router`: finds the replica that can execute a request
//! - `node`: the services around the router

pub(crate) mod admin;
pub(crate) mod node;
pub(crate) mod router;
pub(crate) mod startup_progress;
