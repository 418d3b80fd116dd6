//! An engine with a single log for the whole store, used by embedded and standalone servers.

use std::sync::Arc;

use crate::directory::disk_space::DiskSpace;
use crate::engine::progress::Progress;
use crate::engine::writer::{Observer, OnFailure, Writer, ingestion};
use crate::engine::{Engine, EngineParts};
use crate::error::StorageError;
use crate::layout::accounts::SharedAccounts;
use crate::layout::catalog::SharedCatalog;
use crate::machine::log_clock::LogClock;
use crate::machine::{Scope, StateMachine};
use crate::store::{OrderedStore, StoreError};

/// The engine and its components.
pub(crate) struct Standalone<S> {
    pub(crate) engine: Arc<Engine<S>>,
    pub(crate) writer: Arc<Writer>,
    pub(crate) accounts: Arc<SharedAccounts>,
    pub(crate) disk: Arc<DiskSpace>,
}

impl<S: OrderedStore> Standalone<S> {
    /// Starts the writer on a store.
    pub(crate) fn start(
        store: Arc<S>,
        disk: DiskSpace,
        observer: Observer,
        on_failure: OnFailure,
    ) -> Result<Self, StorageError> {
        ingestion::remove_tables(store.as_ref());
        let machine = StateMachine::open(Arc::clone(&store))?;
        let (catalog, accounts) = (SharedCatalog(machine.catalog()), machine.accounts());
        let progress = Arc::new(Progress::new(machine.applied().timestamp));
        let log_clock = Arc::new(LogClock::after(machine.applied().timestamp));
        let disk = Arc::new(disk);
        let writer = Writer::start(
            machine,
            Arc::clone(&disk),
            Arc::clone(&progress),
            Arc::clone(&log_clock),
            observer,
            on_failure,
        )
        .map_err(|error| StoreError::Engine(format!("cannot start the writer thread: {error}")))?;
        let writer = Arc::new(writer);
        let engine = Engine::new(EngineParts {
            store,
            scope: Scope::Storage,
            proposer: Arc::clone(&writer) as _,
            local: Arc::clone(&writer) as _,
            catalog,
            progress,
            log_clock,
            monitor: Arc::default(),
        });
        Ok(Self {
            engine: Arc::new(engine),
            writer,
            accounts,
            disk,
        })
    }

    /// Stops accepting writes, commits the queued ones, and ends all subscriptions.
    pub(crate) fn close(&self) {
        self.engine.progress.close();
        self.writer.close();
        self.engine.close();
    }
}
