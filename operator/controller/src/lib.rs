//! The PliantDB Kubernetes operator. It turns `PliantCluster` resources into running databases.
//!
//! - [`settings`]: flags and environment variables
//! - [`run`]: startup and graceful shutdown
//! - [`leadership`]: leader election among the operator's replicas
//! - [`cluster`]: the controllers of `PliantCluster` and `PliantDatabase`
//! - [`nodes`]: the client of the database nodes' admin API
//! - [`http`]: health, readiness and metrics endpoints
//! - [`metrics`]: Prometheus metrics
//! - [`logging`]: text or JSON logs

pub mod cluster;
pub mod http;
pub mod leadership;
pub mod logging;
pub mod metrics;
pub mod nodes;
pub mod run;
pub mod settings;
