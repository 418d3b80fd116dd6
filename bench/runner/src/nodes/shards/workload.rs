//! Closed-loop clients that write and list documents.

use std::time::Duration;

use load::clients::{Run, tasks};
use load::{Failure, loaded_id, next_random, text};
use pliantdb_client::protocol::ShardLeaders;
use pliantdb_client::{
    AsyncRemoteDatabase, Body, Change, ChangeAction, Listing, Precondition, Request, Response,
};

use crate::nodes::clients::VALUE_BYTES;

/// The collection that is listed.
const ITEMS: &str = "items";
const DOCUMENTS: u64 = 10_000;
const PAGE: usize = 100;
/// The number of clients that list, and of those that write meanwhile.
const LIST_CLIENTS: usize = 16;

/// The collection of two-document transactions.
const PAIRS: &str = "pairs";
/// A client cycles through this many pairs of its own. A commit releases its locks in the background, so reusing one pair
/// at once would measure contention.
const PAIRS_PER_CLIENT: u64 = 128;

/// Where the two documents of a transaction are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Span {
    OneShard,
    TwoShards,
}

/// Writes documents in one transaction.
async fn write(
    database: &AsyncRemoteDatabase,
    collection: &str,
    ids: &[String],
    body: &Body,
) -> Result<(), Failure> {
    let change = |id: &String| {
        Ok(Change {
            collection: collection.parse()?,
            action: ChangeAction::Put {
                id: id.parse()?,
                body: body.clone(),
                precondition: Precondition::None,
            },
        })
    };
    let changes = ids.iter().map(change).collect::<Result<_, Failure>>()?;
    database.execute(Request::Transact(changes)).await?;
    Ok(())
}

fn body() -> Result<Body, Failure> {
    Ok(Body::of(&text(0, VALUE_BYTES - 2))?)
}

/// Writes the documents that [`list`] reads.
pub async fn fill(database: &AsyncRemoteDatabase) -> Result<(), Failure> {
    let (ids, body): (Vec<_>, _) = ((0..DOCUMENTS).map(loaded_id).collect(), body()?);
    for batch in ids.chunks(500) {
        write(database, ITEMS, batch, &body).await?;
    }
    Ok(())
}

/// Overwrites random documents of the listed collection, one per transaction.
pub async fn overwrite(database: &AsyncRemoteDatabase, time: Duration) -> Result<Run, Failure> {
    let body = body()?;
    tasks(LIST_CLIENTS, time, |client| {
        let (database, body, mut state) = (database.clone(), body.clone(), client as u64);
        move || {
            let (database, body) = (database.clone(), body.clone());
            let id = loaded_id(next_random(&mut state) % DOCUMENTS);
            async move { write(&database, ITEMS, &[id], &body).await }
        }
    })
    .await
}

/// Lists full pages from random positions.
pub async fn list(database: &AsyncRemoteDatabase, time: Duration) -> Result<Run, Failure> {
    tasks(LIST_CLIENTS, time, |client| {
        let (database, mut state) = (database.clone(), client as u64);
        move || {
            let database = database.clone();
            // The IDs are evenly spread, so more than a page follows any point in the lower half.
            let after = format!("{:016x}", next_random(&mut state) / 2);
            async move {
                let listing = Listing {
                    after: Some(after.parse()?),
                    limit: PAGE,
                    ..Listing::default()
                };
                let collection = ITEMS.parse()?;
                match database.execute(Request::List { collection, listing }).await? {
                    Response::Page(page) if page.documents.len() == PAGE => Ok(()),
                    _ => Err(format!("the page after {after} does not have {PAGE} documents").into()),
                }
            }
        }
    })
    .await
}

/// Writes two documents per transaction. No two clients share a document.
pub async fn transact(
    database: &AsyncRemoteDatabase,
    map: &ShardLeaders,
    span: Span,
    clients: usize,
    time: Duration,
) -> Result<Run, Failure> {
    let body = body()?;
    tasks(clients, time, |client| {
        let pairs = (0..PAIRS_PER_CLIENT).map(|number| pair(map, span, format!("{client}-{number}")));
        let mut pairs = pairs.collect::<Vec<_>>().into_iter().cycle();
        let (database, body) = (database.clone(), body.clone());
        move || {
            let (database, body, ids) = (database.clone(), body.clone(), pairs.next());
            async move { write(&database, PAIRS, &ids.ok_or("the client has no pairs")?, &body).await }
        }
    })
    .await
}

/// Returns `first` and an ID derived from it. The map must have several shards.
fn pair(map: &ShardLeaders, span: Span, first: String) -> [String; 2] {
    let shard = |id: &str| map.shard_of(id.as_bytes());
    let fits = |id: &String| (shard(id) == shard(&first)) == (span == Span::OneShard);
    let second = (0..u32::MAX).map(|suffix| format!("{first}-{suffix}")).find(fits);
    [first, second.unwrap_or_default()]
}
