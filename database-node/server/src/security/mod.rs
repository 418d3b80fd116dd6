//! Certificates, keys, tokens and login sessions.

pub(crate) mod accounts_lease;
pub mod certificate;
pub(crate) mod login_sessions;
pub(crate) mod secrets;
pub(crate) mod token;
