//! The state of the memory budget.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

use crate::limits::memory::MemoryBudget;

pub(super) struct MemoryCollector(pub(super) MemoryBudget);

impl fmt::Debug for MemoryCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MemoryCollector")
    }
}

impl Collector for MemoryCollector {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let stats = self.0.stats();
        for (name, help, unit, value) in [
            (
                "memory_budget",
                "Memory for requests and responses",
                Some(Unit::Bytes),
                stats.capacity,
            ),
            (
                "memory_reserved",
                "The part of the memory budget that is in use",
                Some(Unit::Bytes),
                stats.reserved,
            ),
            (
                "memory_waiting",
                "Requests and responses that wait for memory",
                None,
                stats.waiting,
            ),
        ] {
            let metric = ConstGauge::new(value as f64);
            metric.encode(encoder.encode_descriptor(name, help, unit.as_ref(), metric.metric_type())?)?;
        }
        for (name, help, value) in [
            (
                "memory_refusals",
                "Requests that failed because they or their responses got no memory",
                stats.refusals,
            ),
            (
                "memory_evictions",
                "Slow clients that were disconnected because others needed their memory",
                stats.evictions,
            ),
        ] {
            let metric = ConstCounter::new(value);
            metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)?;
        }
        Ok(())
    }
}
