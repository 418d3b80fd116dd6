//! Log replication.

use super::*;

#[test]
fn proposals_of_one_step_are_sent_as_one_append_per_follower() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    for number in 0..5 {
        net.propose(1, number);
    }
    net.collect(1);
    let appends = net.sent.iter().filter_map(|message| match &message.body {
        Body::Append { entries, .. } => Some((message.to, entries.len())),
        _ => None,
    });
    let mut appends: Vec<_> = appends.collect();
    appends.sort_unstable();
    assert_eq!(appends, [(replica(2), 5), (replica(3), 5)]);
    net.settle();
    net.assert_same_logs();
    let leader = net.group(1);
    assert_eq!(leader.committed(), leader.last().index);
}
