//! Copying a snapshot of one database from its nodes to a store.

use std::collections::BTreeMap;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use pliantdb_core::Subslot;
use pliantdb_core::sync::Mutex;

use super::parallel::{self, Meter};
use super::protocol::{
    self, CallError, DatabaseDescription, Describe, Export, HoldExport, OpenExport, ReadExport,
};
use super::{Base, Client, Folder, Progress, RecoveryError, StoredBlock};
use crate::encryption::backup_key::WrappedKey;

/// A quarter of an export's lease.
const RENEW_INTERVAL: Duration = Duration::from_secs(15);
/// After this long, a new export on other replicas replaces one with an unreachable part.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// Stores a snapshot of a database in `folder`. If the export is lost, it takes another, and uploads the blocks that differ.
/// Returns `None` if the database has been deleted.
pub fn export_database(
    client: Client<'_>,
    folder: &Folder<'_>,
    database: &DatabaseDescription,
    key: Option<&WrappedKey>,
    progress: Progress<'_>,
) -> Result<Option<Base>, RecoveryError> {
    let request = OpenExport {
        database: database.entry.id,
        key: key.cloned(),
    };
    let attempt = || -> Result<Option<Base>, RecoveryError> {
        let (export, metadata) =
            match client.call(parallel::node_of(&database.shards, Subslot::ZERO), &request, &[]) {
                Err(CallError::Gone(_)) if is_deleted(client, &request)? => return Ok(None),
                opened => opened?,
            };
        let slots = with_lease(client, &export, RENEW_INTERVAL, || {
            copy(client, folder, &export, progress)
        })?;
        Ok(Some(Base {
            database: DatabaseDescription {
                lineage: export.lineage,
                ..database.clone()
            },
            at: export.at,
            key: key.cloned(),
            folder: folder.path.clone(),
            metadata: folder.store(metadata)?,
            packed: export.layout.is_packed.then_some(export.layout),
            slots,
        }))
    };
    client.restarting("back up", &database.name, attempt)
}

/// Only the cluster's metadata may justify leaving a database out of a backup.
fn is_deleted(client: Client<'_>, request: &OpenExport) -> Result<bool, CallError> {
    let (description, _) = client.call(
        None,
        &Describe {
            key: request.key.clone(),
        },
        &[],
    )?;
    Ok(description
        .databases
        .iter()
        .all(|database| database.entry.id != request.database))
}

/// Renews the export during `work`, even while the store stalls, and then releases it.
pub(super) fn with_lease<T>(
    client: Client<'_>,
    export: &Export,
    interval: Duration,
    work: impl FnOnce() -> T,
) -> T {
    let hold = |release: bool| {
        let request = HoldExport {
            id: export.id.clone(),
            release,
        };
        // The next read notices a lost export, and an unreleased one expires.
        if let Err(error) = protocol::call(client.transport, None, &request, &[]) {
            tracing::debug!(%error, release, "Cannot update the lease of an export");
        }
    };
    thread::scope(|scope| {
        let (_working, finished) = channel::<()>();
        scope.spawn(move || {
            while finished.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                hold(false);
            }
            hold(true);
        });
        work()
    })
}

/// Returns the blocks of each segment. A node reads the next block while the previous one is uploaded.
fn copy(
    client: Client<'_>,
    folder: &Folder<'_>,
    export: &Export,
    progress: Progress<'_>,
) -> Result<Vec<Vec<StoredBlock>>, RecoveryError> {
    let client = Client {
        retry_timeout: client.retry_timeout.min(READ_TIMEOUT),
        ..client
    };
    let (meter, copied) = (Meter::new(progress, export.bytes), Mutex::new(BTreeMap::new()));
    let firsts = export
        .layout
        .starts()
        .iter()
        .map(|slot| (*slot, 0_u64, Vec::new()));
    let firsts = parallel::interleave(&export.parts, firsts, |(slot, ..)| *slot);
    parallel::pipeline(parallel::threads(0), firsts, |(slot, number, after), start| {
        let request = ReadExport {
            id: export.id.clone(),
            slot,
            after,
        };
        let node = parallel::node_of(&export.parts, slot);
        let (page, block) = client.call(node, &request, &[]).map_err(|error| match error {
            CallError::Unavailable(reason) => CallError::Gone(reason),
            error => error,
        })?;
        if let Some(next) = page.next {
            start((slot, number + 1, next));
        }
        if !block.is_empty() {
            let stored = StoredBlock {
                content: folder.store(block)?,
                plain: page.bytes,
            };
            copied.lock().insert((slot, number), stored);
            meter.add(page.bytes);
        }
        Ok::<_, RecoveryError>(())
    })?;
    meter.finish();
    let copied = copied.into_inner();
    let blocks = |&slot: &Subslot| {
        copied
            .range((slot, 0)..(slot, u64::MAX))
            .map(|(_, stored)| stored.clone())
            .collect()
    };
    Ok(export.layout.starts().iter().map(blocks).collect())
}
