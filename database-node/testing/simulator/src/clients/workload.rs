//! The random mix of operations.

use rand::RngExt;

use super::requests::{COUNTER, PAIRS, REGISTERS, SET};
use super::{Clients, Database};
use crate::history::{Invocation, Object};
use crate::world::World;

/// How a client submits an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Delivery {
    /// The client retries on other hosts until the result is known. A write keeps its request id.
    Retried,
    /// A write with a request id, submitted once.
    Once,
    /// A write without a request id, submitted once. The router generates an id if it forwards the write.
    WithoutId,
    /// A change that never has a request id, submitted once.
    NonIdempotent,
}

impl Delivery {
    fn choose(world: &mut World, invocation: &Invocation) -> Self {
        if matches!(
            invocation,
            Invocation::Read | Invocation::ReadAtLeast { .. } | Invocation::ReadWithin(_)
        ) {
            return Self::Retried;
        }
        match world.rng.random_range(0..100) {
            0..65 => Self::Retried,
            65..72 => Self::Once,
            72..90 => Self::WithoutId,
            _ => Self::NonIdempotent,
        }
    }
}

impl Clients {
    /// Starts a random operation.
    pub(super) fn choose(&mut self, world: &mut World, client: usize) {
        let Some(database) = self.choose_database(world) else {
            return;
        };
        self.next_value += 1;
        let value = self.next_value;
        let group = database.group;
        let object = |number| Object { group, number };
        let register = object(world.rng.random_range(0..REGISTERS));
        let pair = object(REGISTERS + world.rng.random_range(0..PAIRS));
        let (object, invocation) = match world.rng.random_range(0..100) {
            0..18 => (register, Invocation::Write(value)),
            18..40 => (register, Invocation::Read),
            40..50 => {
                let known = self
                    .clients
                    .get(client)
                    .and_then(|state| state.read.get(&register));
                match known {
                    Some((from, _)) => (
                        register,
                        Invocation::CompareAndSwap {
                            from: *from,
                            to: value,
                        },
                    ),
                    None => (register, Invocation::Read),
                }
            }
            50..58 => (pair, Invocation::Write(value)),
            58..66 => (pair, Invocation::Read),
            66..70 => (
                register,
                Invocation::ReadWithin(world.rng.random_range(400..3_000)),
            ),
            70..76 => {
                let seen = self.clients.get(client).and_then(|state| state.seen.get(&group));
                let seen = seen.copied();
                (register, Invocation::ReadAtLeast { seen })
            }
            76..88 => (object(COUNTER), Invocation::Increment),
            _ => (object(SET), Invocation::Insert(value)),
        };
        let is_write_paused = self
            .writes_paused_until
            .get(&group)
            .is_some_and(|until| *until > world.now());
        let has_timed_out = self.clients.get(client).is_some_and(|state| state.has_timed_out);
        let (object, invocation) = if is_write_paused || has_timed_out {
            (register, Invocation::Read)
        } else {
            (object, invocation)
        };
        let delivery = Delivery::choose(world, &invocation);
        self.invoke(world, client, &database, object, invocation, delivery);
    }

    fn choose_database(&self, world: &mut World) -> Option<Database> {
        let temporary = self.temporary.last();
        let temporary = temporary.filter(|database| !self.deleting.contains(&database.group));
        if let Some(database) = temporary
            && world.rng.random_bool(0.15)
        {
            return Some(database.clone());
        }
        let index = world.rng.random_range(0..self.databases.len());
        self.databases.get(index).cloned()
    }
}
