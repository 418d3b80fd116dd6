//! Refuses writes while a database has a standing queue.
//!
//! As in CoDel, the signal is the lowest latency in an interval: a burst or one slow shard leaves some writes fast, but
//! overload does not. Only successful writes count, so a database without a leader is not overloaded.
//!
//! ```text
//!             the lowest latency exceeds TARGET in two intervals, and does not fall
//! unlimited ───────────────────────────────────────────────────────────────────────► limited
//!           ◄───────────────────────────────────────────────────────────────────────
//!             an interval without a refusal, without a slow write, or without a success
//! ```

use std::collections::HashMap;
use std::time::{Duration, Instant};

use pliantdb_core::sync::Mutex;
use pliantdb_core::{DatabaseName, Error};

/// The acceptable latency. A limited queue holds as many writes as complete in this time.
const TARGET: Duration = Duration::from_millis(500);
const INTERVAL: Duration = Duration::from_secs(1);
/// This many concurrent writes are always admitted, however slow they are. It is the default limit of one connection.
const MIN_LIMIT: usize = 256;

/// The queues of the databases that have writes in flight.
#[derive(Default)]
pub(crate) struct WriteAdmission(Mutex<HashMap<DatabaseName, Queue>>);

impl WriteAdmission {
    /// # Errors
    /// [`Error::Busy`] if the database is overloaded.
    pub(crate) fn admit<'a>(&'a self, database: &'a DatabaseName) -> Result<Admitted<'a>, Error> {
        let now = Instant::now();
        if !self
            .0
            .lock()
            .entry(database.clone())
            .or_insert_with(|| Queue::new(now))
            .admit(now)
        {
            return Err(Error::Busy);
        }
        Ok(Admitted {
            admission: self,
            database,
            started: now,
            has_succeeded: false,
        })
    }
}

/// Counts a write as in flight until it is dropped.
pub(crate) struct Admitted<'a> {
    admission: &'a WriteAdmission,
    database: &'a DatabaseName,
    started: Instant,
    has_succeeded: bool,
}

impl Admitted<'_> {
    pub(crate) fn succeed(mut self) {
        self.has_succeeded = true;
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut queues = self.admission.0.lock();
        let Some(queue) = queues.get_mut(self.database) else {
            return;
        };
        queue.finish(self.has_succeeded.then(|| now - self.started), now);
        if queue.in_flight == 0 {
            queues.remove(self.database);
        }
    }
}

struct Queue {
    in_flight: usize,
    limit: Option<usize>,
    interval_start: Instant,
    interval: Interval,
    /// The lowest latency of the previous interval, if it exceeded the target.
    standing_delay: Option<Duration>,
}

#[derive(Default)]
struct Interval {
    successes: u32,
    fastest: Option<Duration>,
    slowest: Duration,
    has_refused: bool,
}

impl Queue {
    fn new(now: Instant) -> Self {
        Self {
            in_flight: 0,
            limit: None,
            interval_start: now,
            interval: Interval::default(),
            standing_delay: None,
        }
    }

    fn admit(&mut self, now: Instant) -> bool {
        self.advance(now);
        let is_admitted = self.limit.is_none_or(|limit| self.in_flight < limit);
        self.in_flight += usize::from(is_admitted);
        self.interval.has_refused |= !is_admitted;
        is_admitted
    }

    /// A failed or cancelled write has no latency.
    fn finish(&mut self, latency: Option<Duration>, now: Instant) {
        self.advance(now);
        self.in_flight -= 1;
        if let Some(latency) = latency {
            let interval = &mut self.interval;
            interval.successes += 1;
            interval.fastest = Some(interval.fastest.unwrap_or(latency).min(latency));
            interval.slowest = interval.slowest.max(latency);
        }
    }

    fn advance(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.interval_start);
        if elapsed < INTERVAL {
            return;
        }
        let mut ended = std::mem::take(&mut self.interval);
        if elapsed >= 2 * INTERVAL {
            // A whole interval without any event has passed since.
            ended = Interval::default();
        }
        let delay = ended.fastest.filter(|fastest| *fastest > TARGET);
        // The backlog of an election or a split has a falling delay.
        let is_standing = self.standing_delay.is_some() && delay >= self.standing_delay;
        let needs_limit = ended.has_refused && ended.slowest > TARGET / 2;
        let capacity = f64::from(ended.successes) * TARGET.div_duration_f64(elapsed);
        self.limit = (is_standing || needs_limit).then_some(MIN_LIMIT.max(capacity as usize));
        (self.standing_delay, self.interval_start) = (delay, now);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// A FIFO server in simulated time.
    struct Model {
        queue: Queue,
        waiting: VecDeque<Instant>,
        now: Instant,
        clients: usize,
    }

    impl Model {
        fn new(clients: usize) -> Self {
            let now = Instant::now();
            Self {
                queue: Queue::new(now),
                waiting: VecDeque::new(),
                now,
                clients,
            }
        }

        /// Takes rates per tick of 100 ms, and returns the number of refusals.
        fn run(&mut self, ticks: usize, offered: usize, capacity: usize) -> usize {
            let mut refused = 0;
            for _ in 0..ticks {
                for _ in 0..offered.min(self.clients - self.waiting.len()) {
                    if self.queue.admit(self.now) {
                        self.waiting.push_back(self.now);
                    } else {
                        refused += 1;
                    }
                }
                self.now += Duration::from_millis(100);
                for started in self.waiting.drain(..capacity.min(self.waiting.len())) {
                    self.queue.finish(Some(self.now - started), self.now);
                }
            }
            refused
        }
    }

    #[test]
    fn overload_refuses_only_the_excess_and_bounds_the_queue_until_it_ends() {
        let mut model = Model::new(usize::MAX);
        assert!(model.run(100, 200, 100) > 0);
        assert_eq!(model.run(100, 200, 100), 100 * 100);
        assert!(model.waiting.len() <= 500);
        assert_eq!(model.run(30, 50, 100), 0);
        assert_eq!(model.run(1, 5_000, 100), 0, "a burst is admitted again");
    }

    #[test]
    fn an_outage_and_its_backlog_refuse_nothing() {
        for (before, outage) in (10..20).flat_map(|before| [3, 8, 15, 30, 300].map(|outage| (before, outage)))
        {
            let mut model = Model::new(usize::MAX);
            let refused = model.run(before, 80, 100) + model.run(outage, 80, 0) + model.run(200, 80, 100);
            assert_eq!(refused, 0, "{before}, {outage}");
        }
    }

    #[test]
    fn slow_writes_are_refused_only_with_many_clients() {
        assert_eq!(Model::new(MIN_LIMIT).run(600, 1_000, 2), 0);
        assert!(Model::new(1_000).run(600, 1_000, 20) > 0);
    }

    #[test]
    fn writes_that_wait_for_one_shard_do_not_limit_the_others() {
        let mut model = Model::new(usize::MAX);
        model.queue.in_flight = 10_000;
        assert_eq!(model.run(100, 50, 100), 0);
    }

    #[test]
    fn limit_applies_to_one_database_and_idle_databases_keep_no_state() {
        let admission = WriteAdmission::default();
        let [full, other] = ["full", "other"].map(|name| name.parse::<DatabaseName>().unwrap());
        let mut queue = Queue::new(Instant::now() + Duration::from_secs(3_600));
        queue.limit = Some(1);
        admission.0.lock().insert(full.clone(), queue);
        let cancelled = admission.admit(&full).unwrap();
        assert_eq!(admission.admit(&full).err(), Some(Error::Busy));
        admission.admit(&other).unwrap().succeed();
        drop(cancelled);
        assert!(admission.0.lock().is_empty());
    }
}
