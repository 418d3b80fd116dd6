//! The encoding of meta commands must stay stable: logs store it, and nodes of different releases exchange it.

use expect_test::expect_file;
use pliantdb_fuzzing::lines;

use super::*;

/// One command of each variant, in declaration order.
fn commands() -> Vec<MetaCommand> {
    let attributes = || BTreeMap::from([("zone".to_owned(), "a".to_owned())]);
    let epoch = Epoch::default().next();
    let fork = EntryId { index: 7, term: 2 };
    vec![
        MetaCommand::AddNode {
            name: "node-3".to_owned(),
            token: 1 << 100,
            attributes: attributes(),
            apply_version: 1,
        },
        MetaCommand::SetApplyVersion {
            node: node(2),
            apply_version: 2,
        },
        drain(2, true),
        remove(2, false),
        database("shop"),
        MetaCommand::Switch { to: one_leader(2) },
        MetaCommand::AbortSwitch { switch: epoch },
        MetaCommand::Settled { group: SHARD, epoch },
        MetaCommand::SetFailover(automatic()),
        MetaCommand::SetReplicationFactor(5),
        MetaCommand::ReplaceReplica {
            group: SHARD,
            replica: replica(2, 1),
        },
        MetaCommand::Force(Force {
            as_of: epoch,
            max_seen_epoch: epoch.next(),
            leader: Some(node(2)),
            survivors: BTreeMap::from([(SHARD, (replica(2, 1), fork))]),
            consent: Consent::LeaseExpired,
        }),
        MetaCommand::ForceAnother {
            group: SHARD,
            epoch,
            replica: replica(3, 1),
            fork,
            lost_leader: Some(node(2)),
        },
        MetaCommand::ConfirmForce { group: SHARD, epoch },
        MetaCommand::ArmFailover { as_of: 300 },
        MetaCommand::DeleteDatabase {
            name: "shop".parse().unwrap(),
        },
        MetaCommand::ChangeAccounts(AccountsChange::DeleteRole {
            name: "clerk".parse().unwrap(),
        }),
        MetaCommand::SetAttributes {
            node: node(2),
            attributes: attributes(),
        },
    ]
}

#[test]
fn command_encoding_is_stable() {
    let encoded = commands()
        .iter()
        .map(|command| postcard::to_stdvec(command).unwrap())
        .collect::<Vec<_>>();
    for (kind, bytes) in encoded.iter().enumerate() {
        assert_eq!(
            usize::from(bytes[0]),
            kind,
            "expected one command of each variant, in declaration order"
        );
    }
    expect_file!["recorded.txt"].assert_eq(&lines(encoded));
}
