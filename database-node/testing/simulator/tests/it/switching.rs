//! Write latency during mode switches, without faults.

use std::collections::BTreeMap;

use pliantdb_cluster::meta::Failover;
use pliantdb_cluster::node::{NodeRequest, NodeResponse, Refusal};
use pliantdb_cluster::{Mode, NodeId};
use pliantdb_core::{GroupId, KeyAction, Number, Operation, RequestId, WriteAction};
use pliantdb_simulator::Scenario;
use pliantdb_simulator::faults::Faults;
use pliantdb_simulator::world::{MS, SECOND, SimEvent, Time, World};
use rand::RngExt;

use crate::seeds::env_number;

/// The first database.
const GROUP: GroupId = GroupId::new(1);
const NAME: &str = "numbers";
/// The maximum write latency, far below an election timeout.
const MAX_LATENCY: Time = 250 * MS;

struct Write {
    due: Time,
    operation: Operation,
}

/// Three hosts and an open-loop writer, which writes at fixed intervals without waiting for responses.
struct Load {
    world: World,
    admin: Faults,
    /// The host of the database's last known leader.
    leader: usize,
    /// When the next write is due; `Time::MAX` while writing is paused.
    next: Time,
    interval: Time,
    tokens: u64,
    in_flight: BTreeMap<u64, Write>,
    /// Rejected writes, by retry time.
    refused: BTreeMap<(Time, u64), Write>,
    /// The highest write latency so far.
    longest: Time,
}

impl Load {
    /// Even seeds enable automatic failover, under which the leader needs a lease.
    fn new(seed: u64, interval: Time) -> Self {
        let mut load = Self {
            world: World::new(seed, 3, 9_000),
            admin: Faults::new(Scenario::from_seed(seed), None),
            leader: 0,
            next: Time::MAX,
            interval,
            tokens: 1 << 32,
            in_flight: BTreeMap::new(),
            refused: BTreeMap::new(),
            longest: 0,
        };
        load.world.slow_tasks = 0.0;
        load.world.start(0);
        load.world.bootstrap(0);
        load.advance(SECOND);
        for host in 1..3 {
            load.world.start(host);
            load.world.join(host);
        }
        load.until(|load| load.is_settled(1));
        load.admin.create_database(&mut load.world, NAME);
        load.until(|load| load.is_settled(2));
        if seed.is_multiple_of(2) {
            load.admin.enable_automatic_failover(&mut load.world);
            load.until(|load| {
                Faults::meta(&load.world).is_some_and(|(_, meta)| {
                    meta.failover() != Failover::Manual && meta.unarmed_since().is_none()
                })
            });
        }
        load
    }

    /// Whether all hosts have joined and exactly `groups` groups exist, all settled.
    fn is_settled(&self, groups: usize) -> bool {
        Faults::meta(&self.world).is_some_and(|(_, meta)| {
            let (nodes, records) = (meta.nodes().len(), meta.groups());
            let are_settled = records.values().all(|record| record.is_settled());
            (nodes, records.len()) == (3, groups) && meta.switch().is_none() && are_settled
        })
    }

    fn until(&mut self, condition: impl Fn(&Self) -> bool) {
        let end = self.world.now() + 60 * SECOND;
        while !condition(self) {
            assert!(self.world.now() < end, "the condition did not hold within 60 s");
            self.advance(50 * MS);
        }
    }

    fn advance(&mut self, duration: Time) {
        let end = self.world.now() + duration;
        while self.world.now() < end {
            let next_retry = self.refused.first_key_value().map_or(end, |((at, _), _)| *at);
            match self.world.next(end.min(next_retry).min(self.next)) {
                Some(SimEvent::Response { token, response, .. }) => self.handle_response(token, *response),
                Some(_) => {}
                None => self.write(),
            }
        }
    }

    /// Sends the writes and retries that are due.
    fn write(&mut self) {
        let now = self.world.now();
        if self.next <= now {
            self.next = now + self.interval;
            let id = RequestId::new(1_800_000_000_000 + now / MS, self.world.rng.random());
            let action = WriteAction::ChangeKey {
                namespace: NAME.parse().unwrap(),
                key: "count".parse().unwrap(),
                action: KeyAction::Increment {
                    by: Number::Integer(1),
                },
            };
            let operation = Operation::write(NAME.parse().unwrap(), action, Some(id));
            self.send(Write { due: now, operation });
        }
        while let Some(write) = self.refused.first_entry().filter(|write| write.key().0 <= now) {
            let write = write.remove();
            self.send(write);
        }
    }

    fn send(&mut self, write: Write) {
        self.tokens += 1;
        let (group, operation) = (GROUP, write.operation.clone());
        let request = NodeRequest::Write { group, operation };
        self.world.request(self.leader, self.tokens, request);
        self.in_flight.insert(self.tokens, write);
    }

    fn handle_response(&mut self, token: u64, response: NodeResponse) {
        let Some(write) = self.in_flight.remove(&token) else {
            return;
        };
        let now = self.world.now();
        match response {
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
            response => panic!("{response:?}"),
        }
    }

    /// Switches the mode and returns the highest write latency during the switch.
    fn switch(&mut self, to: Mode) -> Time {
        self.longest = 0;
        self.next = self.world.now();
        self.advance(200 * MS);
        self.admin.switch(&mut self.world, to);
        self.until(|load| Faults::meta(&load.world).is_some_and(|(_, meta)| meta.mode() == to));
        self.advance(200 * MS);
        self.next = Time::MAX;
        self.until(|load| load.in_flight.is_empty() && load.refused.is_empty());
        self.longest
    }
}

/// Switches to quorum mode, back, and to another leader. `PLIANT_PAUSE` is the write interval in milliseconds.
#[test]
fn no_write_waits_for_an_election_while_the_mode_changes() {
    let (first, count) = (
        env_number("PLIANT_SEED", 1),
        env_number("PLIANT_SWITCH_SEEDS", 50),
    );
    let interval = env_number("PLIANT_PAUSE", 5) * MS;
    let [one, other] = [1, 2].map(|node| Mode::OneLeader {
        leader: NodeId::new(node),
    });
    let mut late = Vec::new();
    let mut longest = [0; 3];
    for seed in first..first + count {
        let mut load = Load::new(seed, interval);
        let mut waits = [load.switch(Mode::Quorum), 0, 0];
        // Let the previous leader's lease expire.
        load.advance(5 * SECOND);
        waits[1..].copy_from_slice(&[one, other].map(|to| load.switch(to)));
        longest = std::array::from_fn(|index| waits[index].max(longest[index]));
        if waits.iter().any(|wait| *wait > MAX_LATENCY) {
            late.push((seed, waits.map(|wait| wait / MS)));
        }
    }
    println!(
        "longest waits in {count} seeds: {:?} ms",
        longest.map(|wait| wait / MS)
    );
    assert!(!longest.contains(&0), "no writes were measured");
    assert!(
        late.is_empty(),
        "writes were too slow, as (seed, latencies in ms): {late:?}"
    );
}
