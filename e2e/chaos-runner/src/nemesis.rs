//! Executes the fault schedule.

use std::sync::Arc;
use std::time::{Duration, Instant};

use load::Failure;
use tokio::sync::watch;

use crate::clients::{Shared, probe};
use crate::cluster::Cluster;
use crate::history::Period;
use crate::plan::{Fault, Round};
use crate::verify::availability::Guarantees;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The delay after restarting a crashed node.
const RESTART_BACKOFF: Duration = Duration::from_secs(1);
const MAX_REPORTED_CRASHES: usize = 3;

/// The nemesis waits this multiple of a time limit, so that the report shows how late a recovery was.
const TIMEOUT_FACTOR: u32 = 3;

/// The run was interrupted.
#[derive(Debug)]
pub struct Interrupted;

impl std::fmt::Display for Interrupted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("interrupted")
    }
}

impl std::error::Error for Interrupted {}

/// The fault injector.
pub struct Nemesis<'n> {
    /// The cluster under test.
    pub cluster: &'n mut Cluster,
    /// The clients' shared state.
    pub shared: Arc<Shared>,
    /// The availability guarantees to check.
    pub guarantees: Guarantees,
    /// Set when the run is interrupted.
    pub interrupted: watch::Receiver<bool>,
    /// The start of the schedule.
    pub began: Instant,
    /// The maximum duration of the run.
    pub duration: Duration,
}

impl Nemesis<'_> {
    /// Sleeps until `after` into the schedule. Fails on an interrupt.
    async fn sleep_until(&mut self, after: Duration) -> Result<(), Failure> {
        let left = after.saturating_sub(self.began.elapsed());
        tokio::select! {
            () = tokio::time::sleep(left) => Ok(()),
            _ = self.interrupted.wait_for(|is| *is) => Err(Interrupted.into()),
        }
    }

    /// Waits until the cluster is healthy for the first time.
    ///
    /// # Errors
    /// If it does not become healthy in time.
    pub async fn begin(&mut self) -> Result<(), Failure> {
        let period = Period {
            description: "startup".to_owned(),
            faults: 0,
            begin: 0,
            end: self.shared.recorder.now(),
            served: None,
            delivered: None,
            spares_a_majority: false,
        };
        self.recover(period).await.map(drop)
    }

    /// Executes the rounds that fit into the run. Returns the number of faults injected.
    ///
    /// # Errors
    /// If a node cannot be started, the cluster does not recover, or the run is interrupted.
    pub async fn run(&mut self, rounds: &[Round]) -> Result<usize, Failure> {
        let mut faults = 0;
        for round in rounds {
            self.sleep_until(round.at).await?;
            if self.began.elapsed() + round.duration() > self.duration {
                break;
            }
            let descriptions: Vec<_> = round.steps.iter().map(|step| step.fault.to_string()).collect();
            let begin = self.shared.recorder.now();
            self.run_round(round).await?;
            faults += round.steps.len();
            let period = Period {
                description: descriptions.join("; "),
                faults: round.steps.len(),
                begin,
                end: self.shared.recorder.now(),
                served: None,
                delivered: None,
                spares_a_majority: round.spares_a_majority(self.cluster.len()),
            };
            let period = self.recover(period).await?;
            self.print_period(&period);
            self.shared.state.send_modify(|state| state.rounds += 1);
        }
        self.sleep_until(self.duration).await?;
        if let Err(error) = self.cluster.resharding.finish() {
            self.fail(&error.to_string());
        }
        Ok(faults)
    }

    fn print_period(&self, period: &Period) {
        let seconds = |from: u64, to: u64| Duration::from_nanos(to.saturating_sub(from)).as_secs_f64();
        let after = |recovered: Option<u64>| match recovered {
            Some(recovered) => format!("{:.2} s", seconds(period.end, recovered)),
            None => "never".to_owned(),
        };
        progress(&format!(
            "[{:6.1} s] {}: {:.1} s, serving after {}, delivering after {}; {} operations so far",
            seconds(0, period.begin),
            period.description,
            seconds(period.begin, period.end),
            after(period.served),
            after(period.delivered),
            self.shared.recorder.count()
        ));
    }

    fn fail(&self, message: &str) {
        self.shared.recorder.failure(message);
        progress(message);
    }

    /// Injects and heals a round's faults on schedule.
    async fn run_round(&mut self, round: &Round) -> Result<(), Failure> {
        let mut events: Vec<(Duration, bool, &Fault)> = Vec::new();
        for step in &round.steps {
            events.push((step.after, true, &step.fault));
            events.push((step.after + step.duration, false, &step.fault));
        }
        events.sort_by_key(|(at, begins, _)| (*at, *begins));
        let start = self.began.elapsed();
        for (at, begins, fault) in events {
            self.sleep_until(start + at).await?;
            let result = if begins {
                self.cluster.inject(fault)
            } else {
                self.cluster.heal(fault)
            };
            if let Err(error) = result {
                self.fail(&format!("{fault}: {error}"));
            }
        }
        for message in self.cluster.restart_crashed()? {
            self.fail(&message);
        }
        Ok(())
    }

    /// Waits until every node serves, the cluster has settled, and every subscriber and follower receives data.
    async fn recover(&mut self, mut period: Period) -> Result<Period, Failure> {
        let result = self.wait_for_recovery(&mut period).await;
        self.shared.recorder.period(&period);
        result.map(|()| period)
    }

    async fn wait_for_recovery(&mut self, period: &mut Period) -> Result<(), Failure> {
        let (began, mut crashes) = (Instant::now(), 0);
        for node in 0..self.cluster.len() {
            loop {
                let shared = Arc::clone(&self.shared);
                // Spawn the probe: only runtime threads are in the clients' network namespace.
                let Err(reason) = tokio::spawn(async move { probe::serves(&shared, node).await }).await?
                else {
                    break;
                };
                let reason = format!("a node is not serving: {reason}");
                self.wait(began, self.guarantees.recovery, &reason).await?;
                for message in self.cluster.restart_crashed()? {
                    crashes += 1;
                    if crashes <= MAX_REPORTED_CRASHES {
                        self.fail(&message);
                    }
                    self.sleep_until(self.began.elapsed() + RESTART_BACKOFF).await?;
                }
            }
        }
        period.served = Some(self.shared.recorder.now());
        while !self.cluster.is_settled() {
            self.wait(began, self.guarantees.delivery, "the cluster has not settled")
                .await?;
        }
        loop {
            let stalled = self.shared.last_contact.stalled_since(period.end);
            if stalled.is_empty() {
                break;
            }
            let reason = format!("no data received by {}", stalled.join(", "));
            self.wait(began, self.guarantees.delivery, &reason).await?;
        }
        period.delivered = Some(self.shared.recorder.now());
        self.cluster.mark_recovered();
        Ok(())
    }

    async fn wait(&mut self, began: Instant, limit: Duration, reason: &str) -> Result<(), Failure> {
        if began.elapsed() > limit * TIMEOUT_FACTOR {
            return Err(format!(
                "{} s after the faults were healed: {reason}",
                began.elapsed().as_secs()
            )
            .into());
        }
        self.sleep_until(self.began.elapsed() + POLL_INTERVAL).await
    }
}

/// Prints progress to stderr.
#[allow(clippy::print_stderr, reason = "it is a command")]
pub fn progress(text: &str) {
    eprintln!("{text}");
}
