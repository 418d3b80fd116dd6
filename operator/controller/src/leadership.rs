//! Leader election among the operator's replicas, using a Lease.
//!
//! The leader steps down as soon as it has failed to renew the Lease for [`RENEW_DEADLINE`]. Another replica takes over
//! after it has seen the Lease unchanged for [`LEASE_DURATION`], which is longer. Each uses its own monotonic clock, so
//! clock skew is harmless. Every update carries a resource version, so only one of two racing candidates succeeds.
//! docs/decisions/0003-leader-election.md explains why no library is used.
//!
//! A Lease is not a fence, because a process can be paused at any point. Every destructive request therefore also
//! carries the UID of its target as a precondition.

use std::time::{Duration, Instant};

use anyhow::Context;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use k8s_openapi::jiff::Timestamp;
use kube::api::PostParams;
use kube::{Api, Client};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// How long a candidate must see the Lease unchanged before taking it.
const LEASE_DURATION: Duration = Duration::from_secs(30);
/// How long the leader keeps acting after its last successful renewal.
const RENEW_DEADLINE: Duration = Duration::from_secs(15);
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// How often candidates poll the Lease, and how soon a failed renewal is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ElectionState {
    /// The Lease has not been read yet.
    Unknown,
    /// Another replica holds the Lease, or this one is about to acquire it.
    Follower,
    Leader,
}

/// A leader election that runs in the background.
pub struct Leadership {
    state: watch::Receiver<ElectionState>,
    resign: CancellationToken,
    task: JoinHandle<()>,
}

impl Leadership {
    /// Starts campaigning as `identity` for the Lease `name` in the operator's namespace.
    pub fn campaign(client: Client, name: &str, identity: &str) -> Self {
        let api = Api::default_namespaced(client);
        let (sender, state) = watch::channel(ElectionState::Unknown);
        let resign = CancellationToken::new();
        let candidate = Candidate {
            api,
            name: name.into(),
            identity: identity.into(),
            observed: None,
        };
        let task = tokio::spawn(candidate.run(sender, resign.clone()));
        Self { state, resign, task }
    }

    /// Waits until the Lease has been read once, regardless of its holder.
    pub async fn wait_until_observed(&mut self) {
        // The sender is dropped only when the task ends, after the Lease is lost or released.
        let _ = self
            .state
            .wait_for(|state| *state != ElectionState::Unknown)
            .await;
    }

    /// Waits until this replica holds the lease.
    ///
    /// # Errors
    /// If the election task has ended.
    pub async fn wait_until_elected(&mut self) -> anyhow::Result<()> {
        let won = self.state.wait_for(|state| *state == ElectionState::Leader).await;
        won.map(drop).context("leader election has stopped")
    }

    /// Waits until this replica has lost the Lease, or can no longer be sure that it holds it.
    pub async fn wait_until_lost(&mut self) {
        let _ = self.state.wait_for(|state| *state != ElectionState::Leader).await;
    }

    /// Releases the Lease, so that another replica need not wait for it to expire.
    pub async fn resign(self) {
        self.resign.cancel();
        // The task's requests have timeouts. If the task has panicked, there is nothing left to release.
        let _ = self.task.await;
    }
}

struct Candidate {
    api: Api<Lease>,
    name: String,
    identity: String,
    /// The Lease of another holder as last read, and when that version was first read.
    observed: Option<(LeaseSpec, Instant)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    /// The Lease is free, expired or already ours: acquire or renew it.
    Hold,
    /// Another replica holds the Lease.
    Wait,
    /// The write conflicted with another update.
    Conflict,
}

impl Candidate {
    async fn run(mut self, state: watch::Sender<ElectionState>, resign: CancellationToken) {
        let mut renewed: Option<Instant> = None;
        loop {
            let started = Instant::now();
            let delay = match timeout(REQUEST_TIMEOUT, self.step()).await {
                Ok(Ok(Decision::Hold)) => {
                    renewed = Some(started);
                    state.send_replace(ElectionState::Leader);
                    RENEW_INTERVAL
                }
                Ok(Ok(Decision::Wait)) if renewed.is_some() => {
                    tracing::error!("Another replica has taken the Lease");
                    break;
                }
                Ok(Ok(Decision::Wait)) => {
                    state.send_replace(ElectionState::Follower);
                    RETRY_INTERVAL
                }
                Ok(Ok(Decision::Conflict)) => RETRY_INTERVAL,
                Ok(Err(error)) => {
                    tracing::warn!(lease = self.name, %error, "Cannot read or renew the Lease; retrying");
                    RETRY_INTERVAL
                }
                Err(_) => {
                    tracing::warn!(lease = self.name, "Lease request timed out; retrying");
                    RETRY_INTERVAL
                }
            };
            let deadline = renewed.map(|renewed| renewed + RENEW_DEADLINE);
            if deadline.is_some_and(|deadline| Instant::now() + delay >= deadline) {
                break;
            }
            tokio::select! {
                () = tokio::time::sleep(delay) => {}
                () = resign.cancelled() => {
                    if renewed.is_some() {
                        self.release().await;
                    }
                    break;
                }
            }
        }
        state.send_replace(ElectionState::Follower);
    }

    /// Reads the Lease, and acquires or renews it if possible.
    async fn step(&mut self) -> Result<Decision, kube::Error> {
        let live = self.api.get_opt(&self.name).await?;
        let spec = live
            .as_ref()
            .and_then(|lease| lease.spec.clone())
            .unwrap_or_default();
        if self.decide(&spec, Instant::now()) == Decision::Wait {
            return Ok(Decision::Wait);
        }
        let now = MicroTime(Timestamp::now());
        let ours = spec.holder_identity.as_deref() == Some(&self.identity);
        let mut lease = live.unwrap_or_else(|| Lease {
            metadata: ObjectMeta {
                name: Some(self.name.clone()),
                ..ObjectMeta::default()
            },
            spec: None,
        });
        lease.spec = Some(LeaseSpec {
            holder_identity: Some(self.identity.clone()),
            lease_duration_seconds: i32::try_from(LEASE_DURATION.as_secs()).ok(),
            acquire_time: if ours {
                spec.acquire_time
            } else {
                Some(now.clone())
            },
            renew_time: Some(now),
            lease_transitions: Some(spec.lease_transitions.unwrap_or(0) + i32::from(!ours)),
            ..LeaseSpec::default()
        });
        self.write(&lease).await
    }

    fn decide(&mut self, lease: &LeaseSpec, now: Instant) -> Decision {
        let holder = lease.holder_identity.as_deref().unwrap_or_default();
        if holder.is_empty() || holder == self.identity {
            return Decision::Hold;
        }
        match &self.observed {
            Some((seen, since)) if seen == lease => {
                if now.duration_since(*since) >= LEASE_DURATION {
                    Decision::Hold
                } else {
                    Decision::Wait
                }
            }
            _ => {
                self.observed = Some((lease.clone(), now));
                Decision::Wait
            }
        }
    }

    /// Creates the Lease, or replaces exactly the version that was read.
    async fn write(&self, lease: &Lease) -> Result<Decision, kube::Error> {
        let params = PostParams::default();
        let written = match lease.metadata.resource_version {
            Some(_) => self.api.replace(&self.name, &params, lease).await,
            None => self.api.create(&params, lease).await,
        };
        match written {
            Ok(_) => Ok(Decision::Hold),
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(Decision::Conflict),
            Err(error) => Err(error),
        }
    }

    async fn release(&self) {
        let released = async {
            let Some(mut lease) = self.api.get_opt(&self.name).await? else {
                return Ok(());
            };
            let spec = lease.spec.get_or_insert_default();
            if spec.holder_identity.as_deref() == Some(&self.identity) {
                spec.holder_identity = None;
                self.write(&lease).await?;
            }
            Ok::<(), kube::Error>(())
        };
        match timeout(REQUEST_TIMEOUT, released).await {
            Ok(Ok(())) => tracing::info!("Released the Lease"),
            Ok(Err(error)) => tracing::warn!(%error, "Cannot release the Lease"),
            Err(_) => tracing::warn!("Timed out releasing the Lease"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const _: () = assert!(
        RENEW_DEADLINE.as_secs() + REQUEST_TIMEOUT.as_secs() + RETRY_INTERVAL.as_secs()
            < LEASE_DURATION.as_secs(),
        "the leader must stop before another replica can take over"
    );

    fn lease(holder: &str, renewed_at: i64) -> LeaseSpec {
        LeaseSpec {
            holder_identity: Some(holder.into()),
            renew_time: Some(MicroTime(Timestamp::from_second(renewed_at).expect("a time"))),
            ..LeaseSpec::default()
        }
    }

    #[tokio::test]
    async fn lease_is_taken_only_after_unchanged_for_lease_duration() {
        let config = kube::Config::new("http://127.0.0.1:9".parse().expect("a URL"));
        let client = Client::try_from(config).expect("a client");
        let mut candidate = Candidate {
            api: Api::default_namespaced(client),
            name: "lease".into(),
            identity: "me".into(),
            observed: None,
        };
        let start = Instant::now();
        let mut decide = |holder: &str, renewed_at: i64, seconds: u64| {
            candidate.decide(&lease(holder, renewed_at), start + Duration::from_secs(seconds))
        };
        assert_eq!(decide("", 0, 0), Decision::Hold, "free");
        assert_eq!(decide("me", 0, 0), Decision::Hold, "ours");
        assert_eq!(
            decide("you", 1, 0),
            Decision::Wait,
            "first observation, regardless of renewTime"
        );
        assert_eq!(decide("you", 1, 29), Decision::Wait);
        assert_eq!(decide("you", 2, 31), Decision::Wait, "renewed");
        assert_eq!(decide("you", 2, 60), Decision::Wait);
        assert_eq!(
            decide("you", 2, 61),
            Decision::Hold,
            "not renewed for its duration"
        );
        assert_eq!(
            decide("they", 2, 62),
            Decision::Wait,
            "another replica won the race"
        );
    }
}
