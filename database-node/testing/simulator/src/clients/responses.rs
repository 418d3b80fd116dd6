//! Turns the router's responses into retries and history entries.

use pliantdb_cluster::node::LogPosition;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::{ChangeOutcome, Document, Error, Outcome};
use rand::RngExt;

use super::Clients;
use super::requests::{PAIRS, PreparedRequest, REGISTERS};
use super::router::{ClientResponse, Reply};
use super::workload::Delivery;
use crate::history::{Completion, Invocation, Object, Value};
use crate::world::{MS, World};

impl Clients {
    /// Ends or retries the operation that waits for `route`, if there is one.
    pub(super) fn complete(&mut self, world: &mut World, route: u64, response: ClientResponse) {
        let ClientResponse {
            client,
            result,
            at,
            had_ambiguous_attempt,
        } = response;
        let Some(state) = self.clients.get_mut(client) else {
            return;
        };
        let Some(in_flight) = state
            .in_flight
            .as_mut()
            .filter(|in_flight| in_flight.route == Some(route))
        else {
            return;
        };
        in_flight.route = None;
        if let Some(operation) = self.history.operations.get_mut(in_flight.operation) {
            operation.is_retried |= had_ambiguous_attempt || in_flight.is_indeterminate;
        }
        let group = in_flight.request.group;
        let is_read = matches!(in_flight.request.body, PreparedRequest::Read(..));
        let (completion, at) = match result {
            Ok(Reply::Documents(documents)) => (Completion::Value(self.record_read(client, &documents)), at),
            Ok(Reply::Written(Outcome::Key(outcome))) => {
                let current = outcome.current.and_then(|value| value.as_str().parse().ok());
                (Completion::Incremented(current.unwrap_or_default()), at)
            }
            Ok(Reply::Written(outcome)) => {
                if let Outcome::Transacted(outcomes) = &outcome {
                    self.record_write(client, outcomes);
                }
                (Completion::Done, at)
            }
            // The read asked for a position of another incarnation.
            Err(Failure::Rejected(_)) if is_read => {
                state.seen.remove(&group);
                (Completion::Unknown, None)
            }
            // An earlier route may have succeeded, or may still succeed.
            Err(Failure::Rejected(Error::Rejected(_))) if in_flight.is_indeterminate => {
                (Completion::Unknown, at)
            }
            Err(Failure::Rejected(Error::Rejected(_))) => (Completion::Rejected, at),
            Err(failure) if in_flight.delivery == Delivery::Retried => {
                in_flight.is_indeterminate |= matches!(failure, Failure::Ambiguous(_));
                state.host = None;
                let after = world.rng.random_range(20 * MS..300 * MS);
                return self.wake(world, client, after);
            }
            Err(Failure::Ambiguous(_)) => (Completion::Unknown, None),
            Err(_) => (Completion::Failed, None),
        };
        self.end(world, client, completion, at);
    }

    fn object(&self, client: usize) -> Option<Object> {
        let in_flight = self.clients.get(client)?.in_flight.as_ref()?;
        Some(self.history.operations.get(in_flight.operation)?.object)
    }

    fn record_write(&mut self, client: usize, outcomes: &[ChangeOutcome]) {
        let Some(object) = self.object(client) else {
            return;
        };
        let operation = self
            .clients
            .get(client)
            .and_then(|state| state.in_flight.as_ref());
        let invocation = operation.and_then(|in_flight| self.history.operations.get(in_flight.operation));
        let value = match invocation.map(|operation| &operation.invocation) {
            Some(Invocation::Write(value) | Invocation::CompareAndSwap { to: value, .. }) => *value,
            _ => return,
        };
        if let (Some(ChangeOutcome::Written { revision, .. }), Some(state)) =
            (outcomes.first(), self.clients.get_mut(client))
        {
            state.read.insert(object, (value, *revision));
        }
    }

    fn record_read(&mut self, client: usize, documents: &[Document]) -> Value {
        let value = |document: &Document| document.body.as_str().parse::<Value>().unwrap_or_default();
        let (Some(object), first) = (self.object(client), documents.first()) else {
            return 0;
        };
        let is_pair = (REGISTERS..REGISTERS + PAIRS).contains(&object.number);
        let is_torn = documents.len() == 1
            || documents
                .iter()
                .any(|document| Some(value(document)) != first.map(value));
        if is_pair && !documents.is_empty() && is_torn {
            let seen = documents.iter().map(|document| document.body.as_str());
            let seen = format!("{object:?}: {:?}", seen.collect::<Vec<_>>());
            self.history.torn_reads.push(seen);
        }
        if let (Some(first), Some(state)) = (first, self.clients.get_mut(client)) {
            state.read.insert(object, (value(first), first.revision));
        }
        first.map_or(0, value)
    }

    pub(super) fn end(
        &mut self,
        world: &mut World,
        client: usize,
        completion: Completion,
        seen: Option<LogPosition>,
    ) {
        let now = world.now();
        let Some(state) = self.clients.get_mut(client) else {
            return;
        };
        let Some(in_flight) = state.in_flight.take() else {
            return;
        };
        if let Some(route) = in_flight.route {
            self.router.abandon(route);
        }
        state.has_timed_out = matches!(completion, Completion::Unknown | Completion::Failed);
        if state.has_timed_out {
            state.host = None;
        }
        if let Some(operation) = self.history.operations.get_mut(in_flight.operation) {
            operation.ended = (completion != Completion::Unknown).then_some(now);
            operation.completion = completion;
            operation.at = seen;
            if let Some(seen) = seen {
                let known = state.seen.entry(in_flight.request.group).or_insert(seen);
                if (known.incarnation, known.index) < (seen.incarnation, seen.index) {
                    *known = seen;
                }
            }
        }
        self.schedule_next(world, client);
    }
}
