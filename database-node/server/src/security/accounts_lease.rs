//! Bounds the age of the accounts that a cluster node or a stateless server authorizes requests with.
//!
//! The process checks its copy in the background, and each check grants it a short lease. A request waits only while there is no
//! lease, as after a pause. A revocation returns once every process has applied it or has lost its lease.
//!
//! A check is *confirmed* if the meta leader took part. Otherwise the process only found no newer accounts. That keeps it serving
//! during an election or a partition, but only for [`MAX_UNCONFIRMED`].

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pliantdb_core::Error;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// Counted from the start of a check, so that a pause during the check shortens it.
pub(crate) const LEASE: Duration = Duration::from_secs(3);
/// How long a process that is cut off accepts passwords, sessions and API keys.
const MAX_UNCONFIRMED: Duration = Duration::from_secs(5 * 60);

/// This process's lease on its copy of the accounts.
pub(crate) struct AccountsLease {
    checks: watch::Sender<Checks>,
    /// A restart grants the same time as a confirmation, so that an administrator can recover a cluster that has no meta leader.
    started: Instant,
    /// How long a request waits for a lease.
    wait_timeout: Duration,
    /// Whether the latest check was past [`MAX_UNCONFIRMED`], so that each outage is logged once.
    was_cut_off: AtomicBool,
}

/// When the latest checks began.
#[derive(Default)]
struct Checks {
    any: Option<Instant>,
    confirmed: Option<Instant>,
    /// When the lease last became confirmed.
    confirmed_since: Option<Instant>,
}

fn is_recent(check: Option<Instant>) -> bool {
    check.is_some_and(|at| at.elapsed() < LEASE)
}

impl AccountsLease {
    pub(crate) fn new(wait_timeout: Duration) -> Self {
        Self {
            checks: watch::Sender::default(),
            started: Instant::now(),
            wait_timeout,
            was_cut_off: AtomicBool::new(false),
        }
    }

    /// Records a check that began at `at`. The process must have applied its result.
    pub(crate) fn renew(&self, at: Instant, is_confirmed: bool) {
        self.checks.send_modify(|checks| {
            if is_confirmed && !is_recent(checks.confirmed) {
                checks.confirmed_since = Some(Instant::now());
            }
            checks.any = checks.any.max(Some(at));
            checks.confirmed = checks.confirmed.max(is_confirmed.then_some(at));
        });
        if self.is_newly_cut_off() {
            tracing::error!(
                "No contact with the meta leader for five minutes; refusing passwords, sessions and API keys until it \
                 returns. The admin token and JWTs still work"
            );
        }
    }

    /// True once per outage, when it exceeds [`MAX_UNCONFIRMED`].
    fn is_newly_cut_off(&self) -> bool {
        let is_cut_off = self.unconfirmed_for() > MAX_UNCONFIRMED;
        let was_cut_off = self.was_cut_off.swap(is_cut_off, Ordering::Relaxed);
        is_cut_off && !was_cut_off
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        is_recent(self.checks.borrow().confirmed)
    }

    /// Whether the lease has been confirmed without a gap from `start` until now.
    pub(crate) fn is_confirmed_since(&self, start: Instant) -> bool {
        let checks = self.checks.borrow();
        is_recent(checks.confirmed) && checks.confirmed_since.is_some_and(|since| since <= start)
    }

    /// The time since the latest check.
    pub(crate) fn age(&self) -> Duration {
        self.checks.borrow().any.unwrap_or(self.started).elapsed()
    }

    /// The time since the latest confirmed check.
    pub(crate) fn unconfirmed_for(&self) -> Duration {
        self.checks.borrow().confirmed.unwrap_or(self.started).elapsed()
    }

    /// Waits for a lease. `is_stored` says whether the caller's credential is part of the accounts.
    ///
    /// # Errors
    /// [`Error::Unavailable`], so that the client tries another node.
    pub(crate) async fn wait(&self, is_stored: bool) -> Result<(), Error> {
        let mut checks = self.checks.subscribe();
        if timeout(self.wait_timeout, checks.wait_for(|checks| is_recent(checks.any)))
            .await
            .is_err()
        {
            return Err(Error::Unavailable(
                "this node cannot update its copy of the users, roles and API keys; use another node"
                    .to_owned(),
            ));
        }
        if is_stored && self.unconfirmed_for() > MAX_UNCONFIRMED {
            return Err(Error::Unavailable(
                "this node has not reached the meta leader for five minutes, so it cannot tell whether the credentials \
                 were revoked; use another node or the token from tokenFile, or restart this node to administer it"
                    .to_owned(),
            ));
        }
        Ok(())
    }
}

/// The leases that a storage node has granted to stateless servers and workers, by their connection.
#[derive(Default)]
pub(crate) struct GrantedLeases(watch::Sender<HashMap<SocketAddr, Grant>>);

struct Grant {
    at: Instant,
    /// The latest version of the accounts that the holder is known to have.
    version: Option<u64>,
}

impl GrantedLeases {
    pub(crate) fn record(&self, holder: SocketAddr, at: Instant, version: Option<u64>) {
        self.0.send_modify(|grants| {
            grants.retain(|_, grant| is_recent(Some(grant.at)));
            grants.insert(holder, Grant { at, version });
        });
    }

    /// Waits until every holder has this version of the accounts, or has lost the lease on an earlier one.
    pub(crate) async fn wait_for(&self, version: u64) {
        let is_harmless = |grant: &Grant| grant.version >= Some(version) || !is_recent(Some(grant.at));
        let mut grants = self.0.subscribe();
        let _ = timeout(LEASE, grants.wait_for(|grants| grants.values().all(is_harmless))).await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn check_that_began_before_a_pause_grants_no_lease() {
        let (lease, before) = (AccountsLease::new(Duration::from_secs(15)), Instant::now());
        advance(LEASE).await;
        lease.renew(before, true);
        assert!(lease.wait(false).await.is_err());
        lease.renew(Instant::now(), true);
        assert_eq!(lease.wait(true).now_or_never(), Some(Ok(())));
    }

    #[tokio::test(start_paused = true)]
    async fn cut_off_process_refuses_stored_credentials_after_five_minutes() {
        let lease = AccountsLease::new(Duration::from_secs(15));
        lease.renew(Instant::now(), true);
        for (seconds, accepts) in [(299, true), (2, false)] {
            advance(Duration::from_secs(seconds)).await;
            lease.renew(Instant::now(), false);
            assert_eq!(lease.wait(true).await.is_ok(), accepts);
            assert_eq!(lease.wait(false).await, Ok(()));
        }
        lease.renew(Instant::now(), true);
        assert_eq!(lease.wait(true).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn change_waits_for_each_holder_or_the_end_of_its_lease() {
        let (granted, holder) = (GrantedLeases::default(), "127.0.0.1:1".parse().unwrap());
        granted.record(holder, Instant::now(), Some(7));
        assert!(granted.wait_for(7).now_or_never().is_some());
        assert!(granted.wait_for(8).now_or_never().is_none());
        advance(LEASE).await;
        assert!(granted.wait_for(8).now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn late_confirmation_does_not_close_a_gap() {
        let (lease, start) = (AccountsLease::new(Duration::from_secs(15)), Instant::now());
        for _ in 0..5 {
            lease.renew(Instant::now(), true);
            advance(LEASE / 2).await;
            assert!(lease.is_confirmed_since(start));
        }
        let began = Instant::now();
        advance(LEASE / 2).await;
        assert!(!lease.is_confirmed_since(start));
        lease.renew(began, true);
        assert!(lease.is_confirmed_since(Instant::now()) && !lease.is_confirmed_since(start));
    }

    #[tokio::test(start_paused = true)]
    async fn each_outage_is_reported_once() {
        let lease = AccountsLease::new(Duration::from_secs(15));
        for _ in 0..2 {
            lease.renew(Instant::now(), true);
            advance(MAX_UNCONFIRMED + LEASE).await;
            assert!(lease.is_newly_cut_off());
            assert!(!lease.is_newly_cut_off());
        }
    }
}
