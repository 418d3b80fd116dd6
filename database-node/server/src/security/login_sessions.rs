//! Login sessions. They are kept in memory only, so a session is lost once every node that knows it has stopped.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use pliantdb_core::protocol::Secret;
use pliantdb_core::sync::{Mutex, MutexGuard};
use pliantdb_core::{Error, UserName};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::security::secrets::{TokenHash, hash, new_token};

pub(crate) const PREFIX: &str = "session_";
const IDLE_TIMEOUT: Duration = Duration::from_secs(12 * 60 * 60);
/// The maximum age, even for a session in use.
const LIFETIME: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// At this limit, the least recently used session is evicted.
const MAX_SESSIONS: usize = 50_000;

/// A session as it is sent between nodes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SharedSession {
    user: UserName,
    password: Secret,
    age: Duration,
    /// The time since its last use.
    idle: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct Sessions {
    active: Mutex<HashMap<TokenHash, Arc<Session>>>,
    /// Sessions that were logged out, and when. This keeps them from being adopted from a node that missed the logout.
    ended: Mutex<HashMap<TokenHash, Instant>>,
}

#[derive(Debug)]
pub(crate) struct Session {
    hash: TokenHash,
    pub(crate) user: UserName,
    /// The password hash at login. Changing the password invalidates the session.
    pub(crate) password: Secret,
    created: Instant,
    /// The time of last use, in milliseconds after creation.
    used_ms: AtomicU64,
    is_ended: AtomicBool,
}

impl Session {
    /// Returns whether the session is alive, and if so records the use.
    pub(crate) fn touch(&self) -> bool {
        let is_alive = self.is_alive();
        if is_alive {
            self.used_ms.store(self.age_ms(), Ordering::Relaxed);
        }
        is_alive
    }

    fn is_alive(&self) -> bool {
        let idle = Duration::from_millis(self.age_ms().saturating_sub(self.used_ms.load(Ordering::Relaxed)));
        !self.is_ended.load(Ordering::Acquire) && self.created.elapsed() < LIFETIME && idle < IDLE_TIMEOUT
    }

    fn age_ms(&self) -> u64 {
        u64::try_from(self.created.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub(crate) fn shared(&self) -> SharedSession {
        SharedSession {
            user: self.user.clone(),
            password: self.password.clone(),
            age: self.created.elapsed(),
            idle: self.last_used().elapsed(),
        }
    }

    /// The session's id, which does not reveal its token.
    pub(crate) fn hash(&self) -> TokenHash {
        self.hash
    }

    fn last_used(&self) -> Instant {
        self.created + Duration::from_millis(self.used_ms.load(Ordering::Relaxed))
    }
}

impl Sessions {
    /// Creates a session and returns it with its token.
    pub(crate) fn create(&self, user: UserName, password: Secret) -> Result<(Arc<Session>, Secret), Error> {
        let token = new_token(PREFIX)?;
        let session = Arc::new(Session {
            hash: hash(token.expose().as_bytes()),
            user,
            password,
            created: Instant::now(),
            used_ms: AtomicU64::new(0),
            is_ended: AtomicBool::new(false),
        });
        self.insert(&session);
        Ok((session, token))
    }

    /// Whether this node knows that the session was logged out.
    pub(crate) fn was_ended(&self, hash: TokenHash) -> bool {
        self.ended().contains_key(&hash)
    }

    fn ended(&self) -> MutexGuard<'_, HashMap<TokenHash, Instant>> {
        self.ended.lock()
    }

    fn record_ended(&self, hash: TokenHash) {
        let mut ended = self.ended();
        if ended.len() >= MAX_SESSIONS {
            ended.retain(|_, at| at.elapsed() < LIFETIME);
        }
        if ended.len() < MAX_SESSIONS {
            ended.entry(hash).or_insert_with(Instant::now);
        }
    }

    /// Stores a session received from another node, unless it is already known or was logged out.
    pub(crate) fn adopt(&self, hash: TokenHash, shared: SharedSession) {
        if self.was_ended(hash) || self.sessions().contains_key(&hash) {
            return;
        }
        let SharedSession {
            user,
            password,
            age,
            idle,
        } = shared;
        let used = age.saturating_sub(idle).as_millis();
        self.insert(&Arc::new(Session {
            hash,
            user,
            password,
            created: Instant::now().checked_sub(age).unwrap_or_else(Instant::now),
            used_ms: AtomicU64::new(u64::try_from(used).unwrap_or(u64::MAX)),
            is_ended: AtomicBool::new(false),
        }));
    }

    /// Looks up a live session on behalf of another node.
    pub(crate) fn share(&self, hash: TokenHash) -> Option<SharedSession> {
        let session = self.sessions().get(&hash).cloned()?;
        session.is_alive().then(|| session.shared())
    }

    /// Applies a logout from another node.
    pub(crate) fn end_by_hash(&self, hash: TokenHash) {
        self.record_ended(hash);
        let mut sessions = self.sessions();
        if let Some(session) = sessions.get(&hash).cloned() {
            end(&mut sessions, &session);
        }
    }

    fn insert(&self, session: &Arc<Session>) {
        let mut sessions = self.sessions();
        if sessions.len() >= MAX_SESSIONS {
            sessions.retain(|_, session| session.is_alive());
        }
        if sessions.len() >= MAX_SESSIONS
            && let Some(oldest) = sessions
                .values()
                .min_by_key(|session| session.last_used())
                .cloned()
        {
            end(&mut sessions, &oldest);
        }
        sessions.insert(session.hash, Arc::clone(session));
    }

    /// Looks up a live session by its token and records the use.
    pub(crate) fn find(&self, token: &Secret) -> Option<Arc<Session>> {
        let hash = hash(token.expose().as_bytes());
        let mut sessions = self.sessions();
        let session = Arc::clone(sessions.get(&hash)?);
        if !session.touch() {
            end(&mut sessions, &session);
            return None;
        }
        Some(session)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sessions().is_empty()
    }

    /// The sessions that were logged out in this period.
    pub(crate) fn ended_within(&self, period: Duration) -> Vec<TokenHash> {
        self.ended()
            .iter()
            .filter(|(_, at)| at.elapsed() <= period)
            .map(|(hash, _)| *hash)
            .collect()
    }

    fn sessions(&self) -> MutexGuard<'_, HashMap<TokenHash, Arc<Session>>> {
        self.active.lock()
    }
}

fn end(sessions: &mut HashMap<TokenHash, Arc<Session>>, session: &Session) {
    session.is_ended.store(true, Ordering::Release);
    sessions.remove(&session.hash);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create(sessions: &Sessions) -> (Arc<Session>, Secret) {
        sessions
            .create("ada".parse().unwrap(), Secret::new("hash"))
            .unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn expires_after_idle_timeout_or_lifetime() {
        let sessions = Sessions::default();
        let (session, token) = create(&sessions);
        assert!(token.expose().len() > 43 && sessions.find(&Secret::new("session_x")).is_none());
        for _ in 0..15 {
            tokio::time::advance(Duration::from_secs(11 * 60 * 60)).await;
            assert!(sessions.find(&token).is_some());
        }
        tokio::time::advance(Duration::from_secs(4 * 60 * 60)).await;
        assert!(!session.touch() && sessions.find(&token).is_none());
        let (idle, token) = create(&sessions);
        tokio::time::advance(IDLE_TIMEOUT).await;
        assert!(!idle.touch() && sessions.find(&token).is_none());
        assert!(sessions.sessions().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn logout_invalidates_existing_handles() {
        let sessions = Sessions::default();
        let (session, token) = create(&sessions);
        sessions.end_by_hash(session.hash());
        assert!(!session.touch() && sessions.find(&token).is_none());
    }
}
