//! Elections after a leader's failure.

use super::*;

/// Ticks the followers of the failed leader 1 together, and returns the tick on which each first left the follower role.
fn tick_followers(net: &mut Net, ticks: u32, arrives: impl Fn(&RaftMessage) -> bool) -> BTreeMap<u32, u32> {
    let followers: Vec<u32> = net.hosts.keys().copied().filter(|node| *node != 1).collect();
    let mut campaigns = BTreeMap::new();
    for tick in 1..=ticks {
        net.advance(net.timing.tick);
        for node in &followers {
            net.tick(*node, 1);
            if net.group(*node).raft.raft.state != StateRole::Follower {
                campaigns.entry(*node).or_insert(tick);
            }
        }
        net.settle_where(&arrives);
    }
    campaigns
}

#[test]
fn followers_campaign_one_tick_apart() {
    let mut net = Net::led_by(1, &[1, 2, 3, 4, 5]);
    let mut ticks: Vec<u32> = tick_followers(&mut net, 15, |_| false).into_values().collect();
    ticks.sort_unstable();
    assert_eq!(ticks, [12, 13, 14, 15]);
}

#[test]
fn follower_leads_within_14_ticks_of_a_leader_failure() {
    for nodes in [&[1, 2, 3][..], &[1, 2, 3, 4, 5]] {
        let mut net = Net::led_by(1, nodes);
        let term = net.group(1).term();
        let campaigns = tick_followers(&mut net, 14, |message| message.to != replica(1));
        let candidates: Vec<u32> = campaigns.into_keys().collect();
        assert_eq!(
            candidates.len(),
            1,
            "only the first in turn campaigns: {candidates:?}"
        );
        let winner = net.group(candidates[0]);
        assert_eq!((winner.role(), winner.term()), (Role::Leader, term + 1));
    }
}
