//! Invariants, and reachability properties that show the invariants are not vacuous.

use stateright::Property;

use crate::Cluster;
use crate::bound::{Bound, Mode};
use crate::liveness::terminates;
use crate::state::{ForcedFailover, NODES, Phase, State, Target, only};

/// All properties, in the order in which they are reported.
pub fn all() -> Vec<Property<Cluster>> {
    vec![
        Property::always(
            "no acknowledged write is lost without being declared lost",
            |model: &Cluster, state: &State| all_shards(model, |shard| has_acknowledged_writes(state, shard)),
        ),
        Property::always(
            "each incarnation commits a single history",
            |model: &Cluster, state: &State| all_shards(model, |shard| is_one_history(state, shard)),
        ),
        Property::always(
            "at most one leader per shard serves reads",
            |model: &Cluster, state: &State| {
                all_shards(model, |shard| has_one_serving_leader(&model.bound, state, shard))
            },
        ),
        Property::always(
            "a serving leader has every acknowledged write",
            |model: &Cluster, state: &State| all_shards(model, |shard| is_fresh(&model.bound, state, shard)),
        ),
        Property::always(
            "an ended incarnation acknowledges no writes",
            |_: &Cluster, state: &State| !state.violations.superseded,
        ),
        Property::always(
            "losses are declared only in one-leader mode",
            |_: &Cluster, state: &State| !state.violations.lost_in_quorum,
        ),
        Property::always(
            "a promotion loses nothing that an election would keep",
            |_: &Cluster, state: &State| !state.violations.lost_needlessly,
        ),
        Property::always(
            "no replica truncates committed entries",
            |_: &Cluster, state: &State| !state.violations.conflict,
        ),
        Property::always(
            "a forced failover loses no write that an available replica has",
            |_: &Cluster, state: &State| !state.violations.lost_from_present,
        ),
        Property::always(
            "wiping a replica loses no undeclared write",
            |_: &Cluster, state: &State| !state.violations.wiped,
        ),
        Property::always(
            "an incarnation has at most one confirmed successor",
            |model: &Cluster, state: &State| all_shards(model, |shard| has_one_successor(state, shard)),
        ),
        Property::always(
            "an abandoned incarnation never serves requests",
            |model: &Cluster, state: &State| {
                all_shards(model, |shard| abandoned_never_served(&model.bound, state, shard))
            },
        ),
        Property::always(
            "published Quorum survives the loss of any one node",
            |model: &Cluster, state: &State| {
                state.meta.published == Mode::OneLeader
                    || all_shards(model, |shard| survives_node_loss(&model.bound, state, shard))
            },
        ),
        Property::always(
            "when stable, every shard has the voters of the mode",
            |model: &Cluster, state: &State| {
                state.meta.phase != Phase::Stable
                    || all_shards(model, |shard| is_settled(&model.bound, state, shard))
            },
        ),
        Property::always("every switch terminates", |model: &Cluster, state: &State| {
            !model.bound.liveness || terminates(&model.bound, state)
        }),
        Property::sometimes(
            "a switch to Quorum is published",
            |model: &Cluster, state: &State| {
                is_switched(&model.bound, state) && state.target() == Target::Quorum
            },
        ),
        Property::sometimes(
            "a switch to OneLeader is published",
            |model: &Cluster, state: &State| {
                is_switched(&model.bound, state) && state.target() != Target::Quorum
            },
        ),
        Property::sometimes(
            "an abort restores the original mode",
            |model: &Cluster, state: &State| {
                state.meta.phase == Phase::Stable
                    && state.meta.epoch > 0
                    && state.budget.aborts < model.bound.aborts
            },
        ),
        Property::sometimes(
            "a promotion interrupts a switch to Quorum",
            |model: &Cluster, state: &State| {
                // The promotion directly follows the switch to Quorum, before Quorum was published.
                let epoch = usize::from(state.meta.epoch);
                state.meta.phase == Phase::Stable
                    && state.budget.promotions < model.bound.promotions
                    && state.budget.aborts == model.bound.aborts
                    && epoch > 0
                    && state.target() != Target::Quorum
                    && state.meta.targets[epoch - 1] == Target::Quorum
                    && model.bound.start == Mode::OneLeader
                    && model.bound.switches == 1
            },
        ),
        Property::sometimes(
            "a promotion forces one shard and elects in the other",
            |model: &Cluster, state: &State| {
                let forced = |shard: usize| state.confirmed_incarnation(shard) > 0;
                model.bound.shards == 2 && state.meta.phase == Phase::Stable && forced(0) != forced(1)
            },
        ),
        Property::sometimes("a promotion declares a loss", |_: &Cluster, state: &State| {
            state.shards.iter().any(|shard| shard.lost != 0)
        }),
        Property::sometimes(
            "a replacement for the forced replica is confirmed",
            |model: &Cluster, state: &State| {
                (0..model.bound.shards).any(|shard| is_replacement(state, shard))
            },
        ),
        Property::sometimes(
            "the first forced replica is chosen again",
            |model: &Cluster, state: &State| {
                let incarnations = |shard: usize| {
                    &state.meta.failovers[shard][..=usize::from(state.confirmed_incarnation(shard))]
                };
                (0..model.bound.shards).any(|shard| {
                    let (incarnation, last) = (
                        usize::from(state.confirmed_incarnation(shard)),
                        incarnations(shard),
                    );
                    (1..incarnation).any(|tried| {
                        last[tried]
                            == ForcedFailover {
                                epoch: last[tried].epoch,
                                ..last[incarnation]
                            }
                    })
                })
            },
        ),
        Property::sometimes(
            "an abandoned replica rejoins the confirmed incarnation",
            |model: &Cluster, state: &State| {
                (0..model.bound.shards).any(|shard| {
                    let (incarnation, incarnations) =
                        (state.confirmed_incarnation(shard), &state.meta.failovers[shard]);
                    let replicas = &state.shards[shard].replicas;
                    let tried = &incarnations[usize::from(incarnations[usize::from(incarnation)].from) + 1
                        ..=usize::from(incarnation)];
                    let is_back = |tried: &ForcedFailover| {
                        tried.holder != incarnations[usize::from(incarnation)].holder
                            && replicas[usize::from(tried.holder)].incarnation == incarnation
                    };
                    tried.iter().any(is_back)
                })
            },
        ),
        Property::sometimes(
            "a lease expires and another node is promoted",
            |model: &Cluster, state: &State| {
                model.bound.policy == crate::bound::Policy::Automatic
                    && state.budget.promotions < model.bound.promotions
                    && state.meta.phase == Phase::Stable
                    && state.lease_holders & only(usize::from(state.meta.home)) != 0
            },
        ),
        Property::sometimes(
            "a restarted node leads again",
            |model: &Cluster, state: &State| {
                state.budget.crashes < model.bound.crashes
                    && state.up & state.joined == 7
                    && state.shards[0]
                        .replicas
                        .iter()
                        .any(|replica| replica.leads && replica.term > 1)
            },
        ),
        Property::sometimes(
            "a leader with several voters serves a lease read",
            |model: &Cluster, state: &State| {
                (0..NODES).any(|node| {
                    let group = &state.shards[0];
                    state.serves_reads(&model.bound, 0, node)
                        && !group.applied(node, &model.bound).is_quorum(group.id(node))
                })
            },
        ),
    ]
}

/// Whether a switch has finished with no abort or promotion.
fn is_switched(bound: &Bound, state: &State) -> bool {
    state.meta.phase == Phase::Stable
        && state.meta.epoch > 0
        && state.budget.aborts == bound.aborts
        && state.budget.promotions == bound.promotions
}

fn all_shards(model: &Cluster, holds: impl Fn(usize) -> bool) -> bool {
    (0..model.bound.shards).all(holds)
}

/// The newest leader of the last confirmed incarnation has every acknowledged write that was not declared lost. Not
/// checked once a replica has moved to an unconfirmed incarnation, since the newest leader is then unknown.
fn has_acknowledged_writes(state: &State, shard: usize) -> bool {
    let group = &state.shards[shard];
    let incarnation = state.confirmed_incarnation(shard);
    let has_moved_on = group
        .replicas
        .iter()
        .any(|replica| replica.incarnation > incarnation);
    has_moved_on
        || group.newest_leader(incarnation).is_none_or(|leader| {
            let log = &group.replicas[leader].log;
            group.acknowledged & !group.lost & !log.writes(log.len() as u8) == 0
        })
}

/// Any two replicas of an incarnation agree on the entries that both consider committed.
fn is_one_history(state: &State, shard: usize) -> bool {
    let replicas = &state.shards[shard].replicas;
    (0..NODES).all(|node| {
        (0..node).all(|another| {
            let (one, other) = (&replicas[node], &replicas[another]);
            let (first, second) = (state.progress(shard, node), state.progress(shard, another));
            let common = one.log.common_prefix(&other.log);
            (one.incarnation != other.incarnation || common >= usize::from(one.commit.min(other.commit)))
                && (first.incarnation != second.incarnation
                    || common >= usize::from(first.commit.min(second.commit)))
        })
    })
}

/// At most one leader serves reads at a time, unless a promotion accepted a split brain.
fn has_one_serving_leader(bound: &Bound, state: &State, shard: usize) -> bool {
    let serves = |node: &usize| state.serves_reads(bound, shard, *node);
    state.meta.split_brain || (0..NODES).filter(serves).count() <= 1
}

/// A leader that serves reads has applied every acknowledged write.
fn is_fresh(bound: &Bound, state: &State, shard: usize) -> bool {
    let group = &state.shards[shard];
    (0..NODES).all(|node| {
        let replica = &group.replicas[node];
        let known = replica.log.writes(replica.commit);
        let excused = state.meta.split_brain && replica.incarnation < state.confirmed_incarnation(shard);
        group.acknowledged & !group.lost & !known == 0 || excused || !state.serves_reads(bound, shard, node)
    })
}

/// No two confirmed incarnations have the same predecessor.
fn has_one_successor(state: &State, shard: usize) -> bool {
    let is_confirmed = |incarnation: &usize| state.meta.confirmed[shard] & 1 << incarnation != 0;
    let from = |incarnation: usize| state.meta.failovers[shard][incarnation].from;
    let newest = usize::from(state.meta.incarnations[shard]);
    let confirmed = || (1..=newest).filter(is_confirmed);
    confirmed().all(|one| confirmed().all(|other| one == other || from(one) != from(other)))
}

/// Whether the last confirmed incarnation replaced an unconfirmed one.
fn is_replacement(state: &State, shard: usize) -> bool {
    let incarnation = state.confirmed_incarnation(shard);
    incarnation > state.meta.failovers[shard][usize::from(incarnation)].from + 1
}

/// An incarnation that was abandoned before confirmation never serves a request.
fn abandoned_never_served(bound: &Bound, state: &State, shard: usize) -> bool {
    let newest = state.meta.incarnations[shard];
    let abandoned = ((1 << newest) - 1) & !state.meta.confirmed[shard];
    let group = &state.shards[shard];
    group.served_unconfirmed & abandoned == 0
        && (0..NODES).all(|node| {
            abandoned & 1 << group.replicas[node].incarnation == 0 || !state.serves_reads(bound, shard, node)
        })
}

/// After losing any one node and restarting the others, the shard can elect a leader. A lost disk counts as the lost
/// node.
fn survives_node_loss(bound: &Bound, state: &State, shard: usize) -> bool {
    let group = &state.shards[shard];
    let wiped = (0..NODES).find(|node| group.replicas[*node].generation > 0);
    (0..NODES)
        .filter(|down| wiped.is_none_or(|wiped| wiped == *down))
        .all(|down| {
            (0..NODES).filter(|node| *node != down).any(|node| {
                let candidate = &group.replicas[node];
                let votes = |voter: &usize| {
                    let replica = &group.replicas[*voter];
                    *voter != down
                        && replica.incarnation == candidate.incarnation
                        && replica.log.position() <= candidate.log.position()
                };
                let configuration = group.configuration(node, candidate.durable_commit, bound);
                let voters = (0..NODES).filter(votes).map(|voter| group.id(voter)).sum();
                configuration.voters & group.id(node) != 0 && configuration.is_quorum(voters)
            })
        })
}

/// The newest leader has the mode's voters and no pending configuration change.
fn is_settled(bound: &Bound, state: &State, shard: usize) -> bool {
    let group = &state.shards[shard];
    !state.is_unconfirmed(shard)
        && group
            .newest_leader(state.confirmed_incarnation(shard))
            .is_none_or(|leader| {
                let replica = &group.replicas[leader];
                let applied = group.applied(leader, bound);
                let nodes = |replicas: u8| (replicas | replicas >> NODES) & 7;
                let repairs = group.replicas.iter().any(|replica| replica.generation > 0);
                let at_rest = !applied.is_joint() && !replica.log.has_change_after(replica.commit);
                !state.is_settled(shard, leader)
                    || (nodes(applied.voters) == nodes(group.voters(state.target())) && (at_rest || repairs))
            })
}
