//! The built-in cluster CA, node certificates and peer verification.

mod authority;
mod credentials;
mod error;
pub(crate) mod files;
mod fingerprint;
mod key;
pub(crate) mod trust;
pub(crate) mod verifiers;

pub use authority::Authority;
pub use credentials::{CertificateFiles, Credentials};
pub use error::CertificateError;
pub use fingerprint::Fingerprint;
pub use key::NodeKey;
pub use trust::NODE_URI;
