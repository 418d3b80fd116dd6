//! Startup errors.

use std::io;
use std::path::PathBuf;

use pliantdb_cluster::meta::MetaRejection;
use pliantdb_cluster_driver::OpenError;
use pliantdb_cluster_transport::{BindError, CertificateError, JoinError, TokenError};
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::store::StoreError;

/// An error starting a member.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory is unusable.
    #[error("cannot use the data directory {}: {reason}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The underlying error.
        reason: io::Error,
    },
    /// A store is unusable.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The data is unusable, for example because it is encrypted with another master key.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The node cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The certificate or the CA is unusable.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The join token file is unusable.
    #[error(transparent)]
    Tokens(#[from] TokenError),
    /// The node could not obtain a certificate.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The node has neither a certificate nor a join token.
    #[error(
        "to join a cluster this node needs a token or its own certificates; create a join token on a cluster member"
    )]
    NoToken,
    /// The peer address cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// Bootstrapping the cluster failed.
    #[error(transparent)]
    Bootstrap(#[from] MetaRejection),
}
