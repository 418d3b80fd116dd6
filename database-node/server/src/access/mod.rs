//! Authentication and authorization for every protocol.

pub(crate) mod accounts;
pub(crate) mod audit;
mod caller;
mod claims;
mod delegation;
mod freshness;
mod jwks;
mod jwks_source;
mod jwt;
mod passwords;
mod peer;
mod sharing;
mod throttle;
mod verified_tokens;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{SystemTime, UNIX_EPOCH};

use axum::http::HeaderMap;
use ipnet::IpNet;
use pliantdb_core::access::{Accounts, KeyHash, KeyOwner, Permissions, User, anonymous};
use pliantdb_core::protocol::{Credentials, Secret};
use pliantdb_core::{Error, UserName};
use pliantdb_storage::internal::SharedAccounts;

use crate::access::audit::{Audit, AuditError, Entry, Outcome};
use crate::backend::Databases;
use crate::config::{IdentitySettings, Settings};
use crate::security::login_sessions::{self, Sessions};
use crate::security::secrets;
use crate::security::token::{TokenError, TokenFile};
use crate::telemetry::metrics::Metrics;
use caller::VerifiedCredential;
use jwt::JwtVerifier;
use passwords::Passwords;
use throttle::Throttle;

pub(crate) use caller::Caller;
pub use jwks::JwksError;
pub(crate) use peer::{Peer, network};

const API_KEY_PREFIX: &str = "pliant_";

/// Authentication cannot be initialized.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    /// The token file cannot be used.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The JWKS file cannot be used.
    #[error(transparent)]
    Jwks(#[from] JwksError),
    /// The audit log cannot be written.
    #[error(transparent)]
    Audit(#[from] AuditError),
    /// The system's random number generator failed.
    #[error(transparent)]
    Random(#[from] Error),
}

/// Authenticates callers and resolves their permissions. Clones share state.
#[derive(Clone)]
pub(crate) struct Access(Arc<Inner>);

struct Inner {
    backend: OnceLock<Backend>,
    token: Option<TokenFile>,
    jwt: Option<JwtVerifier>,
    trusted_proxies: Vec<IpNet>,
    sessions: Arc<Sessions>,
    passwords: Passwords,
    throttle: Throttle,
    audit: Audit,
    metrics: Arc<Metrics>,
    /// Serializes user changes, so that only one user can be the first.
    first_user: tokio::sync::Mutex<()>,
}

/// Available once the databases are open.
struct Backend {
    databases: Databases,
    accounts: Arc<SharedAccounts>,
}

/// The credential files and the audit log.
pub(crate) struct AccessFiles {
    token: Option<TokenFile>,
    jwt: Option<JwtVerifier>,
    trusted_proxies: Vec<IpNet>,
    audit: Audit,
    passwords: Passwords,
}

impl AccessFiles {
    /// Called first during startup, so that a bad file is reported before anything is modified.
    pub(crate) fn open(settings: &Settings, identity: IdentitySettings) -> Result<Self, AccessError> {
        let jwt = JwtVerifier::from_settings(settings, identity.claims)?;
        Ok(Self {
            token: settings.token_file.as_deref().map(TokenFile::open).transpose()?,
            jwt,
            trusted_proxies: identity.trusted_proxies,
            audit: Audit::open(settings.audit_log.as_deref())?,
            passwords: Passwords::new()?,
        })
    }
}

impl Access {
    /// Only the token file and JWTs authenticate callers until [`Access::attach`] is called.
    pub(crate) fn new(files: AccessFiles, sessions: Arc<Sessions>, metrics: Arc<Metrics>) -> Self {
        let AccessFiles {
            token,
            jwt,
            trusted_proxies,
            audit,
            passwords,
        } = files;
        Self(Arc::new(Inner {
            backend: OnceLock::new(),
            token,
            jwt,
            trusted_proxies,
            sessions,
            passwords,
            throttle: Throttle::default(),
            audit,
            metrics,
            first_user: tokio::sync::Mutex::default(),
        }))
    }

    /// Enables the accounts stored in `databases`. Call it once.
    pub(crate) fn attach(&self, databases: Databases) {
        let accounts = databases.accounts();
        // Later calls have no effect.
        let _ = self.0.backend.set(Backend { databases, accounts });
    }

    /// Fails with [`Error::Unavailable`] until the databases are open.
    fn databases(&self) -> Result<&Databases, Error> {
        let backend = self.0.backend.get().map(|backend| &backend.databases);
        backend.ok_or_else(|| {
            let reason = "the server is starting and has not loaded its users yet; retry, or authenticate with the \
                 token from tokenFile";
            Error::Unavailable(reason.to_owned())
        })
    }

    /// Whether authentication is off: there is no token file, no identity provider and no user.
    pub(crate) fn is_open(&self) -> bool {
        self.0.token.is_none() && self.0.jwt.is_none() && self.accounts().1.has_no_users()
    }

    /// Reloads the credential files when they change and reopens the audit log on SIGHUP. Never returns.
    pub(crate) async fn watch(self) {
        let token = async {
            match &self.0.token {
                Some(token) => token.clone().watch().await,
                None => std::future::pending().await,
            }
        };
        let keys = async {
            match &self.0.jwt {
                Some(jwt) => jwt.watch().await,
                None => std::future::pending().await,
            }
        };
        let audit = async {
            use tokio::signal::unix::{SignalKind, signal};
            if self.0.audit.has_file()
                && let Ok(mut hang_up) = signal(SignalKind::hangup())
            {
                while hang_up.recv().await.is_some() {
                    self.0.audit.reopen();
                }
            }
        };
        tokio::join!(token, keys, audit);
    }

    /// The address that rate limits, login throttling and the audit log attribute an HTTP request to.
    pub(crate) fn client_address(&self, peer: Peer, headers: &HeaderMap) -> SocketAddr {
        peer.client_address(headers, &self.0.trusted_proxies)
    }

    /// Authenticates a caller.
    ///
    /// # Errors
    /// [`Error::Unauthenticated`] if the credentials are missing, invalid or throttled; [`Error::Busy`];
    /// [`Error::Unavailable`] if the accounts may be outdated.
    pub(crate) async fn authenticate(
        &self,
        credentials: Option<&Credentials>,
        peer: SocketAddr,
    ) -> Result<Caller, Error> {
        self.await_accounts_for(credentials).await?;
        match credentials {
            None => self.anonymous_caller(peer),
            Some(Credentials::Token(token)) => self.authenticate_bearer(token, peer).await,
            Some(Credentials::Password { user, password }) => {
                let (user, hash) = self.verify_password(user, password, peer).await?;
                let credential = VerifiedCredential::User {
                    user: user.clone(),
                    password: hash,
                    session: None,
                };
                self.admit(user.as_str().to_owned(), credential, peer)
            }
        }
    }

    /// Like [`Access::authenticate`], and audits the login. A password login also creates a session and returns its
    /// token.
    pub(crate) async fn log_in(
        &self,
        credentials: Option<&Credentials>,
        peer: SocketAddr,
    ) -> Result<(Caller, Option<Secret>), Error> {
        let Some(Credentials::Password { user, password }) = credentials else {
            let caller = self.authenticate(credentials, peer).await?;
            if credentials.is_some() {
                self.audit_login(caller.name(), peer, None);
            }
            return Ok((caller, None));
        };
        self.await_accounts_for(credentials).await?;
        let (user, hash) = self.verify_password(user, password, peer).await?;
        let (session, token) = self.0.sessions.create(user.clone(), hash.clone())?;
        self.store_session(session.hash(), session.shared()).await?;
        let credential = VerifiedCredential::User {
            user: user.clone(),
            password: hash,
            session: Some(session),
        };
        let caller = self.admit(user.as_str().to_owned(), credential, peer)?;
        self.audit_login(caller.name(), peer, None);
        Ok((caller, Some(token)))
    }

    /// Validates and hashes a new password.
    pub(crate) async fn hash_password(&self, password: &Secret) -> Result<Secret, Error> {
        self.0.passwords.hash(password).await
    }

    pub(crate) async fn check_password(
        &self,
        user: &UserName,
        password: &Secret,
        peer: SocketAddr,
    ) -> Result<(), Error> {
        self.verify_password(user.as_str(), password, peer)
            .await
            .map(drop)
    }

    /// Generates an API key and returns it with its hash.
    pub(crate) fn new_api_key(&self) -> Result<(Secret, KeyHash), Error> {
        let key = secrets::new_token(API_KEY_PREFIX)?;
        let hash = KeyHash(secrets::hash(key.expose().as_bytes()));
        Ok((key, hash))
    }

    /// The current accounts version, and the users, roles and API keys at that version.
    pub(crate) fn accounts(&self) -> (u64, Arc<Accounts>) {
        let backend = self.0.backend.get();
        backend.map_or_else(Default::default, |backend| backend.accounts.current())
    }

    pub(crate) fn audit(&self) -> &Audit {
        &self.0.audit
    }

    /// The lock to hold while creating what may be the first user.
    pub(crate) async fn lock_first_user(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.0.first_user.lock().await
    }

    /// A caller without credentials, even if the role `anonymous` permits nothing. An endpoint can still admit it.
    pub(crate) fn unauthenticated_caller(&self, peer: SocketAddr) -> Caller {
        self.anonymous_caller(peer).unwrap_or_else(|_| {
            Caller::new(self, peer, "anonymous".to_owned(), VerifiedCredential::Anonymous)
        })
    }

    fn anonymous_caller(&self, peer: SocketAddr) -> Result<Caller, Error> {
        if self.is_open() {
            return self.admit("everybody".to_owned(), VerifiedCredential::Open, peer);
        }
        self.admit("anonymous".to_owned(), VerifiedCredential::Anonymous, peer)
    }

    /// Like [`Access::verify_bearer`], but also looks up sessions on other nodes, and throttles wrong tokens.
    async fn authenticate_bearer(&self, token: &Secret, peer: SocketAddr) -> Result<Caller, Error> {
        let Inner {
            sessions, throttle, ..
        } = self.0.as_ref();
        let hash = secrets::hash(token.expose().as_bytes());
        let is_shared = matches!(
            self.databases(),
            Ok(Databases::Clustered(..) | Databases::Remote(_))
        ) && token.expose().starts_with(login_sessions::PREFIX)
            && sessions.find(token).is_none()
            && !sessions.was_ended(hash);
        let mut lookup_attempt = None;
        if is_shared {
            let (attempt, _permit) = throttle.session_lookup(hash, peer.ip()).await?;
            if let Some(found) = Box::pin(self.find_shared_session(hash)).await {
                sessions.adopt(hash, found);
            }
            lookup_attempt = Some(attempt);
        }
        match self.verify_bearer(token, peer) {
            Err(wrong @ Error::Unauthenticated(_)) => {
                match lookup_attempt {
                    // The delay was already applied before the lookup.
                    Some(attempt) => attempt.failed(),
                    None => throttle.wrong_token(hash, peer.ip()).await?,
                }
                Err(wrong)
            }
            admitted => admitted,
        }
    }

    fn verify_bearer(&self, token: &Secret, peer: SocketAddr) -> Result<Caller, Error> {
        let text = token.expose();
        if let Some(file) = &self.0.token
            && let Some(generation) = file.verify(text.as_bytes())
        {
            return self.admit(
                "administrator".to_owned(),
                VerifiedCredential::Token(generation),
                peer,
            );
        }
        let refuse = |reason: String| {
            self.audit_login("unknown", peer, Some(&reason));
            Err(Error::Unauthenticated(reason))
        };
        if text.starts_with(login_sessions::PREFIX) || text.starts_with(API_KEY_PREFIX) {
            self.databases()?;
        }
        if text.starts_with(login_sessions::PREFIX) {
            let Some(session) = self.0.sessions.find(token) else {
                return refuse("the session is unknown or has ended: log in again".to_owned());
            };
            let (name, password) = (session.user.as_str().to_owned(), session.password.clone());
            let credential = VerifiedCredential::User {
                user: session.user.clone(),
                password,
                session: Some(session),
            };
            return self.admit(name, credential, peer);
        }
        if text.starts_with(API_KEY_PREFIX) {
            let hash = KeyHash(secrets::hash(text.as_bytes()));
            let (_, accounts) = self.accounts();
            let Some((name, _)) = accounts.key_by_hash(&hash) else {
                return refuse("unknown API key; it may have been deleted".to_owned());
            };
            let name = name.clone();
            return self.admit(
                format!("key {name}"),
                VerifiedCredential::ApiKey { name, hash },
                peer,
            );
        }
        match &self.0.jwt {
            Some(jwt) if text.split('.').count() == 3 => match jwt.verify(token) {
                Ok(claims) => {
                    let name = format!("jwt {}", pliantdb_core::shorten(&claims.sub));
                    self.admit(name, VerifiedCredential::Jwt { claims }, peer)
                }
                Err(reason) => refuse(format!("the JWT was rejected: {reason}")),
            },
            _ if self.is_open() => self.anonymous_caller(peer),
            _ => refuse("the token is not valid for this server".to_owned()),
        }
    }

    /// Returns the user's name and password hash if the password is correct.
    async fn verify_password(
        &self,
        user: &str,
        password: &Secret,
        peer: SocketAddr,
    ) -> Result<(UserName, Secret), Error> {
        self.databases()?;
        let wrong = || Error::Unauthenticated("the user does not exist, or the password is wrong".to_owned());
        let Ok(name) = user.parse::<UserName>() else {
            self.audit_login("unknown", peer, Some("invalid user name"));
            return Err(wrong());
        };
        let hash = self.password_hash(&name);
        if let Some(hash) = &hash
            && self.0.passwords.is_cached(password, hash)
        {
            return Ok((name, hash.clone()));
        }
        let credential = self.0.passwords.fingerprint(&name, password, hash.as_ref());
        let attempt = self.0.throttle.attempt(&name, credential, peer.ip()).await;
        let attempt = attempt
            .inspect_err(|_| self.audit_login(name.as_str(), peer, Some("too many failed attempts")))?;
        // The password may have changed during the throttling delay.
        let hash = self.password_hash(&name);
        match (self.0.passwords.verify(password, hash.as_ref()).await?, hash) {
            (true, Some(hash)) => {
                attempt.succeeded();
                self.0.passwords.cache(password, &hash);
                Ok((name, hash))
            }
            _ => {
                attempt.failed();
                self.audit_login(
                    name.as_str(),
                    peer,
                    Some("the user does not exist, or the password is wrong"),
                );
                Err(wrong())
            }
        }
    }

    /// The password hash of an enabled user.
    fn password_hash(&self, name: &UserName) -> Option<Secret> {
        let (_, accounts) = self.accounts();
        let user = accounts.user(name).filter(|user| !user.is_disabled)?;
        user.password.clone()
    }

    fn admit(&self, name: String, credential: VerifiedCredential, peer: SocketAddr) -> Result<Caller, Error> {
        let caller = Caller::new(self, peer, name, credential);
        caller.check_authenticated()?;
        Ok(caller)
    }

    fn audit_login(&self, name: &str, peer: SocketAddr, failure: Option<&str>) {
        if failure.is_some() {
            self.0.metrics.login_refused();
        }
        self.0.audit.record(&Entry {
            caller: name,
            peer,
            action: "login",
            database: None,
            resource: None,
            result: match failure {
                None => Outcome::Allowed,
                Some(_) => Outcome::Denied,
            },
            reason: failure,
        });
    }

    fn version(&self) -> u64 {
        self.0
            .backend
            .get()
            .map_or(0, |backend| backend.accounts.version())
    }

    /// Checks that a credential has not expired or been rotated.
    fn check_validity(&self, credential: &VerifiedCredential) -> Result<(), Error> {
        let (is_valid, reason) = match credential {
            VerifiedCredential::Token(generation) => (
                self.0
                    .token
                    .as_ref()
                    .is_some_and(|token| token.generation() == *generation),
                "the token has been rotated",
            ),
            VerifiedCredential::Peer(generation) => (
                self.0
                    .token
                    .as_ref()
                    .is_some_and(|token| token.is_recent(*generation)),
                "the token has been rotated",
            ),
            VerifiedCredential::User {
                session: Some(session),
                ..
            } => (session.touch(), "the session has ended: log in again"),
            VerifiedCredential::ApiKey { name, .. } => {
                let now = self.databases()?.now_ms();
                let (_, accounts) = self.accounts();
                let expires = accounts.key(name).and_then(|key| key.expires_ms);
                (
                    expires.is_none_or(|expires| now < expires),
                    "the API key has expired",
                )
            }
            VerifiedCredential::Jwt { claims } => (claims.is_valid_at(now_s()), "the JWT has expired"),
            VerifiedCredential::Open
            | VerifiedCredential::Anonymous
            | VerifiedCredential::User { session: None, .. } => (true, ""),
        };
        if is_valid {
            Ok(())
        } else {
            Err(Error::Unauthenticated(reason.to_owned()))
        }
    }

    /// Resolves a credential's permissions, and returns the accounts version that was used.
    fn permissions(&self, credential: &VerifiedCredential) -> (u64, Result<Arc<Permissions>, Error>) {
        let (version, accounts) = self.accounts();
        let unauthenticated = |reason: &str| Err(Error::Unauthenticated(reason.to_owned()));
        let of_user = |user: Option<&User>| match user {
            Some(user) if !user.is_disabled => Ok(accounts.permissions(&user.roles)),
            Some(_) => unauthenticated("the user is disabled"),
            None => unauthenticated("the user no longer exists"),
        };
        let permissions = match credential {
            VerifiedCredential::Open if self.is_open() => Ok(Permissions::everything()),
            VerifiedCredential::Open => unauthenticated("this server now requires authentication: log in"),
            VerifiedCredential::Anonymous => {
                let permissions = accounts.permissions([&anonymous()]);
                if permissions.is_empty() {
                    unauthenticated(
                        "authentication is required: provide a token, or a user name and password",
                    )
                } else {
                    Ok(permissions)
                }
            }
            VerifiedCredential::Token(_) | VerifiedCredential::Peer(_) => Ok(Permissions::everything()),
            VerifiedCredential::User { user, password, .. } => match accounts.user(user) {
                Some(current) if current.password.as_ref() != Some(password) => {
                    unauthenticated("the user's password was changed: log in again")
                }
                user => of_user(user),
            },
            VerifiedCredential::ApiKey { name, hash } => match accounts.key(name) {
                Some(key) if key.hash == *hash => match &key.owner {
                    KeyOwner::User(user) => of_user(accounts.user(user)),
                    KeyOwner::Roles(roles) => Ok(accounts.permissions(roles)),
                },
                _ => unauthenticated("the API key was deleted"),
            },
            VerifiedCredential::Jwt { claims } => Ok(accounts.permissions(&claims.roles)),
        };
        (version, permissions.map(Arc::new))
    }
}

fn now_s() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since_epoch.as_secs()
}
