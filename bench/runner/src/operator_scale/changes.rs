//! Measures how quickly StatefulSets follow spec changes, and the cost of each change.

use std::collections::HashMap;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, ResourceExt};
use load::{Failure, env_number};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::audit::Audit;
use super::fleet::Fleet;
use super::metrics::{Goal, print_metric, quantile};
use super::operator::Operator;

/// How long to wait for a StatefulSet update.
const TIMEOUT: Duration = Duration::from_secs(300);

/// How many of a round's slowest changes are logged.
const SLOWEST: usize = 10;

/// Repeatedly changes the spec of every cluster.
pub struct Changes<'a> {
    fleet: &'a Fleet,
    observations: mpsc::UnboundedReceiver<Observation>,
    version: u32,
}

/// A StatefulSet update seen by the watch.
struct Observation {
    name: String,
    version: String,
    at: Instant,
}

impl<'a> Changes<'a> {
    pub fn new(client: Client, fleet: &'a Fleet) -> Self {
        let (sender, observations) = mpsc::unbounded_channel();
        tokio::spawn(watch(client, sender));
        Self {
            fleet,
            observations,
            version: 0,
        }
    }

    /// Runs `rounds` rounds of sequential changes, then as many of simultaneous changes.
    pub async fn run(&mut self, operator: &Operator, audit: &mut Audit, rounds: u64) -> Result<(), Failure> {
        // Each change restarts a pod. On two cores, the control plane is saturated at two changes per second.
        let interval = Duration::from_millis(env_number("SCALE_INTERVAL_MS", 1000)?);
        for (pattern, spacing, goal) in [
            ("steadily", interval, Goal::Below(1000.0)),
            ("all_at_once", Duration::ZERO, Goal::None),
        ] {
            let (mut p50, mut p99) = (Vec::new(), Vec::new());
            let (mut reads, mut writes, mut reconciliations) = (Vec::new(), Vec::new(), Vec::new());
            for _ in 0..rounds {
                let before = operator.reconciliations().await?;
                audit.take()?;
                let milliseconds = self.change_all(spacing).await?;
                p50.push(quantile(&milliseconds, 0.5));
                p99.push(quantile(&milliseconds, 0.99));
                self.fleet.settle().await?;
                let (calls, changes) = (audit.take()?, self.fleet.size as f64);
                reads.push(calls.reads / changes);
                writes.push(calls.writes / changes);
                reconciliations.push((operator.reconciliations().await? - before) / changes);
            }
            let print = |suffix: &str, rounds: &[f64]| {
                print_metric(&format!("changed_{pattern}_{suffix}"), rounds, Goal::None);
            };
            print("ms_to_the_statefulset_p50", &p50);
            print_metric(
                &format!("changed_{pattern}_ms_to_the_statefulset_p99"),
                &p99,
                goal,
            );
            print("api_reads_each", &reads);
            print("api_writes_each", &writes);
            print("reconciliations_each", &reconciliations);
        }
        Ok(())
    }

    /// Sets a new version on every cluster. Returns the sorted delays from spec change to StatefulSet update, in
    /// milliseconds.
    async fn change_all(&mut self, spacing: Duration) -> Result<Vec<f64>, Failure> {
        self.version += 1;
        let (fleet, version) = (self.fleet, &self.version.to_string());
        let changes = (0..fleet.size).zip(0..).map(|(number, position)| async move {
            sleep(spacing * position).await;
            let (began, timestamp) = (Instant::now(), Timestamp::now());
            fleet.apply(number, version).await?;
            Ok::<_, Failure>((Fleet::name(number), began, timestamp))
        });
        let began: Vec<_> = stream::iter(changes)
            .buffer_unordered(fleet.size)
            .try_collect()
            .await?;
        let mut seen = HashMap::new();
        while seen.len() < fleet.size {
            let observation = timeout(TIMEOUT, self.observations.recv()).await;
            let observation =
                observation.map_err(|_| "timed out waiting for the StatefulSets to follow their specs")?;
            let observation = observation.ok_or("the StatefulSet watch has ended")?;
            if observation.version == *version {
                seen.entry(observation.name).or_insert(observation.at);
            }
        }
        let mut delays: Vec<_> = began
            .iter()
            .filter_map(|(name, began, at)| Some((seen.get(name)?.duration_since(*began), name, at)))
            .collect();
        delays.sort();
        // The timestamps locate these changes in the audit log.
        for (delay, name, at) in delays.iter().rev().take(SLOWEST) {
            eprintln!("the change of {name} at {at:.3} took {}ms", delay.as_millis());
        }
        Ok(delays
            .iter()
            .map(|(delay, ..)| delay.as_secs_f64() * 1000.0)
            .collect())
    }
}

/// Reports every created or changed StatefulSet until the receiver is dropped.
async fn watch(client: Client, sender: mpsc::UnboundedSender<Observation>) {
    let sets = watcher(Api::<StatefulSet>::all(client), watcher::Config::default());
    let mut sets = std::pin::pin!(sets.default_backoff().applied_objects());
    while let Some(set) = sets.next().await {
        // The watcher recovers from errors by itself.
        let Ok(set) = set else { continue };
        let observation = Observation {
            name: set.name_any(),
            version: version(&set).unwrap_or_default(),
            at: Instant::now(),
        };
        if sender.send(observation).is_err() {
            return;
        }
    }
}

/// The version in a StatefulSet's pod template.
fn version(set: &StatefulSet) -> Option<String> {
    let pods = set.spec.as_ref()?.template.metadata.as_ref()?;
    pods.labels.as_ref()?.get("app.kubernetes.io/version").cloned()
}
