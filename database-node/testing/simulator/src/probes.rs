//! Probes: clients that are pinned to one host for a while, and so stay on its side of a partition.

use std::collections::BTreeMap;

use pliantdb_cluster::node::{Freshness, NodeRequest, NodeResponse, Refusal};
use pliantdb_core::{Operation as Command, Request, RequestId, Response, WriteAction};
use rand::RngExt;

use crate::clients::{Database, collection, document, put};
use crate::history::{Completion, History, Invocation, Object, Operation, Value};
use crate::world::{MS, SimEvent, Time, World};

/// The number of the object that probes write and read.
const PROBED_OBJECT: u32 = 50;
/// How long a probe waits for a response before it sends its next request.
const REQUEST_TIMEOUT: Time = 400 * MS;
/// The client number of the first probe.
const FIRST_CLIENT: usize = 1_000;

/// All probes.
#[derive(Default)]
pub struct Probes {
    all: Vec<Probe>,
    tokens: BTreeMap<u64, usize>,
    next_token: u64,
    next_value: Value,
}

struct Probe {
    host: usize,
    database: Database,
    writes: bool,
    until: Time,
    /// The token and operation of the request in flight.
    in_flight: Option<(u64, Operation)>,
}

impl Probes {
    /// Starts a probe that writes to or reads from a host, after a delay and for a duration.
    pub fn start(
        &mut self,
        world: &mut World,
        host: usize,
        database: &Database,
        writes: bool,
        (after, duration): (Time, Time),
    ) {
        self.all.push(Probe {
            host,
            database: database.clone(),
            writes,
            until: world.now() + after + duration,
            in_flight: None,
        });
        let probe = self.all.len() - 1;
        world.schedule(after, SimEvent::Probe { probe });
    }

    /// Stops all probes.
    pub fn stop(&mut self) {
        for probe in &mut self.all {
            probe.until = 0;
        }
    }

    /// Advances a probe.
    pub fn step(&mut self, world: &mut World, history: &mut History, probe: usize) {
        let Some(state) = self.all.get_mut(probe) else {
            return;
        };
        let now = world.now();
        if let Some((token, operation)) = &state.in_flight {
            let is_over = now >= operation.began + REQUEST_TIMEOUT || now >= state.until;
            if is_over {
                // The operation may have taken effect, or may still do so.
                self.tokens.remove(token);
                history
                    .operations
                    .extend(state.in_flight.take().map(|(_, operation)| operation));
            }
        }
        if now >= state.until {
            return;
        }
        let after = world.rng.random_range(10 * MS..30 * MS);
        world.schedule(after, SimEvent::Probe { probe });
        if state.in_flight.is_some() {
            return;
        }
        self.next_token += 1;
        let token = (1 << 48) + self.next_token;
        let group = state.database.group;
        let object = Object {
            group,
            number: PROBED_OBJECT,
        };
        let id = document("watched");
        let (invocation, call) = if state.writes {
            self.next_value += 1;
            let value = (1 << 40) + self.next_value;
            let wall_ms = 1_800_000_000_000 + now / MS;
            let request = RequestId::new(wall_ms, world.rng.random());
            let action = WriteAction::Transact(vec![put(id, pliantdb_core::Precondition::None, value)]);
            let operation = Command::write(state.database.name.clone(), action, Some(request));
            (Invocation::Write(value), NodeRequest::Write { group, operation })
        } else {
            let (collection, ids) = (collection(), vec![id]);
            let request = Request::Get { collection, ids };
            let freshness = Freshness::Linearizable;
            (
                Invocation::Read,
                NodeRequest::Read {
                    group,
                    request,
                    freshness,
                },
            )
        };
        let operation = Operation {
            client: FIRST_CLIENT + probe,
            object,
            invocation,
            began: now,
            ended: None,
            completion: Completion::Unknown,
            is_retried: false,
            at: None,
        };
        state.in_flight = Some((token, operation));
        self.tokens.insert(token, probe);
        world.request(state.host, token, call);
    }

    /// Handles a response if it belongs to a probe, and returns whether it does.
    pub fn handle_response(
        &mut self,
        world: &World,
        history: &mut History,
        token: u64,
        response: &NodeResponse,
    ) -> bool {
        let Some(probe) = self.tokens.remove(&token) else {
            return token > 1 << 48;
        };
        let in_flight = self.all.get_mut(probe).and_then(|state| state.in_flight.take());
        let Some((_, mut operation)) = in_flight.filter(|(of, _)| *of == token) else {
            return true;
        };
        let completion = match response {
            NodeResponse::Written { at, result: Ok(_) } => Some((Completion::Done, *at)),
            NodeResponse::Read {
                at,
                result: Ok(Response::Documents(documents)),
            } => {
                let value = documents
                    .first()
                    .and_then(|document| document.body.as_str().parse().ok());
                Some((Completion::Value(value.unwrap_or_default()), *at))
            }
            NodeResponse::Refused(Refusal::OutcomeUnknown) => None,
            // The operation had no effect, so the history can omit it.
            _ => return true,
        };
        if let Some((completion, at)) = completion {
            (operation.ended, operation.completion, operation.at) = (Some(world.now()), completion, Some(at));
        }
        history.operations.push(operation);
        true
    }
}
