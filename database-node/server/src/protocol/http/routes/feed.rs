//! The change feed, as pages or as server-sent events.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::RawQuery;
use axum::http::HeaderMap;
use axum::http::header::ACCEPT;
use axum::response::Response;
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{
    ChangeKind, ChangesPage, CommittedTransaction, FeedCursor, FeedStart, InvalidFeedCursor, Request,
    Response as DatabaseResponse,
};
use serde_json::{Value, json};

use crate::protocol::http::Problem;
use crate::protocol::http::exchange::{Exchange, unexpected};
use crate::protocol::http::request::parameters::Parameters;
use crate::protocol::http::response::events::{self, EVENT_STREAM, KEEP_ALIVE, Next};

/// The header with which a browser resumes a stream.
const LAST_EVENT_ID: &str = "Last-Event-ID";

/// The maximum duration of a long poll.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// `GET /v1/{db}/_changes?after=&from=&limit=&wait=`
pub(crate) async fn changes(
    exchange: Exchange,
    query: RawQuery,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let database = exchange.database()?;
    let parameters = Parameters::read(query, &["after", "from", "limit", "wait"])?;
    let (mut from, limit) = (start(&parameters)?, parameters.limit()?);
    let wait = parameters.duration("wait", MAX_WAIT)?;
    let accepts = headers.get(ACCEPT).and_then(|accepts| accepts.to_str().ok());
    if !accepts.is_some_and(|accepts| accepts.contains(EVENT_STREAM)) {
        let page = read(&exchange, &database, from, limit, wait.unwrap_or_default()).await?;
        return exchange.json(page_json(&page).to_string());
    }
    if wait.is_some() {
        let detail = "wait does not apply to an event stream: omit it";
        return Err(Problem::invalid(
            "wait",
            parameters.get("wait").unwrap_or_default(),
            detail,
        ));
    }
    if let Some(last) = headers.get(LAST_EVENT_ID) {
        let last = String::from_utf8_lossy(last.as_bytes());
        let cursor = last.parse::<FeedCursor>();
        let invalid = |error: InvalidFeedCursor| Problem::invalid(LAST_EVENT_ID, &last, error.to_string());
        from = FeedStart::After(cursor.map_err(invalid)?);
    }
    // Read once before streaming, so that errors get a proper status code.
    let first = read(&exchange, &database, from, limit, Duration::ZERO).await?;
    let app = Arc::clone(&exchange.app);
    let stream = FeedStream {
        exchange,
        database,
        limit,
        next: first.next,
        first: Some(first),
    };
    Ok(events::respond(app, stream, |mut stream| {
        Box::pin(async move {
            let next = stream.next().await;
            (next, stream)
        })
    }))
}

/// Parses the start: `after` a cursor, or `from` the oldest change or now.
fn start(parameters: &Parameters) -> Result<FeedStart, Problem> {
    match (parameters.parsed("after")?, parameters.get("from")) {
        (Some(cursor), None) => Ok(FeedStart::After(cursor)),
        (None, None | Some("oldest")) => Ok(FeedStart::Oldest),
        (None, Some("now")) => Ok(FeedStart::Now),
        (Some(_), Some(value)) => {
            let detail = "give either after or from, not both";
            Err(Problem::invalid("from", value, detail))
        }
        (None, Some(value)) => Err(Problem::invalid("from", value, "from must be oldest or now")),
    }
}

async fn read(
    exchange: &Exchange,
    database: &DatabaseHandle,
    from: FeedStart,
    limit: usize,
    wait: Duration,
) -> Result<ChangesPage, Problem> {
    let request = Request::Changes { from, limit, wait };
    let timeout = exchange.app.request_timeout + wait;
    match exchange.read_within(timeout, database.clone(), request).await? {
        DatabaseResponse::Changes(page) => Ok(page),
        _ => Err(unexpected()),
    }
}

/// Streams a feed as events.
struct FeedStream {
    exchange: Exchange,
    database: DatabaseHandle,
    limit: usize,
    /// The page that was read before the response began.
    first: Option<ChangesPage>,
    next: FeedCursor,
}

impl FeedStream {
    async fn next(&mut self) -> Next {
        let page = match self.first.take() {
            Some(page) => Ok(page),
            None => {
                let from = FeedStart::After(self.next);
                read(&self.exchange, &self.database, from, self.limit, KEEP_ALIVE).await
            }
        };
        match page {
            Ok(page) => {
                self.next = page.next;
                let id = page.next.to_string();
                if page.transactions.is_empty() {
                    // An event without data is not dispatched, but still updates the client's last event id.
                    Next::Event(format!(": keep-alive\nid: {id}\n\n").into())
                } else {
                    let data = page_json(&page).to_string();
                    match self
                        .exchange
                        .body(events::event("changes", Some(&id), &data).into_bytes())
                    {
                        Ok(event) => Next::Event(event),
                        Err(problem) => Next::Last(events::end(problem.detail())),
                    }
                }
            }
            Err(problem) => Next::Last(events::end(problem.detail())),
        }
    }
}

fn page_json(page: &ChangesPage) -> Value {
    let transactions: Vec<_> = page.transactions.iter().map(transaction_json).collect();
    json!({ "transactions": transactions, "next": page.next.to_string() })
}

fn transaction_json(transaction: &CommittedTransaction) -> Value {
    let changes = transaction.changes.iter().map(|change| {
        json!({
            "collection": change.collection,
            "id": change.id,
            "kind": match change.kind {
                ChangeKind::Inserted => "inserted",
                ChangeKind::Updated => "updated",
                ChangeKind::Deleted => "deleted",
            },
        })
    });
    json!({
        "revision": transaction.revision().to_string(),
        "changes": changes.collect::<Vec<_>>(),
    })
}
