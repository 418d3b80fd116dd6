//! Placement filters in one-leader mode.

use super::*;
use crate::meta::{Consent, ReshardCommand};

#[test]
fn unsafe_recovery_merges_shards_and_copies_none_to_an_excluded_node() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    cluster.write(cluster.leader(GROUP).unwrap(), GROUP);
    cluster.restrict(GROUP, [0, 1, 2]);
    let database = cluster.database_of(GROUP);
    cluster.change(MetaCommand::Reshard(ReshardCommand::Split {
        database,
        at: 2.into(),
    }));
    cluster.add_nodes(1);
    cluster.advance(100);
    assert_eq!(cluster.meta().shards().count(), 2);

    cluster.stop(1);
    cluster.stop(2);
    cluster.advance(50);
    let consent = Consent::ProcessGone;
    cluster.submit(0, NodeRequest::UnsafeRecover { consent });
    cluster.until(200, |cluster| cluster.meta().mode() != Mode::Quorum);
    for node in [1, 2].map(node) {
        cluster.change(MetaCommand::RemoveNode { node, is_lost: true });
    }
    cluster.until(600, |cluster| {
        assert!(cluster.node(3).groups.keys().all(|group| *group == META));
        cluster.databases() == [GROUP] && cluster.is_in_place()
    });
    assert!(cluster.finds(0, Freshness::Linearizable));
}
