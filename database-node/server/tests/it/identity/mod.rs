//! Identity providers, trusted proxies, and revocation.

mod keycloak;
mod providers;
mod proxies;
mod revocation;
