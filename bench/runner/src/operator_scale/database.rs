//! A fake database cluster with only the state that the operator observes: members and leader. Every request takes
//! effect immediately.

use pliantdb_core::admin::{ClusterStatus, Failover, FailoverPolicy, Mode, NodeState, NodeStatus, Role};
use pliantdb_core::sync::Mutex;

/// A cluster in one-leader mode.
pub struct Database {
    number: usize,
    members: Mutex<Members>,
}

#[derive(Default)]
struct Members {
    names: Vec<String>,
    leader: Option<String>,
}

impl Database {
    pub fn new(number: usize) -> Self {
        let members = Mutex::default();
        Self { number, members }
    }

    /// Adds a node. The first becomes the leader.
    pub fn admit(&self, node: &str) {
        let mut members = self.members.lock();
        members.leader.get_or_insert_with(|| node.to_owned());
        members.names.push(node.to_owned());
    }

    pub fn promote(&self, node: Option<String>) {
        self.members.lock().leader = node;
    }

    /// The status that `node` reports, or `None` if it is not a member yet.
    pub fn status(&self, node: &str) -> Option<ClusterStatus> {
        let members = self.members.lock();
        members
            .names
            .iter()
            .any(|name| name == node)
            .then(|| ClusterStatus {
                cluster: format!("{:032x}", self.number),
                node: Some(node.to_owned()),
                mode: Mode::OneLeader,
                leader: members.leader.clone(),
                survives_minorities: false,
                supervised: true,
                switch: None,
                groups: 2,
                settled: 2,
                failover: Failover {
                    policy: FailoverPolicy::Manual,
                    delay: None,
                },
                replication_factor: 3,
                apply_version: pliantdb_core::APPLY_VERSION,
                disk_full: false,
                nodes: members.names.iter().map(|name| members.node(name)).collect(),
                databases: Vec::new(),
                health: None,
                restoring: Vec::new(),
                upgrade_pending: None,
                integrity: Default::default(),
            })
    }
}

impl Members {
    fn node(&self, name: &str) -> NodeStatus {
        let leads = self.leader.as_deref() == Some(name);
        NodeStatus {
            id: format!("node-{name}"),
            name: name.to_owned(),
            role: if leads { Role::Leader } else { Role::Replica },
            state: NodeState::Active,
            address: Some(format!("{name}:6482")),
            http: None,
            quic: None,
            fingerprint: None,
            version: Some(env!("CARGO_PKG_VERSION").to_owned()),
            attributes: [("zone".to_owned(), "z1".to_owned())].into(),
            silent_seconds: Some(0.0),
            leads: if leads { 2 } else { 0 },
            holds: 1,
            lag: Some(0),
            halted: Vec::new(),
            damage: None,
        }
    }
}
