//! Tests of the meta state machine: each rule in isolation, and random command sequences.

mod forced_failover;
mod modes;
mod placement;
mod random_commands;
mod recorded;
mod restores;
mod shards;

use pliantdb_core::access::{AccountsChange, UserChange};
use pliantdb_core::{Rejection, RoleName, SlotCount};

use super::*;

const SHARD: GroupId = GroupId::new(1);

fn node(number: u32) -> NodeId {
    NodeId::new(number)
}

fn replica(number: u32, generation: u32) -> ReplicaId {
    ReplicaId::new(node(number), generation)
}

fn nodes(numbers: &[u32]) -> BTreeSet<NodeId> {
    numbers.iter().copied().map(node).collect()
}

fn one_leader(number: u32) -> Mode {
    Mode::OneLeader { leader: node(number) }
}

fn automatic() -> Failover {
    Failover::Automatic {
        delay: Duration::from_secs(30),
    }
}

fn join(number: u32) -> MetaCommand {
    MetaCommand::AddNode {
        name: format!("node-{number}"),
        token: u128::from(number),
        attributes: BTreeMap::new(),
        apply_version: 1,
    }
}

fn database(name: &str) -> MetaCommand {
    MetaCommand::CreateDatabase {
        name: name.parse().unwrap(),
        slots: SlotCount::try_from(4).unwrap(),
    }
}

fn sharded(name: &str, shards: u64) -> MetaCommand {
    MetaCommand::CreateShardedDatabase {
        name: name.parse().unwrap(),
        layout: Layout::new(Some(shards), None).unwrap(),
    }
}

fn drain(number: u32, is_draining: bool) -> MetaCommand {
    MetaCommand::SetDraining {
        node: node(number),
        is_draining,
    }
}

fn remove(number: u32, is_lost: bool) -> MetaCommand {
    MetaCommand::RemoveNode {
        node: node(number),
        is_lost,
    }
}

/// A meta state and its last applied index.
#[derive(Debug, Clone)]
struct Cluster {
    meta: Meta,
    index: u64,
}

impl Cluster {
    /// A single-node cluster.
    fn bootstrap() -> Self {
        let first_node = NodeRecord {
            name: "node-1".to_owned(),
            token: 1,
            attributes: BTreeMap::new(),
            state: NodeState::Active,
            apply_version: 1,
        };
        let meta = Meta::bootstrap(7, first_node);
        Self { meta, index: 1 }
    }

    /// A settled cluster of `count` nodes with one database.
    fn with_nodes(count: u32) -> Self {
        let mut cluster = Self::bootstrap();
        for number in 2..=count {
            cluster.apply(join(number));
        }
        cluster.apply(database("shop"));
        cluster.settle();
        cluster
    }

    fn in_quorum(count: u32) -> Self {
        let mut cluster = Self::with_nodes(count);
        cluster.switch(Mode::Quorum);
        cluster.settle();
        assert_eq!(cluster.meta.mode(), Mode::Quorum);
        cluster
    }

    fn try_apply(&mut self, command: &MetaCommand) -> Result<MetaOutcome, MetaRejection> {
        self.index += 1;
        let before = self.meta.clone();
        let outcome = self.meta.apply(command, self.index);
        if outcome.is_err() {
            assert_eq!(
                self.meta, before,
                "a rejected command must change nothing: {command:?}"
            );
        }
        outcome
    }

    fn apply(&mut self, command: MetaCommand) -> MetaOutcome {
        self.try_apply(&command)
            .unwrap_or_else(|error| panic!("{command:?}: {error}"))
    }

    fn refused(&mut self, command: MetaCommand) -> MetaRejection {
        self.try_apply(&command).expect_err(&format!("{command:?}"))
    }

    fn switch(&mut self, to: Mode) -> Epoch {
        match self.apply(MetaCommand::Switch { to }) {
            MetaOutcome::Switch(id) => id,
            outcome => panic!("{outcome:?}"),
        }
    }

    fn settle_group(&mut self, group: GroupId) {
        let epoch = self.meta.group(group).unwrap().epoch;
        self.apply(MetaCommand::Settled { group, epoch });
    }

    /// Settles all groups until the desired state stops changing.
    fn settle(&mut self) {
        for _ in 0..10 {
            let groups = self
                .meta
                .groups()
                .iter()
                .filter(|(_, record)| !record.is_settled());
            let groups: Vec<GroupId> = groups.map(|(group, _)| *group).collect();
            if groups.is_empty() {
                return;
            }
            for group in groups {
                if !self.meta.group(group).unwrap().is_settled() {
                    self.settle_group(group);
                }
            }
        }
        panic!("the cluster does not settle: {:?}", self.meta);
    }

    fn shard(&self) -> &GroupRecord {
        self.meta.group(SHARD).unwrap()
    }

    fn meta_voters(&self) -> BTreeSet<NodeId> {
        self.meta.group(META).unwrap().voters.clone()
    }

    fn force(&self, leader: Option<u32>, survivors: &[(GroupId, ReplicaId)]) -> Force {
        let survivors = survivors
            .iter()
            .map(|(group, replica)| (*group, (*replica, EntryId { index: 9, term: 2 })));
        Force {
            max_seen_epoch: Epoch::default(),
            as_of: self.meta.epoch(),
            leader: leader.map(node),
            survivors: survivors.collect(),
            consent: Consent::ProcessGone,
        }
    }
}

#[test]
fn bootstrap_node_is_the_leader() {
    let cluster = Cluster::bootstrap();
    let meta = &cluster.meta;
    assert_eq!(
        (meta.mode(), meta.switch(), meta.failover()),
        (one_leader(1), None, Failover::Manual)
    );
    assert_eq!(meta.guarantee(), Guarantee::Leader);
    let group = meta.group(META).unwrap();
    assert_eq!(group.voter_replicas(), BTreeSet::from([replica(1, 1)]));
    assert_eq!(group.initial_members.voters, group.voter_replicas());
    assert!(group.is_satisfied_by(&group.initial_members));
}

#[test]
fn join_is_idempotent_and_names_are_unique() {
    let mut cluster = Cluster::bootstrap();
    assert_eq!(cluster.apply(join(2)), MetaOutcome::Node(node(2)));
    let known = cluster.meta.clone();
    assert_eq!(
        cluster.apply(join(2)),
        MetaOutcome::Node(node(2)),
        "joining is idempotent"
    );
    assert_eq!(cluster.meta, known);
    let mut other = join(3);
    let MetaCommand::AddNode { name, .. } = &mut other else {
        unreachable!()
    };
    *name = "node-2".to_owned();
    assert_eq!(
        cluster.refused(other),
        MetaRejection::NameTaken {
            name: "node-2".to_owned(),
            node: node(2)
        }
    );
    assert_eq!(cluster.apply(join(3)), MetaOutcome::Node(node(3)));
    cluster.settle();
    cluster.apply(remove(3, true));
    assert_eq!(
        cluster.apply(join(3)),
        MetaOutcome::Node(node(4)),
        "node ids are never reused"
    );
}

#[test]
fn apply_version_rises_when_all_nodes_support_it() {
    let mut cluster = Cluster::with_nodes(2);
    let supports = |number, apply_version| MetaCommand::SetApplyVersion {
        node: node(number),
        apply_version,
    };
    cluster.apply(supports(1, 3));
    assert_eq!(cluster.meta.apply_version(), 1);
    cluster.apply(supports(2, 2));
    assert_eq!(cluster.meta.apply_version(), 2);
    cluster.apply(supports(2, 1));
    assert_eq!(cluster.meta.apply_version(), 2, "the apply version never falls");
    assert!(
        matches!(cluster.refused(join(3)), MetaRejection::Invalid(_)),
        "the node's apply version is too old"
    );
    assert_eq!(
        cluster.refused(supports(9, 1)),
        MetaRejection::UnknownNode(node(9))
    );
}

#[test]
fn the_meta_group_has_one_three_or_five_voters() {
    let mut cluster = Cluster::bootstrap();
    let mut counts = vec![cluster.meta_voters().len()];
    for number in 2..=6 {
        cluster.apply(join(number));
        cluster.settle();
        counts.push(cluster.meta_voters().len());
        let group = cluster.meta.group(META).unwrap();
        assert_eq!(group.replicas.len(), number as usize, "every node has a replica");
        assert_eq!(group.leader, node(1), "the leader also leads the meta group");
    }
    assert_eq!(counts, [1, 1, 3, 3, 5, 5]);
}

#[test]
fn one_leader_database_has_one_voter_and_learners_elsewhere() {
    let mut cluster = Cluster::with_nodes(3);
    let shard = cluster.shard();
    assert_eq!((shard.voters.clone(), shard.leader), (nodes(&[1]), node(1)));
    assert_eq!(
        shard.learner_replicas(),
        BTreeSet::from([replica(2, 1), replica(3, 1)])
    );
    assert!(
        shard.is_satisfied_by(&shard.initial_members),
        "all replicas are initial members"
    );
    assert!(matches!(
        cluster.refused(database("shop")),
        MetaRejection::DatabaseExists(_)
    ));
    assert_eq!(
        cluster.apply(database("blog")),
        MetaOutcome::Group(GroupId::new(2))
    );
    cluster.apply(join(4));
    assert!(cluster.shard().replicas.contains_key(&node(4)));
    assert!(!cluster.shard().is_settled(), "the new node has no replica yet");
    assert!(
        !cluster.shard().initial_members.contains(replica(4, 1)),
        "the new replica needs a snapshot"
    );
}

#[test]
fn drained_node_can_be_removed() {
    let mut cluster = Cluster::in_quorum(4);
    let leaving = *cluster.shard().voters.first().unwrap();
    let number = leaving.get();
    assert!(matches!(
        cluster.refused(remove(number, false)),
        MetaRejection::HoldsGroups { .. }
    ));
    cluster.apply(drain(number, true));
    assert!(!cluster.shard().voters.contains(&leaving) && !cluster.shard().replicas.contains_key(&leaving));
    assert_eq!(cluster.shard().voters.len(), 3);
    assert!(
        matches!(
            cluster.refused(remove(number, false)),
            MetaRejection::HoldsGroups { .. }
        ),
        "other replicas may still need its data"
    );
    cluster.settle();
    let follows_meta = |cluster: &Cluster| cluster.meta.group(META).unwrap().replicas.contains_key(&leaving);
    assert!(
        follows_meta(&cluster),
        "a draining node follows the meta group until it is removed"
    );
    assert!(!cluster.meta.group(META).unwrap().voters.contains(&leaving));
    cluster.apply(remove(number, false));
    assert!(!cluster.meta.nodes().contains_key(&leaving) && !follows_meta(&cluster));
}

#[test]
fn undrained_node_reuses_its_retiring_replica() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.apply(drain(3, true));
    assert!(!cluster.shard().replicas.contains_key(&node(3)));
    cluster.apply(drain(3, false));
    assert_eq!(
        cluster.shard().replicas.get(&node(3)),
        Some(&replica(3, 1)),
        "the retiring replica is reused"
    );
    cluster.settle();
    cluster.apply(drain(3, true));
    cluster.settle();
    cluster.apply(drain(3, false));
    assert_eq!(
        cluster.shard().replicas.get(&node(3)),
        Some(&replica(3, 2)),
        "the old replica was already removed"
    );
}

#[test]
fn quorum_and_automatic_failover_require_three_nodes() {
    let mut cluster = Cluster::in_quorum(3);
    assert!(matches!(
        cluster.refused(drain(3, true)),
        MetaRejection::TooFewNodes { .. }
    ));
    let mut cluster = Cluster::with_nodes(2);
    let set = MetaCommand::SetFailover(automatic());
    assert!(matches!(
        cluster.refused(set.clone()),
        MetaRejection::TooFewNodes { .. }
    ));
    let mut cluster = Cluster::with_nodes(3);
    cluster.apply(set);
    assert!(matches!(
        cluster.refused(drain(3, true)),
        MetaRejection::TooFewNodes { .. }
    ));
    for delay in [Duration::from_secs(2), Duration::from_secs(24 * 3600 + 1)] {
        let set = MetaCommand::SetFailover(Failover::Automatic { delay });
        assert!(matches!(cluster.refused(set), MetaRejection::Invalid(_)));
    }
}

#[test]
fn a_lost_node_is_replaced() {
    let mut cluster = Cluster::in_quorum(4);
    let lost = *cluster.shard().voters.last().unwrap();
    cluster.apply(remove(lost.get(), true));
    let shard = cluster.shard();
    assert!(!shard.replicas.contains_key(&lost) && shard.voters.len() == 3);
    assert!(shard.voters.contains(&shard.leader));
    assert_eq!(
        cluster.refused(remove(9, true)),
        MetaRejection::UnknownNode(node(9))
    );
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.refused(remove(1, true)), MetaRejection::IsLeader(node(1)));
}

#[test]
fn replaced_replica_gets_a_new_id() {
    let mut cluster = Cluster::in_quorum(3);
    let replace = |generation| MetaCommand::ReplaceReplica {
        group: SHARD,
        replica: replica(2, generation),
    };
    assert!(matches!(
        cluster.refused(replace(2)),
        MetaRejection::UnknownReplica { .. }
    ));
    let before = cluster.meta.epoch();
    cluster.apply(replace(1));
    assert_eq!(cluster.shard().replicas.get(&node(2)), Some(&replica(2, 2)));
    assert!(cluster.meta.epoch() > before && !cluster.shard().is_settled());
    assert!(
        matches!(cluster.refused(replace(1)), MetaRejection::UnknownReplica { .. }),
        "a replica is replaced only once"
    );
    let unknown = MetaCommand::ReplaceReplica {
        group: GroupId::new(9),
        replica: replica(2, 2),
    };
    assert_eq!(
        cluster.refused(unknown),
        MetaRejection::UnknownGroup(GroupId::new(9))
    );
}

#[test]
fn accounts_are_part_of_the_meta_state() {
    let mut cluster = Cluster::with_nodes(1);
    let role: RoleName = "clerks".parse().unwrap();
    let permissions = vec!["read on collection shop/orders".parse().unwrap()];
    let (name, change) = ("ada".parse().unwrap(), UserChange::default());
    cluster.apply(MetaCommand::ChangeAccounts(AccountsChange::SetRole {
        name: role.clone(),
        permissions,
    }));
    let change = UserChange {
        roles: Some([role.clone()].into()),
        ..change
    };
    cluster.apply(MetaCommand::ChangeAccounts(AccountsChange::SetUser {
        name,
        change,
        must_exist: false,
    }));
    let refused = cluster.refused(MetaCommand::ChangeAccounts(AccountsChange::DeleteRole {
        name: role,
    }));
    assert!(
        matches!(refused, MetaRejection::Accounts(Rejection::RoleInUse { .. })),
        "{refused:?}"
    );
    let bytes = postcard::to_stdvec(&cluster.meta).unwrap();
    let read: Meta = postcard::from_bytes(&bytes).unwrap();
    assert_eq!(read, cluster.meta);
    assert_eq!(read.accounts().users().count(), 1);
}
