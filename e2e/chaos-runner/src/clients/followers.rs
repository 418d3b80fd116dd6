//! Change feed followers, one per protocol. After each round or error, a follower resumes from its cursor on the next
//! node.

use std::sync::Arc;
use std::time::Duration;

use load::Failure;
use pliantdb_client::{FeedCursor, FeedStart, Request, Response};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::Shared;
use super::command::DATABASE;
use super::http::{self, Connection};
use super::remote;
use crate::history::{FeedRead, Protocol};

/// Transactions per page.
const PAGE_SIZE: usize = 500;
/// The long-poll duration.
const WAIT: Duration = Duration::from_secs(1);
const PAGE_TIMEOUT: Duration = Duration::from_secs(8);
const BACKOFF: Duration = Duration::from_millis(100);
/// Every release starts the message for an expired cursor with this.
const EXPIRED: &str = "the changes after this cursor";

/// The names of the followers for these protocols.
#[must_use]
pub fn names(protocols: &[Protocol]) -> Vec<String> {
    protocols.iter().map(|protocol| name(*protocol)).collect()
}

fn name(protocol: Protocol) -> String {
    format!("follower by {protocol:?}")
}

/// Starts one follower per protocol. Each exits once the run is over and it has read the whole feed.
pub fn start(shared: &Arc<Shared>, protocols: &[Protocol]) -> Vec<JoinHandle<()>> {
    let start = |(number, protocol): (usize, &Protocol)| {
        shared.last_contact.register(&name(*protocol));
        tokio::spawn(follow(Arc::clone(shared), *protocol, number))
    };
    protocols.iter().enumerate().map(start).collect()
}

async fn follow(shared: Arc<Shared>, protocol: Protocol, first: usize) {
    let (name, mut node, mut cursor, mut failures) = (name(protocol), first, None, 0);
    loop {
        let rounds = shared.state.borrow().rounds;
        match follow_node(&shared, protocol, &name, node, rounds, &mut cursor).await {
            Ok(true) => return,
            Ok(false) => failures = 0,
            Err(error) => {
                failures += 1;
                let is_over = shared.state.borrow().is_over;
                // An expired cursor means that the node reports a gap.
                if error.to_string().contains(EXPIRED) || is_over && failures > 50 {
                    return shared
                        .recorder
                        .failure(&format!("feed: {name} could not resume: {error}"));
                }
                tokio::time::sleep(BACKOFF).await;
            }
        }
        node += 1;
    }
}

/// Follows one node until more than `rounds` rounds have completed. Returns true at the final end of the feed.
async fn follow_node(
    shared: &Arc<Shared>,
    protocol: Protocol,
    name: &str,
    node: usize,
    rounds: usize,
    cursor: &mut Option<FeedCursor>,
) -> Result<bool, Failure> {
    let endpoint = Arc::clone(shared.endpoint(node).ok_or("no such node")?);
    let mut source = match protocol {
        Protocol::Http => Source::Http(Connection::open(endpoint.http(), &shared.token).await?),
        _ => Source::Remote(Box::new(remote::connect(shared, protocol, node).await?)),
    };
    loop {
        let (is_over, requested_at) = (shared.state.borrow().is_over, shared.recorder.now());
        let page = timeout(PAGE_TIMEOUT, source.page_in_any_history(*cursor)).await??;
        shared.last_contact.record(name, requested_at);
        let is_caught_up = page.transactions.is_empty();
        for (revision, changes) in page.transactions {
            shared.recorder.feed_read(&FeedRead {
                follower: name.to_owned(),
                node: endpoint.name.clone(),
                revision,
                changes,
            });
        }
        *cursor = Some(page.next);
        if is_caught_up && is_over {
            return Ok(true);
        }
        if shared.state.borrow().rounds > rounds {
            return Ok(false);
        }
    }
}

struct Page {
    /// Each transaction's revision, and the collection and ID of its changes.
    transactions: Vec<(String, Vec<(String, String)>)>,
    next: FeedCursor,
}

enum Source {
    Http(Connection),
    Remote(Box<pliantdb_client::AsyncRemoteDatabase>),
}

impl Source {
    /// A forced failover expires the cursor. The follower then continues at the same time in the new history, so that the
    /// checker still finds gaps among the writes that survived.
    async fn page_in_any_history(&mut self, cursor: Option<FeedCursor>) -> Result<Page, Failure> {
        let mut cursor = cursor;
        loop {
            let (error, old) = match (self.page(cursor).await, cursor) {
                (Err(error), Some(old)) if error.to_string().contains(EXPIRED) => (error.to_string(), old),
                (result, _) => return result,
            };
            let history = self.page(None).await?.next.database();
            if history == old.database() {
                return Err(error.into());
            }
            cursor = Some(FeedCursor::new(history, old.after()));
        }
    }

    async fn page(&mut self, cursor: Option<FeedCursor>) -> Result<Page, Failure> {
        match self {
            Self::Http(connection) => http_page(connection, cursor).await,
            Self::Remote(database) => {
                let request = Request::Changes {
                    from: cursor.map_or(FeedStart::Oldest, FeedStart::After),
                    limit: PAGE_SIZE,
                    wait: WAIT,
                };
                let Response::Changes(page) = database.execute(request).await? else {
                    return Err("unexpected response to a changes request".into());
                };
                let changes = |transaction: &pliantdb_client::CommittedTransaction| {
                    let changes = transaction.changes.iter();
                    changes
                        .map(|change| {
                            (
                                change.collection.as_str().to_owned(),
                                change.id.as_str().to_owned(),
                            )
                        })
                        .collect()
                };
                let transactions = page.transactions.iter();
                Ok(Page {
                    transactions: transactions
                        .map(|transaction| (transaction.revision().to_string(), changes(transaction)))
                        .collect(),
                    next: page.next,
                })
            }
        }
    }
}

async fn http_page(connection: &mut Connection, cursor: Option<FeedCursor>) -> Result<Page, Failure> {
    #[derive(serde::Deserialize)]
    struct PageBody {
        next: String,
        transactions: Vec<Transaction>,
    }
    #[derive(serde::Deserialize)]
    struct Transaction {
        revision: String,
        changes: Vec<Change>,
    }
    #[derive(serde::Deserialize)]
    struct Change {
        collection: String,
        id: String,
    }
    let from = cursor.map_or_else(String::new, |cursor| format!("&after={cursor}"));
    let path = format!(
        "/v1/{DATABASE}/_changes?limit={PAGE_SIZE}&wait={}s{from}",
        WAIT.as_secs()
    );
    let response = connection.round_trip(&http::Request::get(path)).await?;
    let body: PageBody = match response.status {
        200 => serde_json::from_slice(&response.body)?,
        status => return Err(format!("{status}: {}", String::from_utf8_lossy(&response.body)).into()),
    };
    let changes = |changes: Vec<Change>| {
        let changes = changes.into_iter();
        changes.map(|change| (change.collection, change.id)).collect()
    };
    let transactions = body.transactions.into_iter();
    Ok(Page {
        transactions: transactions
            .map(|transaction| (transaction.revision, changes(transaction.changes)))
            .collect(),
        next: body.next.parse()?,
    })
}
