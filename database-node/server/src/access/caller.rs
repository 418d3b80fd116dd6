//! An authenticated caller.

use std::hash::Hash;
use std::net::SocketAddr;
use std::sync::Arc;

use pliantdb_core::access::{
    KeyHash, KeyOwner, Need, Permission, Permissions, Resource, administrator, needed,
};
use pliantdb_core::protocol::{Secret, ServerRequest, WhoAmI};
use pliantdb_core::sync::RwLock;
use pliantdb_core::{ApiKeyName, Error, UserName};

use super::{Access, network};
use crate::access::audit::{Entry, Outcome};
use crate::security::login_sessions::Session;

/// An authenticated caller. Permissions are checked on every request, so changes to users and roles also apply
/// immediately to open connections. Clones share state.
#[derive(Clone)]
pub(crate) struct Caller(Arc<Identity>);

struct Identity {
    access: Access,
    peer: SocketAddr,
    name: String,
    credential: VerifiedCredential,
    cached: RwLock<CachedPermissions>,
}

/// The credential that a caller authenticated with.
pub(super) enum VerifiedCredential {
    /// None, because authentication is off.
    Open,
    /// None, although authentication is on.
    Anonymous,
    /// The token file's token, with its generation.
    Token(u64),
    /// The same, from a stateless server or worker.
    Peer(u64),
    /// A password, stored as its hash, or a session that was created with it.
    User {
        user: UserName,
        password: Secret,
        session: Option<Arc<Session>>,
    },
    ApiKey {
        name: ApiKeyName,
        hash: KeyHash,
    },
    Jwt {
        claims: Arc<super::claims::Claims>,
    },
}

/// The permissions resolved at one version of the accounts.
struct CachedPermissions {
    version: u64,
    permissions: Result<Arc<Permissions>, Error>,
}

/// A stored task names the caller that it runs as, so no client may write one, or read another's.
fn is_reserved(need: &Need<'_>) -> bool {
    matches!(need, Need::Action(_, Resource::Collection(_, collection)) if pliantdb_query::is_queue_collection(collection))
}

fn allows(permissions: &Permissions, need: &Need<'_>) -> bool {
    permissions.allow(need) && !is_reserved(need)
}

impl Caller {
    pub(super) fn new(
        access: &Access,
        peer: SocketAddr,
        name: String,
        credential: VerifiedCredential,
    ) -> Self {
        let (version, permissions) = access.permissions(&credential);
        Self(Arc::new(Identity {
            access: access.clone(),
            peer,
            name,
            credential,
            cached: RwLock::new(CachedPermissions { version, permissions }),
        }))
    }

    /// Authorizes a request.
    ///
    /// # Errors
    /// [`Error::Denied`], which names the missing permission; [`Error::Unauthenticated`] if the credentials are missing
    /// or no longer valid.
    pub(crate) fn check(&self, command: &ServerRequest) -> Result<(), Error> {
        let permissions = self.permissions()?;
        match needed(command)
            .into_iter()
            .find(|need| !allows(&permissions, need))
        {
            None => Ok(()),
            Some(missing) => Err(self.deny(&missing)),
        }
    }

    /// Like [`Caller::check`], for a single permission.
    pub(crate) fn check_need(&self, need: &Need<'_>) -> Result<(), Error> {
        if allows(&*self.permissions()?, need) {
            Ok(())
        } else {
            Err(self.deny(need))
        }
    }

    /// Like [`Caller::check_need`], but for filtering: a missing permission is not audited.
    pub(crate) fn may(&self, need: &Need<'_>) -> bool {
        self.permissions()
            .is_ok_and(|permissions| allows(&permissions, need))
    }

    /// Identifies the caller across sessions and nodes. Unlike [`Caller::name`], it never collides between kinds of
    /// credentials.
    pub(crate) fn principal(&self) -> String {
        match &self.0.credential {
            VerifiedCredential::Open | VerifiedCredential::Anonymous => "anonymous".to_owned(),
            VerifiedCredential::Token(_) | VerifiedCredential::Peer(_) => "token".to_owned(),
            VerifiedCredential::User { user, .. } => format!("user:{user}"),
            VerifiedCredential::ApiKey { name, .. } => format!("key:{name}"),
            VerifiedCredential::Jwt { claims } => format!("jwt:{}", claims.sub),
        }
    }

    /// What the memory budget counts as one caller. The address separates clients that share credentials, or have none.
    pub(crate) fn memory_key(&self) -> impl Hash {
        (self.name(), network(self.peer().ip()))
    }

    /// Checks that the credentials are still valid.
    pub(crate) fn check_authenticated(&self) -> Result<(), Error> {
        self.permissions().map(drop)
    }

    fn permissions(&self) -> Result<Arc<Permissions>, Error> {
        let Identity {
            access,
            credential,
            cached,
            ..
        } = self.0.as_ref();
        access.check_validity(credential)?;
        let version = access.version();
        {
            let cached = cached.read();
            if cached.version == version {
                return cached.permissions.clone();
            }
        }
        let (version, permissions) = access.permissions(credential);
        let mut cached = cached.write();
        *cached = CachedPermissions { version, permissions };
        cached.permissions.clone()
    }

    pub(crate) fn deny(&self, missing: &Need<'_>) -> Error {
        let database = match missing {
            Need::Any(database) => Some(*database),
            Need::Action(_, resource) => resource.database(),
        };
        let permission = missing.to_string();
        self.0.access.audit().record(&Entry {
            caller: &self.0.name,
            peer: self.0.peer,
            action: "ask",
            database: database.map(|database| database.as_str()),
            resource: Some(&permission),
            result: Outcome::Denied,
            reason: None,
        });
        let who = &self.0.name;
        match self.0.credential {
            _ if is_reserved(missing) => Error::Denied(format!(
                "the permission {permission:?} is denied, because the collection is reserved for the task \
                 queue: use a different collection"
            )),
            VerifiedCredential::Anonymous => Error::Unauthenticated(format!(
                "the permission {permission:?} is required, and anonymous callers do not have it: provide \
                 credentials"
            )),
            _ => Error::Denied(format!(
                "{who} lacks the permission {permission:?}: none of their roles grants it"
            )),
        }
    }

    pub(super) fn credential(&self) -> &VerifiedCredential {
        &self.0.credential
    }

    /// The display name, for logs.
    pub(crate) fn name(&self) -> &str {
        &self.0.name
    }

    pub(crate) fn peer(&self) -> SocketAddr {
        self.0.peer
    }

    pub(crate) fn access(&self) -> &Access {
        &self.0.access
    }

    /// The user, for a password, a session or a user's API key.
    pub(crate) fn user(&self) -> Option<UserName> {
        match &self.0.credential {
            VerifiedCredential::User { user, .. } => Some(user.clone()),
            VerifiedCredential::ApiKey { name, .. } => match &self.access().accounts().1.key(name)?.owner {
                KeyOwner::User(user) => Some(user.clone()),
                KeyOwner::Roles(_) => None,
            },
            VerifiedCredential::Open
            | VerifiedCredential::Anonymous
            | VerifiedCredential::Token(_)
            | VerifiedCredential::Peer(_)
            | VerifiedCredential::Jwt { .. } => None,
        }
    }

    /// Whether authentication is on and the caller sent no credentials.
    pub(crate) fn is_anonymous(&self) -> bool {
        matches!(self.0.credential, VerifiedCredential::Anonymous)
    }

    /// The caller as row rules see it. Fails if its credentials are no longer valid.
    pub(crate) fn endpoint_user(&self) -> Result<pliantdb_query::User, Error> {
        if !self.is_anonymous() {
            self.check_authenticated()?;
        }
        let (_, accounts) = self.access().accounts();
        let of_user = |name: &UserName| {
            (
                Some(name.to_string()),
                accounts
                    .user(name)
                    .into_iter()
                    .flat_map(|user| user.roles.iter().cloned())
                    .collect(),
            )
        };
        let mut claims = serde_json::Map::new();
        let (id, roles) = match &self.0.credential {
            VerifiedCredential::Anonymous => (None, Vec::new()),
            VerifiedCredential::Open | VerifiedCredential::Token(_) | VerifiedCredential::Peer(_) => {
                (None, vec![administrator()])
            }
            VerifiedCredential::User { user, .. } => of_user(user),
            VerifiedCredential::ApiKey { name, .. } => match accounts.key(name).map(|key| &key.owner) {
                Some(KeyOwner::User(user)) => of_user(user),
                Some(KeyOwner::Roles(roles)) => {
                    (Some(format!("key:{name}")), roles.iter().cloned().collect())
                }
                None => (None, Vec::new()),
            },
            VerifiedCredential::Jwt { claims: jwt } => {
                claims.clone_from(&jwt.others);
                (
                    Some(jwt.sub.clone()).filter(|sub| !sub.is_empty()),
                    jwt.roles.clone(),
                )
            }
        };
        Ok(pliantdb_query::User {
            id,
            roles,
            anonymous: self.is_anonymous(),
            claims,
        })
    }

    pub(crate) fn who_am_i(&self) -> Result<WhoAmI, Error> {
        let permissions: Vec<Permission> = self.permissions()?.iter().cloned().collect();
        Ok(WhoAmI {
            name: self.0.name.clone(),
            user: self.user(),
            permissions,
        })
    }

    pub(crate) async fn log_out(&self) -> Result<(), Error> {
        match &self.0.credential {
            VerifiedCredential::User {
                session: Some(session),
                ..
            } => {
                self.0.access.end_session(session.hash()).await;
                Ok(())
            }
            _ => Err(Error::invalid(
                "there is no session to end: only a session token from a login can be logged out",
            )),
        }
    }

    /// Writes an audit log entry for an authorized action.
    pub(crate) fn record(
        &self,
        action: &str,
        database: Option<&str>,
        resource: Option<&str>,
        error: Option<&Error>,
    ) {
        let reason = error.map(ToString::to_string);
        self.0.access.audit().record(&Entry {
            caller: &self.0.name,
            peer: self.0.peer,
            action,
            database,
            resource,
            result: match error {
                None => Outcome::Allowed,
                Some(_) => Outcome::Failed,
            },
            reason: reason.as_deref(),
        });
    }
}
