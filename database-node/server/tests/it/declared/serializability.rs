//! Concurrent calls have the results of some serial order.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::{apply, ok, wait_for};
use crate::node::{HttpResponse, Node};

/// The calls of one round. The check tries all their orders.
const CONCURRENT: usize = 5;

const SCHEMA: &str = "
version: 1
collections:
  rooms:
    fields: {total: {type: integer, default: 0}}
    relations: {bookings: {collection: bookings, foreignField: room}}
  bookings:
    PLACEMENT
    fields:
      room: {type: string, required: true, references: rooms, onDelete: Cascade}
      hour: {type: integer, required: true}
    indexes: [{fields: [room, hour]}, {fields: [hour]}]
  invoices:
    fields: {number: {type: integer}, room: {type: string}}
    indexes: [{fields: [number], unique: true}]
    relations: {counter: {collection: rooms, field: room}}
endpoints:
  bill:
    parameters: {id: {type: string, required: true}}
    write:
      - {insert: invoices, id: params.id, set: {room: \"'desk'\"}}
      - {update: invoices, where: doc.id == params.id, set: {number: doc.counter.total + 1}}
      - {update: rooms, where: doc.id == 'desk', set: {total: doc.total + 1}}
  open:
    parameters: &parameters
      id: {type: string, required: true}
      room: {type: string, required: true}
      hour: {type: integer, required: true}
    write: [{upsert: rooms, id: params.room}]
  book:
    parameters: *parameters
    write:
      - {get: rooms, where: 'doc.id == params.room && !doc.bookings.exists(b, b.hour == params.hour)'}
      - &insert {insert: bookings, id: params.id, set: {room: params.room, hour: params.hour}}
  overbook: {parameters: *parameters, write: [*insert]}
  close:
    parameters: *parameters
    write: [{delete: rooms, where: doc.id == params.room && size(doc.bookings) == 0}]
  count:
    parameters: *parameters
    write: [{update: rooms, where: doc.id == params.room, set: {total: size(doc.bookings)}}]
  shift:
    parameters: *parameters
    write: [{update: bookings, where: doc.room == params.room, set: {hour: params.hour}}]
  clear:
    parameters: *parameters
    queued: true
    write: [{delete: bookings, where: doc.hour == params.hour}]
  cancel_next:
    parameters: *parameters
    write: [{delete: bookings, where: doc.hour >= params.hour, sort: [hour], limit: 1}]
";

const ENDPOINTS: [&str; 11] = [
    "open",
    "open",
    "book",
    "book",
    "book",
    "overbook",
    "close",
    "count",
    "shift",
    "clear",
    "cancel_next",
];

#[derive(Debug, Clone)]
struct Call {
    endpoint: &'static str,
    id: String,
    room: String,
    hour: u64,
}

/// The ids that a call has changed, or `None` if it was refused.
type Changed = Option<Vec<String>>;

#[derive(Debug, Clone, Default, PartialEq)]
struct Hotel {
    totals: BTreeMap<String, u64>,
    bookings: BTreeMap<String, (String, u64)>,
}

impl Hotel {
    fn read(node: &Node, database: &str) -> Self {
        let list = |collection: &str| {
            let page = ok(node.get(&format!("/v1/{database}/{collection}?limit=1000")));
            let documents = page["documents"].as_array().unwrap().clone().into_iter();
            documents.map(|document| {
                (
                    document["id"].as_str().unwrap().to_owned(),
                    document["body"].clone(),
                )
            })
        };
        let booking = |body: Value| {
            (
                body["room"].as_str().unwrap().to_owned(),
                body["hour"].as_u64().unwrap(),
            )
        };
        Self {
            totals: list("rooms")
                .map(|(id, body)| (id, body["total"].as_u64().unwrap()))
                .collect(),
            bookings: list("bookings").map(|(id, body)| (id, booking(body))).collect(),
        }
    }

    fn matching(&self, test: impl Fn(&str, u64) -> bool) -> Vec<String> {
        let found = self.bookings.iter().filter(|(_, (room, hour))| test(room, *hour));
        found.map(|(id, _)| id.clone()).collect()
    }

    fn remove(&mut self, ids: Vec<String>) -> Vec<String> {
        self.bookings.retain(|id, _| !ids.contains(id));
        ids
    }

    fn run(&mut self, call: &Call) -> Changed {
        let Call { id, room, hour, .. } = call.clone();
        let (is_open, in_room) = (
            self.totals.contains_key(&room),
            self.matching(|other, _| other == room),
        );
        let is_taken = in_room.iter().any(|id| self.bookings[id].1 == hour);
        Some(match call.endpoint {
            "open" => {
                self.totals.entry(room.clone()).or_default();
                vec![room]
            }
            "book" if is_taken => return None,
            "book" | "overbook" if !is_open => return None,
            "book" | "overbook" => {
                self.bookings.insert(id.clone(), (room, hour));
                vec![id]
            }
            "close" if is_open && in_room.is_empty() => {
                self.totals.remove(&room);
                vec![room]
            }
            "count" if is_open => {
                self.totals.insert(room.clone(), in_room.len() as u64);
                vec![room]
            }
            "shift" => {
                self.bookings
                    .extend(in_room.iter().map(|id| (id.clone(), (room.clone(), hour))));
                in_room
            }
            "clear" => self.remove(self.matching(|_, other| other == hour)),
            "cancel_next" => {
                let later = self.matching(|_, other| other >= hour).into_iter();
                self.remove(Vec::from_iter(later.min_by_key(|id| self.bookings[id].1)))
            }
            _ => Vec::new(),
        })
    }

    fn leads_to(&self, calls: &[(Call, Changed)], end: &Self) -> bool {
        (calls.is_empty() && self == end)
            || (0..calls.len()).any(|position| {
                let (mut next, mut rest) = (self.clone(), calls.to_vec());
                let (call, changed) = rest.remove(position);
                next.run(&call) == changed && next.leads_to(&rest, end)
            })
    }
}

fn changed(response: HttpResponse) -> Changed {
    if matches!(response.status, 409 | 422) {
        return None;
    }
    let items = ok(response)["items"].take();
    let ids = items.as_array().unwrap().iter();
    let mut ids: Vec<_> = ids.map(|item| item["id"].as_str().unwrap().to_owned()).collect();
    ids.sort();
    Some(ids)
}

fn run_concurrently(nodes: &[Node], database: &str, calls: Vec<Call>) -> Vec<(Call, Changed)> {
    std::thread::scope(|scope| {
        let spawn = |(call, node): (Call, &Node)| {
            let body = json!({"id": call.id, "room": call.room, "hour": call.hour}).to_string();
            let changed =
                changed(node.send("POST", &format!("/api/{database}/{}", call.endpoint), &[], &body));
            (call, changed)
        };
        let calls = calls.into_iter().zip(nodes.iter().cycle());
        let threads: Vec<_> = calls.map(|pair| scope.spawn(move || spawn(pair))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

/// Creates a database with the schema. `placement` is a key of the collection of bookings.
pub(crate) fn create(node: &Node, database: &str, layout: &str, placement: &str) {
    ok(node.put(&format!("/v1/{database}"), layout));
    ok(apply(node, database, &SCHEMA.replace("PLACEMENT", placement)));
    wait_for(node, database, "Ready");
}

/// A call that computes a unique key from an outdated read is repeated, and not refused as a duplicate.
pub(crate) fn number_invoices(nodes: &[Node], database: &str) {
    ok(nodes[0].put(&format!("/v1/{database}/rooms/desk"), "{}"));
    std::thread::scope(|scope| {
        for (id, node) in nodes.iter().cycle().take(8).enumerate() {
            scope.spawn(move || ok(node.send("POST", &format!("/api/{database}/bill?id={id}"), &[], "{}")));
        }
    });
    assert_eq!(
        ok(nodes[0].get(&format!("/v1/{database}/rooms/desk")))["total"],
        8
    );
}

/// Runs rounds of concurrent calls. The first ones race for one hour, and close a room during a booking.
pub(crate) fn check(nodes: &[Node], database: &str, seed: u64, rounds: usize) {
    let (mut random, mut hotel) = (StdRng::seed_from_u64(seed), Hotel::read(&nodes[0], database));
    for round in 0..rounds {
        let call = |number: usize| {
            let (endpoint, room, hour) = match round {
                0 => ("open", number % 2, 0),
                1 => ("book", 0, 0),
                2 => (["close", "overbook"][number % 2], 1, 0),
                _ => (
                    ENDPOINTS[random.random_range(0..ENDPOINTS.len())],
                    random.random_range(0..2),
                    random.random_range(0..3),
                ),
            };
            Call {
                endpoint,
                id: format!("r{room}:{seed}-{round}-{number}"),
                room: format!("r{room}"),
                hour,
            }
        };
        let calls = run_concurrently(nodes, database, (0..CONCURRENT).map(call).collect());
        let end = Hotel::read(&nodes[0], database);
        assert!(
            hotel.leads_to(&calls, &end),
            "no serial order explains round {round} of seed {seed}: {hotel:?}\n{calls:#?}\n{end:?}"
        );
        hotel = end;
    }
}

#[test]
fn random_calls_on_one_shard_have_a_serial_order() {
    let data = tempfile::tempdir().unwrap();
    let nodes = [Node::start(data.path())];
    for (seed, database, placement) in [(1, "spread", "strict: true"), (2, "colocated", "shardBy: room")] {
        create(&nodes[0], database, "{}", placement);
        check(&nodes, database, seed, 60);
        number_invoices(&nodes, database);
    }
}
