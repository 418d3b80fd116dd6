//! `storage.maxSize` and `spec.autoscaling`. Pure, except for `effects`.
//!
//! `pliant_sizing` decides what the size should be. This module decides when that happens, and carries it out by changing
//! the desired size of the observed StatefulSets. The rest of the reconciliation treats that like a change of the spec.
//!
//! - `record`: the size that a StatefulSet has been given
//! - `size`: the records of all groups
//! - `expansion`: whether a group's volumes can grow
//! - `outlook`: the decision of `pliant_sizing`
//! - `steps`: finishing or abandoning an addition or a removal
//! - `start`: when an operation may start
//! - `operations`: announcing and starting the decided changes
//! - `summary`: `status.capacity`
//! - `effects`: the request to the nodes, events, and deleting unused PVCs

mod effects;
mod expansion;
mod operations;
mod outlook;
mod record;
mod size;
mod start;
mod steps;
mod summary;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use pliant_crds::{CapacitySummary, PendingOperation, PliantCluster};
use pliantdb_core::DatabaseName;
use pliantdb_core::admin::capacity::CapacityStatus;

use super::observe::fetch::Observed;
pub use effects::{finish, observe};
pub use record::{SIZE_ANNOTATION, SizeRecord};
use size::Size;
pub use size::apply_to;

/// The outcome of one reconciliation's sizing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sizing {
    /// `None` if the nodes have not reported their capacity.
    pub summary: Option<CapacitySummary>,
    pub pending: Vec<PendingOperation>,
    /// The names of the operations that start now.
    pub started: Vec<String>,
    /// The reasons and notes of events, which are published once the StatefulSets are written.
    events: Vec<(&'static str, String)>,
    /// The PVCs of abandoned nodes, by name and UID.
    unused_pvcs: Vec<(String, Option<String>)>,
    pub filling: Option<Filling>,
    /// A node whose disk cannot wait for a window. Set only with `spec.autoscaling`.
    pub urgent_node: Option<String>,
    /// The databases whose splits cannot wait for a window. Set only with `spec.autoscaling`.
    pub urgent_splits: BTreeSet<DatabaseName>,
    pub requeue: Option<Duration>,
}

/// The first disk that fills unless data moves, or a held operation starts.
#[derive(Clone, Debug, PartialEq)]
pub struct Filling {
    pub node: String,
    pub full_at: Timestamp,
    /// The operation that would help, but waits for a person, an exclusion or a window.
    pub held: Option<PendingOperation>,
    /// Whether the operator will act in time without a window.
    pub is_handled: bool,
    /// Whether the spec has limits, and they allow no change that helps.
    pub is_at_limit: bool,
}

/// Decides the size, and sets it in `observed`.
pub fn reconcile(
    cluster: &PliantCluster,
    observed: &mut Observed,
    status: Option<&CapacityStatus>,
    now: Timestamp,
) -> Sizing {
    let (mut size, mut sizing) = (Size::read(cluster, observed), Sizing::default());
    let may_act = !cluster.spec.paused && !cluster.spec.hibernated;
    if may_act {
        for group in &mut size.groups {
            group.track_expansion(observed, now);
        }
        steps::advance(cluster, observed, status, &mut size, &mut sizing, now);
    }
    if let Some(status) = status {
        let outlook = size.decide(cluster, observed, status, now);
        if may_act {
            operations::start_or_announce(cluster, observed, &outlook, &mut size, &mut sizing, now);
        }
        summary::describe(cluster, &outlook, &size, &mut sizing, now);
    } else {
        sizing.summary = summary::of_older_nodes(cluster, observed, &size);
    }
    steps::announce(cluster, observed, &size, &mut sizing, now);
    summary::add_next(&mut sizing);
    size.set_desired(cluster, observed, &mut sizing, now);
    sizing
}
