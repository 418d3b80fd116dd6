//! Reports the cluster's disk use and load.

use pliantdb_core::admin::capacity::CapacityStatus;

use super::changes::{AdminResult, invalid};
use super::{AdminError, Cluster};

impl Cluster {
    /// `removals` names nodes in the order in which they would leave.
    pub(crate) async fn capacity(&self, removals: Vec<String>) -> AdminResult<CapacityStatus> {
        let meta = self.meta()?;
        if !meta.supports_usage() {
            return Err(AdminError::Refused(
                "some nodes run a version that does not report its disk use; upgrade all nodes".to_owned(),
            ));
        }
        for (position, name) in removals.iter().enumerate() {
            if meta.nodes().values().all(|node| node.name != *name) || removals[..position].contains(name) {
                let shown = pliantdb_core::shorten(name);
                let message = format!("remove has {shown:?}; list members of the cluster, each at most once");
                return Err(invalid("remove", &shown, message));
            }
        }
        let status = self.member.capacity(removals).await;
        status.map_err(|error| AdminError::Unavailable(error.to_string()))
    }
}
