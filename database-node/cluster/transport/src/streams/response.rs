//! A response on a stream of its own: a status byte, the length and the payload.

use bytes::Bytes;
use pliantdb_core::protocol::{LENGTH, length_of};
use quinn::{RecvStream, SendStream};

use crate::streams::framing;

/// The maximum response size: a key's value before and after a write (64 MiB each) plus overhead.
pub const MAX_RESPONSE: usize = 136 << 20;

/// Why a node refuses a request.
pub(crate) const SHUTTING_DOWN: &str = "it is shutting down";
pub(crate) const NO_HANDLER: &str = "it has no request handler";

const STATUS_OK: u8 = 0;
const STATUS_REFUSED: u8 = 1;

pub(crate) enum Outcome {
    Response(Bytes),
    Refused(String),
    /// The response has this length.
    TooLarge(usize),
}

pub(crate) async fn read(stream: &mut RecvStream) -> Result<Outcome, String> {
    let mut head = [0; 1 + LENGTH];
    let read = stream.read_exact(&mut head).await;
    read.map_err(|error| error.to_string())?;
    let [status, length @ ..] = head;
    let length = match length_of(length, MAX_RESPONSE) {
        Ok(length) => length,
        Err(too_long) => return Ok(Outcome::TooLarge(too_long.length)),
    };
    let bytes = framing::read_exactly(stream, length).await?;
    match status {
        STATUS_OK => Ok(Outcome::Response(bytes.into())),
        _ => Ok(Outcome::Refused(String::from_utf8_lossy(&bytes).into_owned())),
    }
}

/// Sends a response or the reason for a refusal, and waits until the peer has it. For an oversized response it sends only the
/// length, from which the caller detects the error.
pub(crate) async fn write(mut stream: SendStream, response: Result<Bytes, String>) {
    let (status, mut payload) = match response {
        Ok(response) => (STATUS_OK, response),
        Err(reason) => (STATUS_REFUSED, reason.into()),
    };
    let length = u32::try_from(payload.len()).unwrap_or(u32::MAX).to_be_bytes();
    if payload.len() > MAX_RESPONSE {
        payload = Bytes::new();
    }
    let head = Bytes::from([&[status], length.as_slice()].concat());
    // These fail only if the caller has cancelled or disconnected.
    let _ = stream.write_all_chunks(&mut [head, payload]).await;
    let _ = stream.finish();
    let _ = stream.stopped().await;
}
