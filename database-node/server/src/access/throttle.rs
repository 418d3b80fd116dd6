//! Slows down the guessing of passwords and tokens.
//!
//! Many clients can share one address behind a proxy or NAT, so a failure counts against as few of them as possible:
//!
//! | Failure | Counts against |
//! |---|---|
//! | the same wrong password or token again | only further repeats of it |
//! | another password for the same user | the user, and the user at that address |
//! | a password for another user | that user and the address |
//! | another token | the tokens from the address |

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pliantdb_core::{Error, UserName};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use super::secrets::TokenHash;

/// So many failures are free.
const FREE: u32 = 5;
/// So many wrong tokens are: a program whose token has expired sends it with every request until it has another.
const FREE_TOKENS: u32 = 20;
/// The wrong passwords for one user that an address may try, however often that user logs in meanwhile.
const FREE_GUESSES: u32 = 20;
/// How long the attempt after them waits; each further one twice as long.
const FIRST_DELAY: Duration = Duration::from_millis(250);
/// The longest that an attempt waits.
const MAX_DELAY: Duration = Duration::from_secs(30);
/// Of so many sessions that are not known here other nodes are asked at once; further ones wait in line.
const ASKED_AT_ONCE: usize = 16;
/// How long one waits in that line, which one node that does not answer can hold up.
const IN_LINE: Duration = Duration::from_secs(5);
/// So many attempts of one user name, or one peer, wait at once; the next is refused.
const MAX_WAITING: u32 = 4;
/// Failures are forgotten when none has come for so long.
const MEMORY: Duration = Duration::from_secs(15 * 60);
/// How many subjects are remembered. A failed login adds up to four.
const MAX_REMEMBERED: usize = 20_000;

/// What failures are counted against.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Subject {
    /// One exact credential from one address. The address keeps others from probing for recently mistyped passwords.
    Credential(TokenHash, IpAddr),
    User(UserName),
    /// Counts the passwords that an address has tried for a user. The real user's logins do not reset it.
    UserAt(UserName, IpAddr),
    /// Counts the user names that have failed from an address.
    Peer(IpAddr),
    /// Counts the distinct wrong tokens from an address.
    Tokens(IpAddr),
}

impl Subject {
    fn free(&self) -> u32 {
        match self {
            Self::Credential(..) | Self::User(_) | Self::Peer(_) => FREE,
            Self::Tokens(_) => FREE_TOKENS,
            Self::UserAt(..) => FREE_GUESSES,
        }
    }
}

#[derive(Debug)]
struct Failures {
    count: u32,
    last: Instant,
    /// How many attempts wait now.
    waiting: u32,
}

impl Failures {
    fn recent(&self) -> u32 {
        if self.last.elapsed() < MEMORY {
            self.count
        } else {
            0
        }
    }

    fn delay(&self, free: u32) -> Duration {
        let doubled = |beyond: u32| FIRST_DELAY.saturating_mul(1 << beyond.min(16));
        let beyond = self.recent().checked_sub(free);
        beyond.map_or(Duration::ZERO, |beyond| doubled(beyond).min(MAX_DELAY))
    }
}

type Table = HashMap<Subject, Failures>;

/// Whether the first subject of a kind has failed recently.
fn has_failed(table: &Table, subjects: &[Subject], is_kind: fn(&Subject) -> bool) -> bool {
    let subject = subjects.iter().find(|subject| is_kind(subject));
    subject
        .and_then(|subject| table.get(subject))
        .is_some_and(|failures| failures.recent() > 0)
}

/// The subjects that an attempt affects. Repeating a credential that is known to be wrong is not a guess.
fn affected(table: &Table, subjects: &[Subject]) -> Vec<Subject> {
    let is_credential = |subject: &Subject| matches!(subject, Subject::Credential(..));
    let is_repeat = has_failed(table, subjects, is_credential);
    subjects
        .iter()
        .filter(|subject| !is_repeat || is_credential(subject))
        .cloned()
        .collect()
}

/// The delay and the number of waiting attempts of each subject that delays.
fn delays<'a>(table: &'a Table, subjects: &'a [Subject]) -> impl Iterator<Item = (Duration, u32)> + 'a {
    subjects.iter().filter_map(|subject| {
        let failures = table.get(subject)?;
        let delay = failures.delay(subject.free());
        (!delay.is_zero()).then_some((delay, failures.waiting))
    })
}

fn token_subjects(token: TokenHash, peer: IpAddr) -> [Subject; 2] {
    [
        Subject::Credential(token, network(peer)),
        Subject::Tokens(network(peer)),
    ]
}

/// Remembers who failed lately.
#[derive(Debug)]
pub(super) struct Throttle {
    failures: Mutex<Table>,
    /// Who may ask other nodes.
    places: Semaphore,
}

impl Default for Throttle {
    fn default() -> Self {
        Self {
            failures: Mutex::default(),
            places: Semaphore::new(ASKED_AT_ONCE),
        }
    }
}

/// An attempt that may be made now.
pub(super) struct Attempt<'t> {
    throttle: &'t Throttle,
    subjects: Vec<Subject>,
}

impl Throttle {
    /// Waits until a password of `user` may be checked. `credential` is a keyed hash of the user and the password.
    ///
    /// # Errors
    /// [`Error::Unauthenticated`] when too many wait already.
    pub(super) async fn attempt(
        &self,
        user: &UserName,
        credential: TokenHash,
        peer: IpAddr,
    ) -> Result<Attempt<'_>, Error> {
        let peer = network(peer);
        let subjects = [
            Subject::Credential(credential, peer),
            Subject::User(user.clone()),
            Subject::UserAt(user.clone(), peer),
            Subject::Peer(peer),
        ];
        self.attempt_of(&subjects, || format!("failed logins as {user:?} or"))
            .await
    }

    /// Waits after a wrong token, the longer the more there were from there. A right one waits for nothing.
    ///
    /// # Errors
    /// [`Error::Unauthenticated`] when too many wait already.
    pub(super) async fn wrong_token(&self, token: TokenHash, peer: IpAddr) -> Result<(), Error> {
        self.token(&token_subjects(token, peer)).await?.failed();
        Ok(())
    }

    /// Waits until an unknown session may be looked up on the other nodes. It waits as long as a wrong token would, because
    /// each lookup is a request to every node.
    ///
    /// # Errors
    /// [`Error::Unauthenticated`] when too many wait already; [`Error::Closed`].
    pub(super) async fn question(
        &self,
        token: TokenHash,
        peer: IpAddr,
    ) -> Result<(Attempt<'_>, SemaphorePermit<'_>), Error> {
        let subjects = token_subjects(token, peer);
        loop {
            let was_delayed = self.is_delayed(&subjects);
            let attempt = self.token(&subjects).await?;
            let place = timeout(IN_LINE, self.places.acquire())
                .await
                .map_err(|_| Error::Busy)?;
            let place = place.map_err(|_| Error::Closed)?;
            // While it stood in line others from there can have turned out to be wrong.
            if was_delayed || !self.is_delayed(&subjects) {
                return Ok((attempt, place));
            }
        }
    }

    async fn token(&self, subjects: &[Subject]) -> Result<Attempt<'_>, Error> {
        self.attempt_of(subjects, || "wrong tokens".to_owned()).await
    }

    fn is_delayed(&self, subjects: &[Subject]) -> bool {
        let table = self.failures();
        delays(&table, &affected(&table, subjects)).next().is_some()
    }

    async fn attempt_of(
        &self,
        subjects: &[Subject],
        failed: impl FnOnce() -> String,
    ) -> Result<Attempt<'_>, Error> {
        let (subjects, delay) = {
            let mut failures = self.failures();
            let subjects = affected(&failures, subjects);
            let (delay, _) = delays(&failures, &subjects).max().unwrap_or_default();
            if delays(&failures, &subjects).any(|(_, waiting)| waiting >= MAX_WAITING) {
                return Err(Error::Unauthenticated(format!(
                    "there were too many {} from your address: try again in {} s",
                    failed(),
                    delay.as_secs().max(1)
                )));
            }
            for subject in &subjects {
                make_room(&mut failures);
                let of_subject = failures.entry(subject.clone()).or_insert_with(|| Failures {
                    count: 0,
                    last: Instant::now(),
                    waiting: 0,
                });
                of_subject.waiting += 1;
            }
            (subjects, delay)
        };
        // Dropped while it waits, it waits no longer.
        let attempt = Attempt {
            throttle: self,
            subjects,
        };
        tokio::time::sleep(delay).await;
        Ok(attempt)
    }

    fn failures(&self) -> MutexGuard<'_, Table> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Attempt<'_> {
    /// The credential was wrong.
    pub(super) fn failed(self) {
        let mut table = self.throttle.failures();
        let is_same_user = has_failed(&table, &self.subjects, |subject| {
            matches!(subject, Subject::UserAt(..))
        });
        // Checked again, because a connection pool sends the same credential many times at once.
        for subject in affected(&table, &self.subjects) {
            // It can have been forgotten to make room.
            let Some(failures) = table.get_mut(&subject) else {
                continue;
            };
            // An address stays throttled while it guesses, even if it tries no new user name.
            let counts = !(is_same_user && matches!(subject, Subject::Peer(_)));
            failures.count = failures.recent().saturating_add(counts.into());
            failures.last = Instant::now();
        }
    }

    /// The password was right. The address is not forgiven: an attacker may know one password and guess others.
    pub(super) fn succeeded(self) {
        let mut table = self.throttle.failures();
        for subject in &self.subjects {
            if matches!(subject, Subject::Credential(..) | Subject::User(_))
                && let Some(failures) = table.get_mut(subject)
            {
                failures.count = 0;
            }
        }
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let mut failures = self.throttle.failures();
        for subject in &self.subjects {
            if let Some(of_subject) = failures.get_mut(subject) {
                of_subject.waiting = of_subject.waiting.saturating_sub(1);
                if of_subject.waiting == 0 && of_subject.count == 0 {
                    failures.remove(subject);
                }
            }
        }
    }
}

/// Who has one address of IPv6 has all of its /64.
fn network(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(address) => {
            let bits = address.to_bits() & (u128::MAX << 64);
            IpAddr::V6(bits.into())
        }
        address => address,
    }
}

/// Forgets old failures, and if that is not enough the oldest of those that are remembered.
fn make_room(failures: &mut Table) {
    if failures.len() < MAX_REMEMBERED {
        return;
    }
    failures.retain(|_, failures| failures.waiting > 0 || failures.last.elapsed() < MEMORY);
    if failures.len() >= MAX_REMEMBERED {
        // Many at once, so that not every attempt has to look for one.
        let mut times: Vec<_> = failures.values().map(|failures| failures.last).collect();
        let (_, limit, _) = times.select_nth_unstable(MAX_REMEMBERED / 8);
        let limit = *limit;
        failures.retain(|_, failures| failures.last > limit);
    }
}

#[cfg(test)]
mod tests;
