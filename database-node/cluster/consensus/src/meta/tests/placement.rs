//! The first voters of a group under apply version 2, and the format of the new state.

use expect_test::expect_file;
use pliantdb_core::admin::rebalance::{Approval, MoveReason};
use pliantdb_fuzzing::lines;

use super::*;

/// A quorum with one node for each letter, which is its zone.
fn in_zones(zones: &str) -> Cluster {
    let mut cluster = Cluster::with_nodes(zones.len() as u32);
    for (number, zone) in (1..).zip(zones.chars()) {
        cluster.apply(MetaCommand::SetApplyVersion {
            node: node(number),
            apply_version: 2,
        });
        let attributes = BTreeMap::from([(ZONE.to_owned(), zone.to_string())]);
        cluster.apply(MetaCommand::SetAttributes {
            node: node(number),
            attributes,
        });
    }
    cluster.switch(Mode::Quorum);
    cluster.settle();
    cluster
}

fn only_on(name: &str, numbers: &[u32]) -> RebalanceCommand {
    RebalanceCommand::SetPolicy {
        database: name.parse().unwrap(),
        policy: Policy {
            rule: Rule {
                replication_factor: Some(3),
                filter: Some("filter".to_owned()),
                prefer: Some("prefer".to_owned()),
                spread_by: Some(ZONE.to_owned()),
            },
            eligible: Some(nodes(numbers)),
            preferred: nodes(&numbers[..1]),
        },
        is_refresh: false,
    }
}

#[test]
fn every_group_keeps_a_majority_when_a_zone_is_lost() {
    let mut cluster = in_zones("aaabbbccc");
    for number in 0..8 {
        cluster.apply(database(&format!("new-{number}")));
    }
    for (group, record) in cluster.meta.groups() {
        for zone in ["a", "b", "c"] {
            let lost = record
                .voters
                .iter()
                .filter(|node| cluster.meta.attribute(**node, ZONE) == Some(zone));
            assert!(
                2 * lost.count() < record.voters.len(),
                "{group}: {:?}",
                record.voters
            );
        }
    }
    let votes = |node| {
        cluster
            .meta
            .groups()
            .values()
            .skip(1)
            .filter(|record| record.voters.contains(&node))
            .count()
    };
    assert_eq!(
        nodes(&[1, 2, 3, 4, 5, 6, 7, 8, 9])
            .into_iter()
            .map(votes)
            .collect::<Vec<_>>(),
        [3; 9]
    );
}

#[test]
fn a_database_starts_on_eligible_nodes_and_its_filter_forbids_one_leader_mode() {
    let mut cluster = in_zones("aaaaa");
    let too_few = cluster.refused(MetaCommand::Rebalance(only_on("eu", &[4, 5])));
    assert!(
        too_few.to_string().contains("only 2 nodes are eligible"),
        "{too_few}"
    );
    cluster.apply(MetaCommand::Rebalance(only_on("eu", &[1, 4, 5])));
    cluster.apply(database("eu"));
    let (_, record) = cluster.meta.database(&"eu".parse().unwrap()).unwrap();
    assert_eq!(
        record.replicas.keys().copied().collect::<BTreeSet<_>>(),
        nodes(&[1, 4, 5])
    );
    let refusal = cluster.refused(MetaCommand::Switch { to: one_leader(1) });
    assert!(refusal.to_string().contains("placement filter: eu"), "{refusal}");
    cluster.apply(MetaCommand::DeleteDatabase {
        name: "eu".parse().unwrap(),
    });
    assert!(cluster.meta.rebalancing().policies.is_empty());
    cluster.switch(one_leader(1));
}

#[test]
fn a_move_is_not_rolled_back_to_a_source_that_has_released_its_replica() {
    let mut cluster = in_zones("aaaa");
    cluster.apply(drain(1, true));
    let (group, id) = (SHARD, cluster.index + 1);
    cluster.apply(MetaCommand::Rebalance(RebalanceCommand::Start {
        change: Move {
            group,
            kind: StepKind::MoveReplica,
            from: Some(node(1)),
            to: Some(node(4)),
            reason: MoveReason::Drain,
            bytes: 300,
        },
        step: None,
        as_of: cluster.shard().epoch,
        now_ms: 0,
    }));
    cluster.apply(MetaCommand::Rebalance(RebalanceCommand::Promote { group, id }));
    cluster.settle();
    let replica = cluster.shard().replicas[&node(2)];
    cluster.apply(MetaCommand::ReplaceReplica { group, replica });
    let end = MoveEnd::Failed;
    cluster.apply(MetaCommand::Rebalance(RebalanceCommand::End { group, id, end }));
    assert_eq!(cluster.shard().voters, nodes(&[2, 3, 4]));
}

/// Logs, checkpoints and snapshots contain these bytes, including the order of the admin API's enums.
#[test]
fn commands_and_state_of_version_2_keep_their_encoding() {
    let mut cluster = in_zones("aaaa");
    let change = Move {
        group: SHARD,
        kind: StepKind::MoveReplica,
        from: Some(node(1)),
        to: Some(node(4)),
        reason: MoveReason::ByteBalance,
        bytes: 300,
    };
    let planned = PlannedNode {
        name: "node-1".to_owned(),
        bytes_before: 300,
        bytes_after: 0,
    };
    let propose = RebalanceCommand::Propose {
        as_of: cluster.meta.epoch(),
        now_ms: 1_000,
        moves: vec![change],
        nodes: BTreeMap::from([(node(1), planned)]),
    };
    let permit = Some(Permit {
        not_before_ms: Some(1),
        start_cutoff_ms: Some(3_000),
        closes_ms: Some(4_000),
    });
    let id = cluster.index + 8;
    let commands = [
        RebalanceCommand::Configure {
            approval: Some(Approval::Manual),
            bandwidth: Some(2_048),
            max_concurrent_moves: Some(3),
            repair_delay_seconds: Some(60),
        },
        only_on("later", &[1, 2, 3]),
        RebalanceCommand::SetTopology {
            node: node(2),
            attributes: BTreeMap::from([("rack".to_owned(), "7".to_owned())]),
        },
        propose.clone(),
        RebalanceCommand::Cancel { plan: 1 },
        propose,
        RebalanceCommand::SetPermit { plan: 2, permit },
        RebalanceCommand::Start {
            change,
            step: Some((2, 0)),
            as_of: cluster.meta.groups()[&SHARD].epoch,
            now_ms: 2_000,
        },
        RebalanceCommand::Promote { group: SHARD, id },
        RebalanceCommand::End {
            group: SHARD,
            id,
            end: MoveEnd::Done,
        },
    ];
    let mut encoded = Vec::new();
    for command in commands.map(MetaCommand::Rebalance) {
        encoded.push(postcard::to_stdvec(&command).unwrap());
        cluster.apply(command);
        encoded.push(postcard::to_stdvec(cluster.meta.rebalancing()).unwrap());
    }
    let kinds = [
        StepKind::MoveReplica,
        StepKind::AddReplica,
        StepKind::RemoveReplica,
        StepKind::TransferLeader,
    ];
    let reasons = {
        use MoveReason::*;
        [
            Repair,
            Drain,
            ReplicationFactor,
            Placement,
            ByteBalance,
            LeaderBalance,
        ]
    };
    let states = {
        use pliantdb_core::admin::rebalance::MoveState::*;
        [Pending, Copying, Finishing, Done, Skipped, Failed]
    };
    encoded.push(postcard::to_stdvec(&(kinds, reasons, states)).unwrap());
    assert_eq!(cluster.meta.groups()[&SHARD].voters, nodes(&[2, 3, 4]));
    expect_file!["recorded_v2.txt"].assert_eq(&lines(encoded));
}

#[test]
fn a_switch_to_quorum_is_refused_while_a_rule_leaves_too_few_nodes() {
    let mut cluster = in_zones("aaaaa");
    cluster.apply(MetaCommand::Rebalance(only_on("shop", &[1, 2, 3])));
    let holder = (replica(1, 1), EntryId { index: 9, term: 1 });
    cluster.apply(MetaCommand::Force(Force {
        as_of: cluster.meta.epoch(),
        max_seen_epoch: Epoch::default(),
        leader: Some(node(1)),
        survivors: BTreeMap::from([(SHARD, holder)]),
        consent: Consent::ProcessGone,
    }));
    cluster.apply(remove(2, true));
    let refusal = cluster.refused(MetaCommand::Switch { to: Mode::Quorum });
    assert!(
        refusal
            .to_string()
            .contains("shop needs 3 eligible nodes, but would have 2"),
        "{refusal}"
    );
}
