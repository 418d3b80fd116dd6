//! Writes while the mode changes and nothing fails.

use std::collections::BTreeMap;

use pliantdb_cluster::meta::Failover;
use pliantdb_cluster::node::{NodeRequest, NodeResponse, Refusal};
use pliantdb_cluster::{Mode, NodeId};
use pliantdb_core::{GroupId, KeyAction, Number, Operation, RequestId, WriteAction};
use pliantdb_simulator::Scenario;
use pliantdb_simulator::faults::Faults;
use pliantdb_simulator::world::{Happening, MS, SECOND, Time, World};
use rand::RngExt;

use crate::seeds::number;

/// The first database.
const GROUP: GroupId = GroupId::new(1);
const NAME: &str = "numbers";
/// How long a write may wait: far less than an election timeout.
const BOUND: Time = 250 * MS;

struct Write {
    due: Time,
    operation: Operation,
}

/// Three machines, and somebody who writes at set times, whatever became of the writes before.
struct Load {
    world: World,
    owner: Faults,
    /// The machine that led the database when it was last heard.
    leader: usize,
    /// When the next write is due; the end of time while none is.
    next: Time,
    pause: Time,
    tokens: u64,
    asked: BTreeMap<u64, Write>,
    /// What was refused, by when it is asked again.
    refused: BTreeMap<(Time, u64), Write>,
    /// How long the write waited that waited longest.
    longest: Time,
}

impl Load {
    /// Every other cluster replaces a leader that is gone by itself: whoever leads there has to be vouched for.
    fn new(seed: u64, pause: Time) -> Self {
        let mut load = Self {
            world: World::new(seed, 3, 9_000),
            owner: Faults::new(Scenario::of(seed), None),
            leader: 0,
            next: Time::MAX,
            pause,
            tokens: 1 << 32,
            asked: BTreeMap::new(),
            refused: BTreeMap::new(),
            longest: 0,
        };
        load.world.slow_tasks = 0.0;
        load.world.start(0);
        load.world.found(0);
        load.pass(SECOND);
        for host in 1..3 {
            load.world.start(host);
            load.world.join(host);
        }
        load.until(|load| load.is_settled(1));
        load.owner.create_database(&mut load.world, NAME);
        load.until(|load| load.is_settled(2));
        if seed.is_multiple_of(2) {
            load.owner.set_automatic(&mut load.world);
            load.until(|load| {
                Faults::meta(&load.world).is_some_and(|(_, meta)| {
                    meta.failover() != Failover::Manual && meta.unarmed_since().is_none()
                })
            });
        }
        load
    }

    /// Whether all machines are nodes, and so many groups are as they are to be.
    fn is_settled(&self, groups: usize) -> bool {
        Faults::meta(&self.world).is_some_and(|(_, meta)| {
            let (nodes, records) = (meta.nodes().len(), meta.groups());
            let are_settled = records.values().all(|record| record.is_settled());
            (nodes, records.len()) == (3, groups) && meta.switch().is_none() && are_settled
        })
    }

    fn until(&mut self, is_so: impl Fn(&Self) -> bool) {
        let end = self.world.now() + 60 * SECOND;
        while !is_so(self) {
            assert!(self.world.now() < end, "it does not come about");
            self.pass(50 * MS);
        }
    }

    fn pass(&mut self, duration: Time) {
        let end = self.world.now() + duration;
        while self.world.now() < end {
            let again = self.refused.first_key_value().map_or(end, |((at, _), _)| *at);
            match self.world.next(end.min(again).min(self.next)) {
                Some(Happening::Answered { token, answer, .. }) => self.answered(token, *answer),
                Some(_) => {}
                None => self.write(),
            }
        }
    }

    /// Asks for what is due.
    fn write(&mut self) {
        let now = self.world.now();
        if self.next <= now {
            self.next = now + self.pause;
            let id = RequestId::new(1_800_000_000_000 + now / MS, self.world.random.random());
            let action = WriteAction::ChangeKey {
                namespace: NAME.parse().unwrap(),
                key: "count".parse().unwrap(),
                action: KeyAction::Increment {
                    by: Number::Integer(1),
                },
            };
            let operation = Operation::write(NAME.parse().unwrap(), action, Some(id));
            self.ask(Write { due: now, operation });
        }
        while let Some(write) = self.refused.first_entry().filter(|write| write.key().0 <= now) {
            let write = write.remove();
            self.ask(write);
        }
    }

    fn ask(&mut self, write: Write) {
        self.tokens += 1;
        let (group, operation) = (GROUP, write.operation.clone());
        let ask = NodeRequest::Write { group, operation };
        self.world.ask(self.leader, self.tokens, ask);
        self.asked.insert(self.tokens, write);
    }

    fn answered(&mut self, token: u64, answer: NodeResponse) {
        let Some(write) = self.asked.remove(&token) else {
            return;
        };
        let now = self.world.now();
        match answer {
            NodeResponse::Written { result, .. } => {
                result.unwrap();
                self.longest = self.longest.max(now - write.due);
            }
            NodeResponse::Refused(refusal) => {
                if let Refusal::NotLeader { leader: Some(leader) } = refusal {
                    self.leader = self.world.host_of(leader).unwrap();
                }
                self.refused.insert((now + 2 * MS, token), write);
            }
            answer => panic!("{answer:?}"),
        }
    }

    /// How long a write waits at most while the mode changes.
    fn switch(&mut self, to: Mode) -> Time {
        self.longest = 0;
        self.next = self.world.now();
        self.pass(200 * MS);
        self.owner.switch(&mut self.world, to);
        self.until(|load| Faults::meta(&load.world).is_some_and(|(_, meta)| meta.mode() == to));
        self.pass(200 * MS);
        self.next = Time::MAX;
        self.until(|load| load.asked.is_empty() && load.refused.is_empty());
        self.longest
    }
}

/// To quorum, back, and to another leader. `PLIANT_PAUSE` says how many milliseconds are between two writes.
#[test]
fn no_write_waits_for_an_election_while_the_mode_changes() {
    let (first, count) = (number("PLIANT_SEED", 1), number("PLIANT_SWITCH_SEEDS", 50));
    let pause = number("PLIANT_PAUSE", 5) * MS;
    let [one, other] = [1, 2].map(|node| Mode::OneLeader {
        leader: NodeId::new(node),
    });
    let mut late = Vec::new();
    let mut longest = [0; 3];
    for seed in first..first + count {
        let mut load = Load::new(seed, pause);
        let mut waits = [load.switch(Mode::Quorum), 0, 0];
        // Whatever vouched for the leader of before is over by then.
        load.pass(5 * SECOND);
        waits[1..].copy_from_slice(&[one, other].map(|to| load.switch(to)));
        longest = std::array::from_fn(|place| waits[place].max(longest[place]));
        if waits.iter().any(|wait| *wait > BOUND) {
            late.push((seed, waits.map(|wait| wait / MS)));
        }
    }
    println!(
        "longest waits in {count} seeds: {:?} ms",
        longest.map(|wait| wait / MS)
    );
    assert!(!longest.contains(&0), "no writes mean nothing");
    assert!(late.is_empty(), "seeds, and how many ms a write waited: {late:?}");
}
