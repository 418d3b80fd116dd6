//! The certificates of a cluster.
//!
//! Nodes present a certificate to each other and to the operator, and optionally one to clients. The issuer, either the
//! operator or cert-manager, is a [`Source`](renewal::Source). [`renewal`] computes the next contents of a
//! certificate's Secret, and [`authorities`] those of the cluster's CA. Both are pure and stateless, so a restarted
//! operator resumes from the Secrets alone. [`ensure`] reads and writes the Secrets. See docs/kubernetes/certificates.md.

mod authorities;
mod authority;
mod cert_manager;
mod content;
mod ensure;
mod identity;
mod renewal;
mod secrets;
mod subject;
#[cfg(test)]
mod tests;
mod validity;

pub use ensure::{CertificateState, Obstacle, ensure};
pub use subject::Names;
