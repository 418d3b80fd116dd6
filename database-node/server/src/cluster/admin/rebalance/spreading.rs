//! Warns when failure domains of unequal size leave nodes with far more than their share of the data. Pure.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_cluster::Meta;
use pliantdb_core::Subslot;
use pliantdb_core::admin::rebalance::{PlannerState, RebalanceStatus};

/// The multiple of an even share that causes a warning. The planner itself tolerates 1.2.
const MAX_SHARE: f64 = 1.3;
/// A node with less data causes no warning.
const MIN_BYTES: u64 = 1 << 20;

/// The nodes over which a placement rule spreads replicas.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Spread<'a> {
    attribute: &'a str,
    replicas: usize,
    /// The names and bytes of the eligible nodes, by their value of the attribute.
    domains: BTreeMap<&'a str, Vec<(&'a str, u64)>>,
}

/// Judges the result of the current plan, or else the settled cluster.
pub(super) fn warnings(meta: &Meta, status: &RebalanceStatus) -> Vec<String> {
    let bytes: BTreeMap<_, _> = match (&status.plan, status.state) {
        (Some(plan), _) => plan
            .nodes
            .iter()
            .map(|node| (&node.name, node.bytes_after))
            .collect(),
        (None, PlannerState::Balanced | PlannerState::Blocked) => {
            status.nodes.iter().map(|node| (&node.name, node.bytes)).collect()
        }
        (None, _) => return Vec::new(),
    };
    let first_shards = meta
        .shards()
        .filter(|(_, _, shard)| shard.range().start == Subslot::ZERO);
    let spreads = first_shards.filter_map(|(_, _, shard)| {
        let policy = meta.policy(&shard.database);
        let mut spread = Spread {
            attribute: policy.spread_by(),
            replicas: meta.replicas_under(policy).into(),
            domains: BTreeMap::new(),
        };
        for node in meta.candidates(policy) {
            let name = &meta.nodes().get(&node)?.name;
            let domain = meta.attribute(node, spread.attribute).unwrap_or("(unset)");
            spread
                .domains
                .entry(domain)
                .or_default()
                .push((name, *bytes.get(name)?));
        }
        Some(spread)
    });
    BTreeSet::from_iter(spreads)
        .iter()
        .filter_map(Spread::warning)
        .collect()
}

impl Spread<'_> {
    fn warning(&self) -> Option<String> {
        let Self {
            attribute,
            replicas,
            domains,
        } = self;
        let sizes = || domains.values().map(Vec::len);
        let (smallest, largest, nodes) = (sizes().min()?, sizes().max()?, sizes().sum::<usize>());
        if smallest == largest {
            return None;
        }
        // The replicas of a shard per node: the smallest domain must take its part, and the largest cannot exceed its own.
        let in_smallest = (replicas / domains.len()) as f64 / smallest as f64;
        let outside_largest = (replicas - replicas.div_ceil(domains.len())) as f64 / (nodes - largest) as f64;
        let share = in_smallest.max(outside_largest).min(1.0) * nodes as f64 / *replicas as f64;

        let mean = domains
            .values()
            .flatten()
            .map(|(_, bytes)| *bytes as f64)
            .sum::<f64>()
            / nodes as f64;
        let in_smaller = domains
            .values()
            .filter(|members| members.len() < largest)
            .flatten();
        let full = in_smaller.filter(|(_, bytes)| *bytes >= MIN_BYTES && *bytes as f64 > MAX_SHARE * mean);
        let names = Vec::from_iter(full.map(|(name, _)| *name)).join(", ");
        let counts = domains
            .iter()
            .map(|(domain, members)| format!("{} in {domain}", members.len()));
        (share > MAX_SHARE && !names.is_empty()).then(|| format!(
            "Spreading replicas by {attribute} leaves {names} with about {share:.1} times an even share of the data, because \
             the numbers of nodes differ: {}. Use {} nodes, {largest} per {attribute}",
            Vec::from_iter(counts).join(", "),
            largest * domains.len(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the MiB on each node of each zone.
    fn warning(zones: &[&[u64]]) -> Option<String> {
        let mut names = ["n0", "n1", "n2", "n3", "n4", "n5", "n6"].into_iter();
        let members = zones.iter().map(|zone| {
            zone.iter()
                .map(|size| (names.next().unwrap(), size << 20))
                .collect()
        });
        let domains = ["a", "b", "c", "d"].into_iter().zip(members).collect();
        Spread {
            attribute: "zone",
            replicas: 3,
            domains,
        }
        .warning()
    }

    #[test]
    fn names_the_node_the_cause_and_the_node_count() {
        assert_eq!(
            warning(&[&[5, 5], &[5, 5], &[10]]).unwrap(),
            "Spreading replicas by zone leaves n4 with about 1.7 times an even share of the data, because the numbers of \
             nodes differ: 2 in a, 2 in b, 1 in c. Use 6 nodes, 2 per zone"
        );
        assert!(
            warning(&[&[3; 4], &[8], &[8], &[8]])
                .unwrap()
                .contains("n4, n5, n6")
        );
    }

    #[test]
    fn ignores_empty_nodes_and_imbalance_with_other_causes() {
        assert_eq!(warning(&[&[0, 0], &[0, 0], &[0]]), None);
        assert_eq!(warning(&[&[9, 9, 9, 0, 0]]), None);
        assert_eq!(warning(&[&[9, 0, 0], &[9, 0], &[9, 0]]), None);
        assert_eq!(warning(&[&[9, 9], &[9]]), None);
    }
}
