//! Exchanging a join token for a node certificate.

mod client;
mod protocol;
mod service;
mod token;
mod token_store;

pub use client::{JoinError, obtain_certificate};
pub use service::JoinService;
pub(crate) use service::{JoinLimiter, serve};
pub use token::{JoinToken, MalformedToken};
pub use token_store::{JoinTokens, TokenError};
