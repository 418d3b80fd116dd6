//! Frames: a four-byte length, then the payload. Payloads start with a version byte, except envelopes, which carry
//! their own.

use pliantdb_cluster::node::MAX_COMMAND;
use pliantdb_core::protocol::{LENGTH, length_of, prefix};
use quinn::{RecvStream, SendStream};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The maximum size of an envelope frame: the largest command plus overhead.
pub(crate) const MAX_ENVELOPE: usize = MAX_COMMAND + (8 << 20);

/// The version of all messages other than envelopes.
const VERSION: u8 = 1;

/// The stream type, sent as the first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StreamKind {
    /// A unidirectional stream of envelopes.
    Envelopes = 1,
    /// A bidirectional stream with one request and its response.
    Request = 2,
    /// A bidirectional stream of small requests, or a unidirectional one with a large response to one of them.
    Channel = 3,
    /// The same for [`crate::Pool::ReadIndex`].
    ReadIndexChannel = 4,
}

impl StreamKind {
    pub(crate) fn from_byte(byte: u8) -> Option<Self> {
        let kinds = [
            Self::Envelopes,
            Self::Request,
            Self::Channel,
            Self::ReadIndexChannel,
        ];
        kinds.into_iter().find(|kind| *kind as u8 == byte)
    }
}

pub(crate) fn encode<T: Serialize>(message: &T) -> Result<Vec<u8>, String> {
    postcard::to_extend(message, vec![VERSION]).map_err(|error| error.to_string())
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => {
            postcard::from_bytes(rest).map_err(|error| format!("cannot decode the peer's message: {error}"))
        }
        Some((found, _)) => Err(format!(
            "the peer uses protocol version {found}, but this node uses version {VERSION}"
        )),
        None => Err("the peer sent an empty message".to_owned()),
    }
}

/// Writes one message, and leaves the stream open.
pub(crate) async fn write<T: Serialize>(send: &mut SendStream, message: &T) -> Result<(), String> {
    let bytes = encode(message)?;
    let length = prefix(&bytes).map_err(|error| error.to_string())?;
    let framed = [&length, bytes.as_slice()].concat();
    send.write_all(&framed).await.map_err(|error| error.to_string())
}

/// Writes one message and finishes the stream.
pub(crate) async fn write_one<T: Serialize>(send: &mut SendStream, message: &T) -> Result<(), String> {
    write(send, message).await?;
    send.finish().map_err(|error| error.to_string())
}

/// Reads one message of at most `max_bytes`.
pub(crate) async fn read_one<T: DeserializeOwned>(
    receive: &mut RecvStream,
    max_bytes: usize,
) -> Result<T, String> {
    let mut length = [0; LENGTH];
    let read = receive.read_exact(&mut length).await;
    read.map_err(|error| error.to_string())?;
    let length = length_of(length, max_bytes).map_err(|error| error.to_string())?;
    let bytes = read_exactly(receive, length).await?;
    decode(&bytes)
}

/// Reads `length` bytes. Allocates as data arrives, because the peer's declared length is untrusted.
pub(crate) async fn read_exactly(receive: &mut RecvStream, length: usize) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    while bytes.len() < length {
        let chunk = receive.read_chunk(length - bytes.len(), true).await;
        match chunk.map_err(|error| error.to_string())? {
            Some(chunk) => bytes.extend_from_slice(&chunk.bytes),
            None => return Err("the stream ended unexpectedly".to_owned()),
        }
    }
    Ok(bytes)
}
