//! An HTTP/1.1 client that retries across nodes with the same `Idempotency-Key`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use load::Failure;
use pliantdb_client::RequestId;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Shared;
use super::command::{Command, CommandError, Condition, DATABASE, DOCUMENTS, LEDGER, NUMBERS, Reply};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
const BACKOFF: Duration = Duration::from_millis(50);

/// An HTTP request.
#[derive(Debug, Clone, Default)]
pub struct Request {
    pub method: &'static str,
    /// The path and query.
    pub path: String,
    /// The value of If-Match.
    pub if_match: Option<String>,
    /// Whether to send `If-None-Match: *`.
    pub if_absent: bool,
    /// The value of Idempotency-Key.
    pub idempotency_key: Option<String>,
    pub body: String,
}

impl Request {
    fn new(method: &'static str, path: String) -> Self {
        Self {
            method,
            path,
            ..Self::default()
        }
    }

    #[must_use]
    pub fn get(path: String) -> Self {
        Self::new("GET", path)
    }

    #[must_use]
    pub fn post(path: String, body: String) -> Self {
        Self {
            body,
            ..Self::new("POST", path)
        }
    }
}

/// An HTTP response.
#[derive(Debug, Clone)]
pub struct Response {
    pub status: u16,
    /// The entity tag without its quotes.
    pub tag: Option<String>,
    pub body: Vec<u8>,
}

impl Response {
    /// The body as JSON, or null if it is not JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// The last segment of the problem type, and the detail.
    fn problem(&self) -> (String, String) {
        let json = self.json();
        let text = |name: &str| {
            json.get(name)
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned()
        };
        let kind = text("type");
        let kind = kind.rsplit('/').next().unwrap_or_default().to_owned();
        (kind, text("detail"))
    }
}

/// A keep-alive connection.
pub struct Connection {
    stream: TcpStream,
    host: String,
    token: String,
}

impl Connection {
    /// Connects.
    ///
    /// # Errors
    /// If the node is unreachable.
    pub async fn open(address: SocketAddr, token: &str) -> Result<Self, Failure> {
        let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream,
            host: address.to_string(),
            token: token.to_owned(),
        })
    }

    /// Sends a request and reads the response.
    ///
    /// # Errors
    /// If the connection is lost. The request may still have been applied.
    pub async fn round_trip(&mut self, request: &Request) -> Result<Response, Failure> {
        self.send(request, "application/json").await?;
        let mut buffer = Vec::with_capacity(1024);
        let head = loop {
            if let Some(end) = buffer.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
                break end + 4;
            }
            self.read_more(&mut buffer).await?;
        };
        let text = str::from_utf8(buffer.get(..head).unwrap_or_default())?;
        let header = |wanted: &str| {
            text.lines().find_map(|line| {
                let (name, value) = line.split_once(':')?;
                name.eq_ignore_ascii_case(wanted).then(|| value.trim().to_owned())
            })
        };
        let status = text
            .split_whitespace()
            .nth(1)
            .ok_or("the response has no status")?
            .parse()?;
        let tag = header("etag").map(|tag| tag.trim_matches('"').to_owned());
        let length = header("content-length").map_or(Ok(0), |length| length.parse::<usize>())?;
        while buffer.len() < head + length {
            self.read_more(&mut buffer).await?;
        }
        let body = buffer.get(head..head + length).unwrap_or_default().to_vec();
        Ok(Response { status, tag, body })
    }

    /// Sends a request for an event stream, and returns the socket to read it from.
    ///
    /// # Errors
    /// If the connection is lost.
    pub async fn listen(mut self, request: &Request) -> Result<TcpStream, Failure> {
        self.send(request, "text/event-stream").await?;
        Ok(self.stream)
    }

    async fn send(&mut self, request: &Request, accept: &str) -> Result<(), Failure> {
        let mut text = format!(
            "{} {} HTTP/1.1\r\nHost: {}\r\nAuthorization: Bearer {}\r\nAccept: {accept}\r\n",
            request.method, request.path, self.host, self.token
        );
        if let Some(revision) = &request.if_match {
            text.push_str(&format!("If-Match: \"{revision}\"\r\n"));
        }
        if request.if_absent {
            text.push_str("If-None-Match: *\r\n");
        }
        if let Some(idempotency_key) = &request.idempotency_key {
            text.push_str(&format!("Idempotency-Key: {idempotency_key}\r\n"));
        }
        if !request.body.is_empty() {
            let length = request.body.len();
            text.push_str(&format!(
                "Content-Type: application/json\r\nContent-Length: {length}\r\n"
            ));
        }
        text.push_str("\r\n");
        text.push_str(&request.body);
        Ok(self.stream.write_all(text.as_bytes()).await?)
    }

    async fn read_more(&mut self, buffer: &mut Vec<u8>) -> Result<(), Failure> {
        match self.stream.read_buf(buffer).await? {
            0 => Err("the node closed the connection".into()),
            _ => Ok(()),
        }
    }
}

/// Generates an idempotency key for a write.
///
/// # Errors
/// If the system clock is out of range.
pub fn request_id() -> Result<RequestId, Failure> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
    // Unique enough: `RandomState` has a random seed per thread, plus a counter.
    use std::hash::{BuildHasher, RandomState};
    let random =
        u128::from(RandomState::new().hash_one(0)) << 64 | u128::from(RandomState::new().hash_one(1));
    Ok(RequestId::new(u64::try_from(now)?, random))
}

/// A retrying HTTP client.
pub struct HttpClient {
    shared: Arc<Shared>,
    node: usize,
    /// Whether retries stay on the same node.
    is_pinned: bool,
    connection: Option<Connection>,
}

/// The result of one attempt.
enum Attempt {
    Reply(Reply),
    /// Not applied, and a retry would not help.
    Failed(String),
    /// Not applied, and safe to retry.
    Retryable(String),
    /// May have been applied.
    Unknown(String),
}

impl HttpClient {
    /// Creates a client that tries `node` first.
    #[must_use]
    pub fn new(shared: Arc<Shared>, node: usize) -> Self {
        Self {
            shared,
            node,
            is_pinned: false,
            connection: None,
        }
    }

    /// Creates a client that only uses `node`.
    #[must_use]
    pub fn pinned(shared: Arc<Shared>, node: usize) -> Self {
        Self {
            is_pinned: true,
            ..Self::new(shared, node)
        }
    }

    /// The index of the current target node.
    #[must_use]
    pub fn node(&self) -> usize {
        self.node % self.shared.endpoints.len().max(1)
    }

    /// Executes a command, retrying until the operation timeout. Each retry uses the next node, unless pinned.
    ///
    /// # Errors
    /// If the command gets no reply.
    pub async fn execute(&mut self, command: &Command) -> Result<Reply, CommandError> {
        let began = Instant::now();
        let request = request(command).map_err(|error| CommandError::Failed(error.to_string()))?;
        let is_write = command.kind().is_write();
        // Set once any attempt may have been applied.
        let mut unknown = None;
        loop {
            let left = self.shared.operation_timeout.saturating_sub(began.elapsed());
            let reason = match self.attempt(command, &request, left.min(ATTEMPT_TIMEOUT)).await {
                Attempt::Reply(reply) => return Ok(reply),
                Attempt::Failed(reason) => return Err(final_error(unknown, reason)),
                Attempt::Retryable(reason) => reason,
                Attempt::Unknown(reason) => {
                    if is_write {
                        unknown = Some(reason.clone());
                    }
                    reason
                }
            };
            self.connection = None;
            if !self.is_pinned {
                self.node += 1;
            }
            if began.elapsed() + BACKOFF >= self.shared.operation_timeout {
                return Err(final_error(unknown, reason));
            }
            tokio::time::sleep(BACKOFF).await;
        }
    }

    async fn attempt(&mut self, command: &Command, request: &Request, limit: Duration) -> Attempt {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let Some(endpoint) = self.shared.endpoint(self.node) else {
                    return Attempt::Failed("no such node".to_owned());
                };
                match Connection::open(endpoint.http(), &self.shared.token).await {
                    Ok(connection) => connection,
                    Err(error) => return Attempt::Retryable(format!("connecting: {error}")),
                }
            }
        };
        let connection = self.connection.insert(connection);
        match timeout(limit, connection.round_trip(request)).await {
            Ok(Ok(response)) => classify(command, &response),
            Ok(Err(error)) => Attempt::Unknown(error.to_string()),
            Err(_) => Attempt::Unknown("the request timed out".to_owned()),
        }
    }
}

fn final_error(unknown: Option<String>, last: String) -> CommandError {
    match unknown {
        Some(reason) => CommandError::Unknown(format!("{reason}; last error: {last}")),
        None => CommandError::Failed(last),
    }
}

fn request(command: &Command) -> Result<Request, Failure> {
    let document = |id: &str| format!("/v1/{DATABASE}/{DOCUMENTS}/{id}");
    let number = |key: &str| format!("/v1/{DATABASE}/_kv/{NUMBERS}/{key}");
    let mut request = match command {
        Command::Get { id } => Request::get(document(id)),
        Command::Put { id, value, .. } => Request {
            body: json!({ "value": value }).to_string(),
            ..Request::new("PUT", document(id))
        },
        Command::Delete { id, .. } => Request::new("DELETE", document(id)),
        Command::Read { key } => Request::get(number(key)),
        Command::Set { key, value } => Request {
            body: value.to_string(),
            ..Request::new("PUT", number(key))
        },
        Command::Add { key, by } => {
            let path = format!("{}/_increment", number(key));
            Request::post(path, json!({ "by": by }).to_string())
        }
        Command::Append { ids, value } => {
            let change = |id: &String| {
                let body = json!({ "value": value });
                json!({ "insert": { "collection": LEDGER, "id": id, "body": body } })
            };
            let changes: Vec<_> = ids.iter().map(change).collect();
            Request::post(
                format!("/v1/{DATABASE}/_transaction"),
                Value::from(changes).to_string(),
            )
        }
    };
    if let Command::Put { condition, .. } | Command::Delete { condition, .. } = command {
        match condition {
            Condition::Always => {}
            Condition::Absent => request.if_absent = true,
            Condition::At(revision) => request.if_match = Some(revision.clone()),
        }
    }
    if command.kind().is_write() {
        request.idempotency_key = Some(request_id()?.to_string());
    }
    Ok(request)
}

/// Classifies a response according to `docs/develop/http-api.md`.
fn classify(command: &Command, response: &Response) -> Attempt {
    let (kind, detail) = match response.status {
        200..300 => (String::new(), String::new()),
        _ => response.problem(),
    };
    let reason = || format!("{} {kind}: {detail}", response.status);
    match (response.status, kind.as_str(), command) {
        (200..300, ..) => match parse_reply(command, response) {
            Some(reply) => Attempt::Reply(reply),
            None => {
                let body = String::from_utf8_lossy(&response.body);
                Attempt::Unknown(format!("{} with an unexpected body: {body}", response.status))
            }
        },
        (404, "unknown-document", Command::Get { .. }) => Attempt::Reply(Reply::Document(None)),
        (404, "unknown-key", Command::Read { .. }) => Attempt::Reply(Reply::Number(None)),
        (404, "unknown-document", Command::Delete { .. }) => Attempt::Reply(Reply::Missing),
        (412, "precondition-failed", _) => {
            let current = response.json();
            let current = current
                .get("currentRevision")
                .and_then(Value::as_str)
                .map(str::to_owned);
            Attempt::Reply(Reply::Conflict(current))
        }
        (503, "busy" | "shutting-down", _) | (504, "timed-out", _) => Attempt::Retryable(reason()),
        // This attempt changed nothing, but an earlier one may have.
        (_, "unknown-outcome" | "request-expired", _) => Attempt::Unknown(reason()),
        (507, ..) | (400..500, ..) => Attempt::Failed(reason()),
        _ => Attempt::Unknown(reason()),
    }
}

fn parse_reply(command: &Command, response: &Response) -> Option<Reply> {
    let json = response.json();
    let revision = |json: &Value| Some(json.get("revision")?.as_str()?.to_owned());
    Some(match command {
        Command::Get { .. } => {
            let value = json.get("value")?.as_i64()?;
            Reply::Document(Some((response.tag.clone()?, value)))
        }
        Command::Put { .. } => Reply::Written(revision(&json)?),
        Command::Delete { .. } => Reply::Deleted,
        Command::Read { .. } => Reply::Number(Some(json.as_i64()?)),
        Command::Set { .. } => Reply::Done,
        Command::Add { .. } => Reply::Number(Some(json.get("value")?.as_i64()?)),
        Command::Append { .. } => Reply::Written(revision(json.get("outcomes")?.get(0)?)?),
    })
}

#[cfg(test)]
#[allow(clippy::panic, reason = "tests")]
mod tests {
    use super::*;

    fn response(status: u16, body: &str) -> Response {
        Response {
            status,
            tag: Some("r1".to_owned()),
            body: body.as_bytes().to_vec(),
        }
    }

    fn get() -> Command {
        Command::Get { id: "a".to_owned() }
    }

    fn put() -> Command {
        Command::Put {
            id: "a".to_owned(),
            value: 7,
            condition: Condition::Always,
        }
    }

    #[test]
    fn parses_replies() {
        let reply_to =
            |command: &Command, status, body: &str| match classify(command, &response(status, body)) {
                Attempt::Reply(reply) => reply,
                _ => panic!("{command:?} got no reply from {status} {body}"),
            };
        assert_eq!(
            reply_to(&get(), 200, r#"{"value":7}"#),
            Reply::Document(Some(("r1".to_owned(), 7)))
        );
        let none = r#"{"type":"https://pliantdb.dev/problems/unknown-document"}"#;
        assert_eq!(reply_to(&get(), 404, none), Reply::Document(None));
        assert_eq!(
            reply_to(&put(), 201, r#"{"id":"a","revision":"r2"}"#),
            Reply::Written("r2".to_owned())
        );
        let conflict = r#"{"type":"x/precondition-failed","currentRevision":"r3"}"#;
        assert_eq!(
            reply_to(&put(), 412, conflict),
            Reply::Conflict(Some("r3".to_owned()))
        );
        let conflict = r#"{"type":"x/precondition-failed","currentRevision":null}"#;
        assert_eq!(reply_to(&put(), 412, conflict), Reply::Conflict(None));
    }

    #[test]
    fn distinguishes_unknown_from_failed_outcomes() {
        let attempt = |status, kind: &str| {
            let body = format!(r#"{{"type":"https://pliantdb.dev/problems/{kind}"}}"#);
            classify(&put(), &response(status, &body))
        };
        assert!(matches!(attempt(503, "busy"), Attempt::Retryable(_)));
        assert!(matches!(attempt(507, "disk-full"), Attempt::Failed(_)));
        assert!(matches!(attempt(404, "unknown-database"), Attempt::Failed(_)));
        assert!(matches!(attempt(409, "request-expired"), Attempt::Unknown(_)));
        for (status, kind) in [
            (500, "unknown-outcome"),
            (504, "unknown-outcome"),
            (500, "storage-failed"),
        ] {
            assert!(matches!(attempt(status, kind), Attempt::Unknown(_)));
        }
        assert!(matches!(
            final_error(Some("lost".to_owned()), "507".to_owned()),
            CommandError::Unknown(_)
        ));
        assert!(matches!(
            final_error(None, "507".to_owned()),
            CommandError::Failed(_)
        ));
    }

    #[test]
    fn each_write_gets_a_unique_idempotency_key() {
        let idempotency_key =
            |command: &Command| request(command).ok().and_then(|request| request.idempotency_key);
        assert_eq!(idempotency_key(&get()), None);
        assert!(idempotency_key(&put()).is_some() && idempotency_key(&put()) != idempotency_key(&put()));
    }
}
