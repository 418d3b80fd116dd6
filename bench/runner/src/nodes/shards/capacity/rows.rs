//! The workloads and their goals.

use load::Failure;

use super::{Contender, env_list};

const DAY: &str = "day";
const DAY_MIX: &str = "get=70,by_email=10,history=17,buy=2,sign_up=1";

/// Each row's goals for the gain of nine nodes: with one shard per node, and in the planner's layout.
const GOALS: [(&str, Option<f64>, f64); 7] = [
    ("get", Some(1.6), 2.4),
    ("by_email", Some(1.1), 2.4),
    ("history", Some(0.8), 2.4),
    ("put", Some(2.5), 2.5),
    ("sign_up", Some(3.3), 3.3),
    ("buy", Some(1.8), 1.8),
    (DAY, None, 2.0),
];
const DAY_GOAL_ON_SIX_NODES: f64 = 1.6;

pub struct Row {
    pub name: String,
    /// The requests and their weights, as `shop-load` takes them.
    pub mix: String,
}

impl Row {
    pub(super) fn min_gain(&self, nodes: usize, contender: Contender) -> Option<f64> {
        let (_, on_shards, planned) = GOALS.into_iter().find(|(name, ..)| *name == self.name)?;
        match (nodes, contender) {
            (9, Contender::Shards) => on_shards,
            (9, Contender::Planner) => Some(planned),
            (6, Contender::Planner) if self.name == DAY => Some(DAY_GOAL_ON_SIX_NODES),
            _ => None,
        }
    }
}

pub fn selected() -> Result<Vec<Row>, Failure> {
    let names = GOALS.map(|(name, ..)| name);
    env_list("CAPACITY_ROWS", &names.join(" "), |name| {
        let mix = match name {
            DAY => DAY_MIX.to_owned(),
            _ if names.contains(&name) => format!("{name}=1"),
            _ if name.contains('=') => name.to_owned(),
            _ => return None,
        };
        let name = name.to_owned();
        Some(Row { name, mix })
    })
}
