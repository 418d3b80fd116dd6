//! Makes a schema change wait for the accepted tasks that it would break.
//!
//! A change takes the schema lock and then lists the tasks. A server stores a task, and then waits for the lock to be free
//! and checks the call again before it acknowledges it. So either the change sees the task, or the server sees the change.

use std::thread;
use std::time::{Duration, Instant};

use pliantdb_core::{Body, DocumentId, Error, Expiry, KeyAction, KeyCondition, Listing, Request, Response};
use pliantdb_query::admin::AcceptedCall;
use pliantdb_query::{Model, Parameters, Schema};
use pliantdb_queue::{SCHEMA_LOCK, Task, UNFINISHED};

use crate::embedded::database::Database;
use crate::machine::schema_records;

/// How long a change waits for tasks, or for the lock.
const TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Frees the lock of a process that has crashed.
const LOCK_LIFETIME: Duration = Duration::from_secs(20);

/// Calls `install` once no accepted task needs `old`. Fails with [`Error::Unavailable`] if one does not finish in time.
pub(super) fn after_draining(
    database: &Database,
    (old, new): (&Schema, &Schema),
    install: impl FnOnce() -> Result<(), Error>,
) -> Result<(), Error> {
    let definitions = old.models().map(Model::definition);
    if definitions.clone().eq(new.models().map(Model::definition)) {
        return install();
    }
    // Without the lock first, so that a change that keeps failing on a backlog delays no caller.
    drain(database, old, new)?;
    if !definitions
        .into_iter()
        .any(pliantdb_query::Definition::uses_queue)
    {
        return install();
    }
    let owner = lock(database)?;
    let result = drain(database, old, new).and_then(|()| install());
    let condition = KeyCondition::Equals(owner);
    if let Err(error) = change_lock(database, KeyAction::Delete { condition }) {
        tracing::debug!(%error, "Failed to release the schema lock; it will expire");
    }
    result
}

/// Waits for the conflicting tasks that exist now. It ignores later ones, so steady traffic cannot starve a change.
fn drain(database: &Database, old: &Schema, new: &Schema) -> Result<(), Error> {
    let conflicts = conflicts(database, old, new)?;
    let (collection, deadline) = (UNFINISHED.parse()?, Instant::now() + TIMEOUT);
    // Tasks start roughly in order, so the last one reveals a backlog soonest.
    for (id, reason) in conflicts.iter().rev() {
        while database.get(&collection, id)?.is_some() {
            if Instant::now() >= deadline {
                return Err(Error::Unavailable(format!(
                    "the schema was not changed, because accepted tasks still need it ({} found); retry when they \
                     have finished, or cancel them with pliant-node tasks cancel. The task {id} {reason}",
                    conflicts.len()
                )));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}

fn conflicts(database: &Database, old: &Schema, new: &Schema) -> Result<Vec<(DocumentId, String)>, Error> {
    let (collection, mut conflicts) = (UNFINISHED.parse()?, Vec::new());
    let mut listing = Listing {
        limit: 1000,
        ..Listing::default()
    };
    loop {
        let page = database.list(&collection, &listing)?;
        // A record that does not parse cannot run under either schema.
        let tasks = page
            .documents
            .iter()
            .filter_map(|document| document.body.read().ok());
        for Task { id, invocation, .. } in tasks {
            let call = AcceptedCall {
                path: invocation.path,
                parameters: Parameters {
                    text: invocation.query,
                    json: invocation.body,
                },
            };
            if let Some(reason) = call.conflict(old, new) {
                conflicts.push((id, format!("calls {}, and {reason}", invocation.endpoint)));
            }
        }
        listing.after = page.next;
        if listing.after.is_none() {
            return Ok(conflicts);
        }
    }
}

/// Returns the value that identifies this holder.
fn lock(database: &Database) -> Result<Body, Error> {
    let owner = Body::of(&rand::random::<u64>()).map_err(Error::invalid)?;
    let deadline = Instant::now() + TIMEOUT;
    let acquire = || KeyAction::Set {
        value: owner.clone(),
        expiry: Expiry::After(LOCK_LIFETIME),
        condition: KeyCondition::Vacant,
    };
    while change_lock(database, acquire())?.as_ref() != Some(&owner) {
        if Instant::now() >= deadline {
            return Err(Error::Unavailable(
                "another schema change is running; retry shortly".to_owned(),
            ));
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(owner)
}

/// Returns the holder after the change.
fn change_lock(database: &Database, action: KeyAction) -> Result<Option<Body>, Error> {
    let (namespace, key) = (
        schema_records::NAME.parse()?,
        SCHEMA_LOCK.parse().map_err(Error::invalid)?,
    );
    match database.execute(Request::ChangeKey {
        namespace,
        key,
        action,
    })? {
        Response::Key(outcome) => Ok(outcome.current),
        _ => Err(Error::unexpected_response()),
    }
}
