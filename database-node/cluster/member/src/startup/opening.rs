//! The first phase of startup: opening the data directory.

use std::io;

use pliantdb_cluster::log::{Identity, read_identity};
use pliantdb_storage::internal::node::{NodeDirectory, NodeOptions, Opened};
use tokio::task::spawn_blocking;

use crate::options::{Options, Startup};
use crate::startup::start_error::StartError;

/// A member whose data directory is open and locked, but which has not started. The caller can check whether the node
/// already belongs to a cluster before deciding whether to bootstrap or join.
pub struct PendingMember {
    pub(crate) options: Options,
    pub(crate) opened: Opened,
    /// `Some` if the directory already belongs to a cluster.
    pub(crate) identity: Option<Identity>,
}

impl PendingMember {
    /// Opens or creates the data directory.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn open(options: Options) -> Result<Self, StartError> {
        let (path, encryption) = (options.directory.clone(), options.encryption.clone());
        let (memory, may_grow) = (options.memory, options.startup.is_bootstrap());
        let open_directory = move || -> Result<_, StartError> {
            let options = NodeOptions {
                encryption: encryption.as_deref(),
                memory,
                may_grow,
            };
            let opened = NodeDirectory::open(&path, options)?;
            let identity = match &opened {
                Opened::Node(directory) => read_identity(directory.log().as_ref())?,
                Opened::Growing(_) => None,
            };
            Ok((opened, identity))
        };
        // Lock and identify the directory before touching anything else in it.
        let opened = spawn_blocking(open_directory).await;
        let (opened, identity) = opened.map_err(|error| StartError::Directory {
            path: options.directory.clone(),
            reason: io::Error::other(error),
        })??;
        Ok(Self {
            options,
            opened,
            identity,
        })
    }

    /// Whether the directory already belongs to a cluster. If so, [`Options::startup`] is ignored.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.identity.is_some()
    }

    /// Whether the directory holds the databases of a standalone server. Such a node can bootstrap a cluster but not
    /// join one.
    #[must_use]
    pub fn has_standalone_data(&self) -> bool {
        matches!(self.opened, Opened::Growing(_))
    }

    /// Overrides [`Options::startup`].
    pub fn set_startup(&mut self, startup: Startup) {
        self.options.startup = startup;
    }
}
