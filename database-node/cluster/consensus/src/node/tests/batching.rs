//! Handling several inputs in one step.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use pliantdb_core::{
    Body, Expiry, KeyAction, KeyCondition, Operation, Request, Response, SlotCount, WriteAction,
};
use pliantdb_storage::internal::store::{Durability, MemoryStore};

use super::super::*;
use crate::applier::{Applier, Task};
use crate::meta::{MetaCommand, MetaOutcome};
use crate::timing::{Instant, Timing};

/// A single-node cluster with a minimal driver.
struct SingleNode {
    node: Node<MemoryStore>,
    applier: Applier<MemoryStore>,
    log: Arc<MemoryStore>,
    nanos: u64,
    replies: BTreeMap<u64, NodeResponse>,
}

impl SingleNode {
    fn bootstrap(limits: Limits) -> Self {
        let (log, state) = (Arc::<MemoryStore>::default(), Arc::default());
        let settings = Settings {
            name: "alone".to_owned(),
            attributes: BTreeMap::new(),
            apply_version: pliantdb_core::APPLY_VERSION,
            seed: 1,
            timing: Timing::default(),
            limits,
        };
        let (applier, recovered) = Applier::open(state, settings.apply_version, ()).unwrap();
        let mut node = Node::open(settings, Arc::clone(&log), recovered, now(0)).unwrap();
        node.bootstrap(7, 1, now(0)).unwrap();
        Self {
            node,
            applier,
            log,
            nanos: 0,
            replies: BTreeMap::new(),
        }
    }

    /// Creates the first database and returns its group.
    fn database(&mut self) -> GroupId {
        let outputs = self.step_batch([]);
        self.finish(outputs);
        self.advance(Duration::from_secs(3));
        let (name, slots) = ("first".parse().unwrap(), SlotCount::try_from(4).unwrap());
        let node_request = NodeRequest::Change(MetaCommand::CreateDatabase { name, slots });
        let outputs = self.step_batch([Input::Request {
            token: 1,
            request: node_request,
        }]);
        self.finish(outputs);
        let Some(NodeResponse::Changed(Ok(MetaOutcome::Group(group)))) = self.replies.remove(&1) else {
            panic!("the database was not created: {:?}", self.replies);
        };
        self.advance(Duration::from_secs(3));
        group
    }

    /// Handles all inputs, and then returns their combined outputs.
    fn step_batch(&mut self, inputs: impl IntoIterator<Item = Input>) -> Vec<Output> {
        for input in inputs {
            self.nanos += 1;
            self.node.handle_input(now(self.nanos), input);
        }
        self.node.take_outputs(now(self.nanos))
    }

    /// Executes outputs until none remain.
    fn finish(&mut self, outputs: Vec<Output>) {
        let mut outputs = VecDeque::from(outputs);
        while let Some(output) = outputs.pop_front() {
            let input = match output {
                Output::Persist { number, batch, .. } => {
                    self.log.write(&batch, Durability::Synced).unwrap();
                    Some(Input::Persisted(number))
                }
                Output::Run(task) => self.applier.run(task).map(Input::Done),
                Output::Reply { token, response } => {
                    self.replies.insert(token, response);
                    None
                }
                Output::Send { .. } | Output::Event(_) => None,
            };
            outputs.extend(self.step_batch(input));
        }
    }

    fn advance(&mut self, duration: Duration) {
        let tick = Timing::default().tick;
        for _ in 0..duration.as_millis() / tick.as_millis() {
            self.nanos += u64::try_from(tick.as_nanos()).unwrap();
            let outputs = self.step_batch([Input::Tick]);
            self.finish(outputs);
        }
    }
}

fn now(nanos: u64) -> Now {
    Now {
        monotonic: Instant::from_nanos(nanos),
        wall_ms: 1_000 + nanos / 1_000_000,
    }
}

fn set(group: GroupId, token: u64) -> Input {
    let action = WriteAction::ChangeKey {
        namespace: "test".parse().unwrap(),
        key: "key".parse().unwrap(),
        action: KeyAction::Set {
            value: Body::of(&token).unwrap(),
            expiry: Expiry::Never,
            condition: KeyCondition::Always,
        },
    };
    let operation = Operation::write("first".parse().unwrap(), action, None);
    let node_request = NodeRequest::Write { group, operation };
    Input::Request {
        token,
        request: node_request,
    }
}

#[test]
fn batched_inputs_are_persisted_and_applied_together_in_order() {
    let mut single = SingleNode::bootstrap(Limits::default());
    let group = single.database();
    let request = Request::GetKey {
        namespace: "test".parse().unwrap(),
        key: "key".parse().unwrap(),
    };
    let read = |token, freshness| Input::Request {
        token,
        request: NodeRequest::Read {
            group,
            request: request.clone(),
            freshness,
        },
    };
    let writes = (10..20).map(|token| set(group, token));
    let outputs = single.step_batch(writes.chain([read(20, Freshness::Linearizable)]));
    let (writes, others): (Vec<Output>, Vec<Output>) = outputs
        .into_iter()
        .partition(|output| matches!(output, Output::Persist { .. }));
    let [Output::Persist { number, batch, .. }] = writes.as_slice() else {
        panic!("expected one batch: {writes:?}");
    };
    single.finish(others);
    assert!(
        single.replies.keys().all(|token| *token == 20),
        "no write is durable yet"
    );
    single.log.write(batch, Durability::Synced).unwrap();
    let outputs = single.step_batch([Input::Persisted(*number)]);
    let applied = outputs.iter().filter_map(|output| match output {
        Output::Run(Task::Apply { entries, .. }) => Some(entries.len()),
        _ => None,
    });
    assert_eq!(applied.collect::<Vec<_>>(), [10]);
    single.finish(outputs);
    let mut index = 0;
    for token in 10..20 {
        match single.replies.remove(&token) {
            Some(NodeResponse::Written { at, result: Ok(_) }) => {
                assert!(at.index > index, "writes must keep their arrival order");
                index = at.index;
            }
            response => panic!("{response:?}"),
        }
    }
    // A read in the same batch need not see the writes, but a read after their responses must.
    assert!(matches!(
        single.replies.remove(&20),
        Some(NodeResponse::Read { result: Ok(_), .. })
    ));
    let outputs = single.step_batch([read(21, Freshness::Quorum)]);
    single.finish(outputs);
    match single.replies.remove(&21) {
        Some(NodeResponse::Read {
            result: Ok(Response::Value(Some(value))),
            ..
        }) => assert_eq!(value.as_str(), "19"),
        response => panic!("{response:?}"),
    }
}

#[test]
fn entries_over_the_apply_budget_wait_in_the_log() {
    let mut single = SingleNode::bootstrap(Limits {
        apply_bytes: 1_000,
        ..Limits::default()
    });
    let group = single.database();
    let mut waiting = VecDeque::new();
    let mut in_flight = 0;
    let mut outputs = VecDeque::from(single.step_batch((1..=500).map(|token| set(group, token))));
    loop {
        while let Some(output) = outputs.pop_front() {
            match output {
                Output::Persist { number, batch, .. } => {
                    single.log.write(&batch, Durability::Synced).unwrap();
                    outputs.extend(single.step_batch([Input::Persisted(number)]));
                }
                Output::Run(Task::Apply { group, entries }) => {
                    in_flight += entries.len();
                    waiting.push_back(Task::Apply { group, entries });
                }
                Output::Run(task) => panic!("{task:?}"),
                Output::Reply { token, response } => {
                    assert!(
                        matches!(response, NodeResponse::Written { result: Ok(_), .. }),
                        "{response:?}"
                    );
                    let before = single.replies.insert(token, response);
                    assert!(
                        before.is_none() && single.replies.len() as u64 == token,
                        "responses must be in order"
                    );
                }
                Output::Send { .. } | Output::Event(_) => {}
            }
        }
        // A command is about 28 bytes.
        assert!(in_flight < 60, "{in_flight} entries are in flight");
        let Some(Task::Apply { group, entries }) = waiting.pop_front() else {
            break;
        };
        in_flight -= entries.len();
        let done = single.applier.run(Task::Apply { group, entries });
        outputs.extend(single.step_batch(done.map(Input::Done)));
    }
    assert_eq!(single.replies.len(), 500);
}
