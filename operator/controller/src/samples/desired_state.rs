//! Random desired states for property tests.

use pliant_crds::{FailoverPolicy, Maintenance, Mode, PliantCluster, Promotion};
use proptest::prelude::*;
use serde_json::json;

use super::model::BROKEN;
use crate::runtime::names;

#[derive(Debug, Clone)]
pub struct DesiredState {
    pub nodes: i32,
    pub has_groups: bool,
    pub quorum: bool,
    pub replicas: u8,
    pub automatic: bool,
    pub image: &'static str,
    pub windows: Windows,
    /// The ordinal of the node to promote.
    pub leader: Option<i32>,
}

/// When mode switches and upgrades may run.
#[derive(Debug, Clone, Copy)]
pub enum Windows {
    /// At any time.
    None,
    /// In a maintenance window that is always open.
    Open,
    /// In a maintenance window that never opens.
    Closed,
}

impl Windows {
    fn to_spec(self) -> Option<Maintenance> {
        let exclusions = match self {
            Self::None => return None,
            Self::Open => json!([]),
            Self::Closed => json!([{"from": "1970-01-01T00:00:00Z", "to": "9999-01-01T00:00:00Z"}]),
        };
        let maintenance = json!({
            "windows": [{"name": "days", "start": "0 0 * * *", "duration": "24h"}],
            "exclusions": exclusions,
            "apply": {"modeSwitch": "InWindow", "upgrade": "InWindow"}
        });
        Some(serde_json::from_value(maintenance).expect("maintenance"))
    }
}

impl DesiredState {
    /// Writes this state into the spec.
    pub fn apply_to(&self, cluster: &mut PliantCluster) {
        let spec = &mut cluster.spec;
        let set = if self.has_groups {
            // The second group's name makes its objects share the prefix of the configuration ConfigMaps.
            let groups = json!([{"name": "east", "nodes": self.nodes}, {"name": "config", "nodes": 1}]);
            spec.node_groups = serde_json::from_value(groups).expect("groups");
            "shop-east"
        } else {
            spec.nodes = Some(self.nodes);
            "shop"
        };
        let nodes = spec.total_nodes();
        spec.mode = Some(if self.quorum && nodes >= 3 {
            Mode::Quorum
        } else {
            Mode::OneLeader
        });
        if nodes >= i32::from(self.replicas) {
            spec.replication_factor = self.replicas.into();
        }
        if self.automatic && nodes >= 3 {
            spec.failover.policy = FailoverPolicy::Automatic;
        }
        spec.image = Some(self.image.into());
        spec.maintenance = self.windows.to_spec();
        spec.promotion = self.leader.map(|number| Promotion {
            request: format!("{set}-{number}"),
            node: Some(names::pod(set, number)),
            force: None,
        });
    }
}

pub fn desired_state() -> impl Strategy<Value = DesiredState> {
    let replicas = prop_oneof![Just(3_u8), Just(5)];
    let image = prop_oneof![4 => Just("node:1"), 4 => Just("node:2"), 1 => Just(BROKEN)];
    let windows = prop_oneof![2 => Just(Windows::None), 1 => Just(Windows::Open), 1 => Just(Windows::Closed)];
    let leader = prop_oneof![2 => Just(None), 1 => (0..4_i32).prop_map(Some)];
    let shape = (
        1..=6_i32,
        any::<bool>(),
        any::<bool>(),
        replicas,
        any::<bool>(),
        image,
        windows,
        leader,
    );
    shape.prop_map(
        |(nodes, has_groups, quorum, replicas, automatic, image, windows, leader)| DesiredState {
            nodes,
            has_groups,
            quorum,
            replicas,
            automatic,
            image,
            windows,
            leader,
        },
    )
}
