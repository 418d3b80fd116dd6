//! Metrics, logs and traces.

pub mod logging;
pub(crate) mod metrics;
pub(crate) mod queue_metrics;
pub(crate) mod traces;
