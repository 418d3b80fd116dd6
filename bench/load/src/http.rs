//! A minimal HTTP/1.1 client with low overhead, for benchmarking servers. It uses one keep-alive connection at a time,
//! and requires a `Content-Length` in responses.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::Failure;

pub struct Connection {
    stream: TcpStream,
    address: SocketAddr,
    /// Whether the last response announced the end of `stream`.
    is_closed: bool,
    /// The headers sent with every request.
    headers: String,
    request: Vec<u8>,
    response: Vec<u8>,
}

impl Connection {
    /// Connects.
    ///
    /// # Errors
    /// If the server is unreachable.
    pub async fn open(address: SocketAddr) -> Result<Self, Failure> {
        Ok(Self {
            stream: connect(address).await?,
            address,
            is_closed: false,
            headers: format!("Host: {address}\r\n"),
            request: Vec::new(),
            response: Vec::new(),
        })
    }

    /// Sends a bearer token with every request.
    #[must_use]
    pub fn with_token(mut self, token: &str) -> Self {
        self.headers = format!("{}Authorization: Bearer {token}\r\n", self.headers);
        self
    }

    /// Sends a request and returns the response body.
    ///
    /// # Errors
    /// If the connection fails or the status is not 2xx.
    pub async fn send(&mut self, method: &str, path: &str, body: &str) -> Result<&[u8], Failure> {
        if self.is_closed {
            (self.stream, self.is_closed) = (connect(self.address).await?, false);
        }
        self.request.clear();
        let head = format!("{method} {path} HTTP/1.1\r\n{}", self.headers);
        self.request.extend_from_slice(head.as_bytes());
        if !body.is_empty() {
            let head = format!(
                "Content-Type: application/json\r\nContent-Length: {}\r\n",
                body.len()
            );
            self.request.extend_from_slice(head.as_bytes());
        }
        self.request.extend_from_slice(b"\r\n");
        self.request.extend_from_slice(body.as_bytes());
        self.stream.write_all(&self.request).await?;
        self.response.clear();
        let head = loop {
            if self.stream.read_buf(&mut self.response).await? == 0 {
                return Err("the server closed the connection".into());
            }
            if let Some(end) = self.response.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
                break end + 4;
            }
        };
        let text = str::from_utf8(self.response.get(..head).unwrap_or_default())?;
        let length = text.lines().find_map(|line| {
            let (name, value) = line.split_once(':')?;
            name.eq_ignore_ascii_case("content-length")
                .then(|| value.trim().parse::<usize>())
        });
        let length = length.or_else(|| text.starts_with("HTTP/1.1 204").then_some(Ok(0)));
        let total = head + length.ok_or("the response has no Content-Length")??;
        self.is_closed = text.contains("connection: close");
        let is_success = text.starts_with("HTTP/1.1 2");
        let failure = (!is_success).then(|| text.lines().next().unwrap_or_default().to_owned());
        while self.response.len() < total {
            if self.stream.read_buf(&mut self.response).await? == 0 {
                return Err("the response is truncated".into());
            }
        }
        let body = self.response.get(head..total).unwrap_or_default();
        match failure {
            None => Ok(body),
            Some(status) => {
                Err(format!("{method} {path}: {status}: {}", String::from_utf8_lossy(body)).into())
            }
        }
    }
}

async fn connect(address: SocketAddr) -> Result<TcpStream, Failure> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
