//! Holds a request back until this process has a lease on its copy of the accounts.

use pliantdb_core::Error;
use pliantdb_core::protocol::Credentials;

use super::caller::VerifiedCredential;
use super::{API_KEY_PREFIX, Access, Caller};
use crate::security::accounts_lease::AccountsLease;
use crate::security::login_sessions;

impl Access {
    /// `None` on the fast path, on a standalone node, and without authentication.
    fn unconfirmed_lease(&self) -> Option<&AccountsLease> {
        let lease = self.0.backend.get()?.databases.accounts_lease()?;
        (!lease.is_confirmed() && !self.is_open()).then_some(lease)
    }

    /// See [`AccountsLease::wait`].
    pub(crate) async fn await_accounts(&self, is_stored: bool) -> Result<(), Error> {
        match self.unconfirmed_lease() {
            Some(lease) => Box::pin(lease.wait(is_stored)).await,
            None => Ok(()),
        }
    }

    /// Like [`Caller::await_accounts`], for credentials that are not verified yet.
    pub(super) async fn await_accounts_for(&self, credentials: Option<&Credentials>) -> Result<(), Error> {
        if self.unconfirmed_lease().is_none() {
            return Ok(());
        }
        let is_stored = match credentials {
            None => false,
            Some(Credentials::Password { .. }) => true,
            Some(Credentials::Token(token)) => {
                let token = token.expose();
                if self
                    .token_file()
                    .is_some_and(|file| file.verify(token.as_bytes()).is_some())
                {
                    return Ok(());
                }
                token.starts_with(API_KEY_PREFIX) || token.starts_with(login_sessions::PREFIX)
            }
        };
        self.await_accounts(is_stored).await
    }
}

impl Caller {
    /// Call it before authorizing a caller that was authenticated earlier. The admin token never waits.
    pub(crate) async fn await_accounts(&self) -> Result<(), Error> {
        let is_stored = match self.credential() {
            VerifiedCredential::Token(_) | VerifiedCredential::Peer(_) => return Ok(()),
            VerifiedCredential::User { .. } | VerifiedCredential::ApiKey { .. } => true,
            VerifiedCredential::Open | VerifiedCredential::Anonymous | VerifiedCredential::Jwt { .. } => {
                false
            }
        };
        self.access().await_accounts(is_stored).await
    }
}
