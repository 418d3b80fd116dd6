//! Callers that act for someone else: a worker for a task's caller, and a stateless process for its clients.

use pliantdb_core::{Body, Error};
use pliantdb_queue::Identity;

use super::caller::VerifiedCredential;
use super::claims::Claims;
use super::{Access, Caller};
use crate::access::Peer;
use crate::security::certificate::fingerprint;
use crate::security::token::TokenFile;

impl Caller {
    /// The identity that is stored with a task, so that the task runs with this caller's permissions.
    pub(crate) fn identity(&self) -> Result<Identity, Error> {
        Ok(match self.credential() {
            VerifiedCredential::Open => Identity::Open,
            VerifiedCredential::Anonymous => Identity::Anonymous,
            VerifiedCredential::Token(_) | VerifiedCredential::Peer(_) => Identity::Token,
            VerifiedCredential::User { user, password, .. } => {
                Identity::User(user.clone(), fingerprint(password.expose().as_bytes()))
            }
            VerifiedCredential::ApiKey { name, hash } => Identity::ApiKey(name.clone(), fingerprint(&hash.0)),
            VerifiedCredential::Jwt { claims } => Identity::Jwt {
                subject: claims.sub.clone(),
                roles: claims.roles.clone(),
                claims: Body::of(&claims.others).map_err(Error::invalid)?,
            },
        })
    }

    /// Whether it is a stateless server or worker.
    pub(crate) fn is_peer(&self) -> bool {
        matches!(self.credential(), VerifiedCredential::Peer(_))
    }

    /// Admits the holder of the token as a stateless server or worker.
    pub(crate) fn into_peer(self) -> Result<Self, Error> {
        match self.credential() {
            VerifiedCredential::Token(generation) => Ok(Self::new(
                self.access(),
                self.peer(),
                self.name().to_owned(),
                VerifiedCredential::Peer(*generation),
            )),
            _ => Err(Error::Denied(
                "only servers and workers connect to the admin listener; give them and the \
                 storage nodes the same tokenFile"
                    .to_owned(),
            )),
        }
    }
}

impl Access {
    pub(crate) fn token_file(&self) -> Option<&TokenFile> {
        self.0.token.as_ref()
    }

    /// A task's caller, with its current permissions. A new token, a logout and a JWT's expiry do not affect it.
    ///
    /// # Errors
    /// [`Error::Unauthenticated`] if the user or the API key is gone, disabled or expired, or has another secret.
    pub(crate) fn resume(&self, identity: &Identity) -> Result<Caller, Error> {
        let gone = || Error::Unauthenticated(format!("{identity} no longer exists"));
        let (_, accounts) = self.accounts();
        let credential = match identity {
            Identity::Anonymous => return Ok(self.unauthenticated_caller(Peer::UNKNOWN.0)),
            Identity::Open => VerifiedCredential::Open,
            Identity::Token => VerifiedCredential::Token(self.token_file().ok_or_else(gone)?.generation()),
            Identity::User(user, _) => {
                let password = accounts.user(user).and_then(|user| user.password.clone());
                VerifiedCredential::User {
                    user: user.clone(),
                    password: password.ok_or_else(gone)?,
                    session: None,
                }
            }
            Identity::ApiKey(name, _) => VerifiedCredential::ApiKey {
                name: name.clone(),
                hash: accounts.key(name).ok_or_else(gone)?.hash,
            },
            Identity::Jwt {
                subject,
                roles,
                claims,
            } => VerifiedCredential::Jwt {
                claims: Claims::without_expiry(
                    subject.clone(),
                    roles,
                    claims.read().map_err(Error::invalid)?,
                )
                .into(),
            },
        };
        let caller = self.admit(identity.to_string(), credential, Peer::UNKNOWN.0)?;
        if matches!(identity, Identity::User(..) | Identity::ApiKey(..)) && caller.identity()? != *identity {
            return Err(Error::Unauthenticated(format!(
                "{identity} has been recreated, or has a new password"
            )));
        }
        Ok(caller)
    }
}
