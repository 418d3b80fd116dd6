//! Follows a database's change feed and its schema, to invalidate cached responses.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{ChangesPage, Consistency, Error, FeedStart, Request, Response};

use super::invalidation::ChangeTimes;
use crate::databases::Databases;
use crate::work::{DeclaredWork, RequestOptions};

/// The feed does not report schema changes, so the schema is polled.
const SCHEMA_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between pages, which batches the changes of a busy database.
const PAGE_INTERVAL: Duration = Duration::from_millis(20);
/// After a full page the reader skips to the present, and invalidates everything rather than fall behind.
const PAGE_TRANSACTIONS: usize = 256;

/// Runs until no response can be reused, the schema changes, or a read fails.
pub(super) async fn follow(databases: Databases, database: DatabaseHandle, changes: Arc<ChangeTimes>) {
    if let Err(error) = read_changes(&databases, &database, &changes).await {
        tracing::debug!(database = %database.name, %error, "Failed to read the change feed; invalidating cached responses");
    }
    changes.end();
}

async fn read_changes(
    databases: &Databases,
    database: &DatabaseHandle,
    changes: &ChangeTimes,
) -> Result<(), Error> {
    let (mut cursor, mut schema_checked) = (None, Instant::now());
    while changes.is_needed() {
        let page = match cursor {
            Some(cursor) => read_page(databases, database, FeedStart::After(cursor), SCHEMA_INTERVAL).await?,
            None => read_page(databases, database, FeedStart::Now, Duration::ZERO).await?,
        };
        if cursor.is_none() {
            changes.reset();
        }
        let changed = page
            .transactions
            .iter()
            .flat_map(|transaction| &transaction.changes);
        changes.record(changed.map(|change| &change.collection).collect::<HashSet<_>>());
        cursor = (page.transactions.len() < PAGE_TRANSACTIONS).then_some(page.next);
        if schema_checked.elapsed() >= SCHEMA_INTERVAL {
            schema_checked = Instant::now();
            let fetch = DeclaredWork::Fetch {
                known: changes.generation,
            };
            if databases
                .declared(database, fetch, Consistency::default())
                .await?
                .0
                != Response::Value(None)
            {
                break;
            }
        }
        tokio::time::sleep(PAGE_INTERVAL).await;
    }
    Ok(())
}

async fn read_page(
    databases: &Databases,
    database: &DatabaseHandle,
    from: FeedStart,
    wait: Duration,
) -> Result<ChangesPage, Error> {
    let request = Request::Changes {
        from,
        limit: PAGE_TRANSACTIONS,
        wait,
    };
    match databases
        .request(database, request, RequestOptions::default())
        .await?
    {
        (Response::Changes(page), _) => Ok(page),
        _ => Err(Error::unexpected_response()),
    }
}
