//! A backup that a client downloads from this node, and writes to a destination with its own credentials.
//!
//! ```text
//! Preparing ─► Ready ─► Ended      (released, lease expired, or the server stops)
//!     └──────► Failed
//! ```

use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use pliantdb_core::Error;
use pliantdb_core::sync::Mutex;
use pliantdb_storage::backup::BackupInfo;
use pliantdb_storage::internal::backup::PreparedBackup;
use tokio::sync::watch;

use crate::protocol::app::App;

/// How long the node keeps an export without a request for it. Its files hold on to disk space.
const LEASE: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The node's latest export. A data directory has room for one backup at a time.
#[derive(Default)]
pub(crate) struct Exports(Mutex<Option<Arc<Export>>>);

pub(crate) struct Export {
    pub(crate) id: String,
    state: watch::Sender<State>,
    /// `None` once the client has released the export.
    expires: Mutex<Option<Instant>>,
}

#[derive(Clone)]
pub(crate) enum State {
    Preparing,
    Ready(Arc<Files>),
    Failed(String),
    Ended,
}

pub(crate) struct Files {
    pub(crate) manifest: BackupInfo,
    pub(crate) directory: PathBuf,
}

impl State {
    fn is_over(&self) -> bool {
        matches!(self, Self::Failed(_) | Self::Ended)
    }
}

impl Exports {
    /// Starts an export in the background. Returns `None` while another one is in progress.
    pub(crate) fn start(&self, app: &Arc<App>) -> Option<Arc<Export>> {
        let mut latest = self.0.lock();
        if latest
            .as_ref()
            .is_some_and(|export| !export.state.borrow().is_over())
        {
            return None;
        }
        let export = Arc::new(Export {
            id: format!("{:016x}", rand::random::<u64>()),
            state: watch::Sender::new(State::Preparing),
            expires: Mutex::new(Some(Instant::now() + LEASE)),
        });
        tokio::spawn(Arc::clone(&export).run(Arc::clone(app)));
        Some(Arc::clone(latest.insert(export)))
    }

    /// Finds an export and renews its lease.
    pub(crate) fn renew(&self, id: &str) -> Option<Arc<Export>> {
        let export = self.0.lock().clone().filter(|export| export.id == id)?;
        if let Some(expires) = export.expires.lock().as_mut() {
            *expires = Instant::now() + LEASE;
        }
        Some(export)
    }
}

impl Export {
    /// The state, after waiting up to `timeout` for the preparation.
    pub(crate) async fn state(&self, timeout: Duration) -> State {
        let mut state = self.state.subscribe();
        let prepared = async { drop(state.wait_for(|state| !matches!(state, State::Preparing)).await) };
        let _ = tokio::time::timeout(timeout, prepared).await;
        self.state.borrow().clone()
    }

    /// Ends the export. Unless it is still being prepared, waits until its files are removed.
    pub(crate) async fn release(&self) {
        *self.expires.lock() = None;
        let mut state = self.state.subscribe();
        let _ = state.wait_for(|state| !matches!(state, State::Ready(_))).await;
    }

    async fn run(self: Arc<Self>, app: Arc<App>) {
        let (export, server) = (Arc::clone(&self), Arc::clone(&app));
        let hold = move |prepared: &PreparedBackup<'_>| {
            export.state.send_replace(State::Ready(Arc::new(Files {
                manifest: prepared.manifest().clone(),
                directory: prepared.directory(),
            })));
            let is_leased = || {
                export
                    .expires
                    .lock()
                    .is_some_and(|expires| Instant::now() < expires)
            };
            while is_leased() && !server.is_stopping() {
                thread::sleep(CHECK_INTERVAL);
            }
            Ok::<_, Error>(())
        };
        self.state
            .send_replace(match app.databases.with_backup(hold).await {
                Ok(()) => State::Ended,
                Err(error) => State::Failed(error.to_string()),
            });
    }
}
