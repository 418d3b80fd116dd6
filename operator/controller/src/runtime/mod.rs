//! Code that the controllers share.
//!
//! - `context`, `error`: the state and errors of all reconciliations
//! - `resource_loop`, `resources`, `ownership`, `tenants`: reconciling the resources that refer to a cluster
//! - `connection`, `credentials`: connecting to a cluster's nodes
//! - `apply`, `apply_cache`, `fingerprint`, `inheritance`, `names`: writing and naming objects
//! - `backoff`, `tolerant_watch`, `watch_backoff`, `intervals`: watches, retries and polling
//! - `events`, `resource_events`, `event_recorder`: Kubernetes Events

pub mod apply;
pub mod apply_cache;
pub mod backoff;
pub mod connection;
pub mod context;
pub mod credentials;
pub mod error;
pub mod event_recorder;
pub mod events;
pub mod fingerprint;
pub mod inheritance;
pub mod intervals;
pub mod names;
pub mod ownership;
pub mod resource_events;
pub mod resource_loop;
pub mod resources;
pub mod tenants;
pub mod tolerant_watch;
pub mod watch_backoff;
