//! Receives a QUIC or WebSocket message that arrives in parts.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::limits::memory::{Reservation, SMALL, Upload};

/// How many copies of a message are in memory while it is processed.
pub(super) const COPIES: usize = 3;

/// What precedes the number in the `MessagePack` of a request: a map of one variant, its name, and an array of five fields.
const REQUEST_PREFIX: &[u8] = b"\x81\xa3Ask\x95";

/// What a session provides for one message.
pub(super) struct MessageReceiver {
    pub(super) memory: Reservation,
    pub(super) disconnect: Option<CancellationToken>,
    pub(super) max_length: usize,
}

impl MessageReceiver {
    /// Begins a message of at most `length` bytes, which must arrive within `timeout`.
    pub(super) fn receive(self, length: usize, timeout: Duration) -> IncomingMessage {
        IncomingMessage::Arriving(Box::new(Upload::new(
            self.memory,
            length,
            timeout,
            self.disconnect,
        )))
    }
}

pub(super) enum IncomingMessage {
    Arriving(Box<Upload>),
    /// It got no memory. The rest is discarded, so that only this request fails and the connection continues.
    Refused {
        number: Option<u64>,
        deadline: Instant,
    },
}

/// A message that has arrived.
pub(super) enum Received {
    /// A small one has no memory yet.
    Complete(Vec<u8>, Option<Reservation>),
    /// With the request's number, if that could be read.
    Refused(Option<u64>),
}

impl IncomingMessage {
    pub(super) fn deadline(&self) -> Instant {
        match self {
            Self::Arriving(upload) => upload.deadline(),
            Self::Refused { deadline, .. } => *deadline,
        }
    }

    pub(super) async fn push(&mut self, chunk: &[u8]) {
        if let Self::Arriving(upload) = self
            && upload.push(chunk).await.is_err()
        {
            let start = Some(upload.received()).filter(|received| !received.is_empty());
            *self = Self::Refused {
                number: request_number(start.unwrap_or(chunk)),
                deadline: upload.deadline(),
            };
        }
    }

    /// Reserves the memory for processing the message.
    pub(super) async fn finish(self) -> Received {
        let (bytes, mut memory) = match self {
            Self::Arriving(upload) => upload.finish(),
            Self::Refused { number, .. } => return Received::Refused(number),
        };
        if bytes.len() <= SMALL {
            return Received::Complete(bytes, None);
        }
        match memory.resize(bytes.len(), COPIES).await {
            Ok(()) => Received::Complete(bytes, Some(memory)),
            Err(_) => Received::Refused(request_number(&bytes)),
        }
    }
}

/// Reads the number from the start of a request.
fn request_number(start: &[u8]) -> Option<u64> {
    let (marker, rest) = start.strip_prefix(REQUEST_PREFIX)?.split_first()?;
    let digits = match marker {
        ..=0x7f => return Some(u64::from(*marker)),
        0xcc..=0xcf => rest.get(..1 << (marker - 0xcc))?,
        _ => return None,
    };
    Some(
        digits
            .iter()
            .fold(0, |number, digit| number << 8 | u64::from(*digit)),
    )
}

#[cfg(test)]
mod tests {
    use pliantdb_core::Consistency;
    use pliantdb_core::protocol::{FromClient, RequestEnvelope, ServerRequest, encode};

    use super::*;
    use crate::limits::memory::MemoryBudget;

    #[tokio::test(start_paused = true)]
    async fn a_message_without_memory_is_discarded_and_keeps_its_time_to_arrive() {
        let timeout = Duration::from_secs(30);
        let budget = MemoryBudget::new(0, timeout);
        let (account, length) = (budget.requests(None, ()), 1 << 20);
        let _full = account.reserve(20 * length, 1).await.unwrap();
        let receiver = MessageReceiver {
            memory: account.reservation(),
            disconnect: None,
            max_length: length,
        };
        let mut message = receiver.receive(length, timeout);
        message.push(&[REQUEST_PREFIX, &[7]].concat()).await;
        message.push(&[0; SMALL]).await;
        assert_eq!(message.deadline(), Instant::now() + timeout);
        message.push(&[0; SMALL]).await;
        assert!(matches!(message.finish().await, Received::Refused(Some(7))));
        assert_eq!(budget.stats().refusals, 1);
    }

    #[test]
    fn reads_the_number_of_an_encoded_request() {
        for number in [0, 127, 128, 256, 70_000, u64::MAX] {
            let request = FromClient::Ask(RequestEnvelope {
                number,
                deadline: None,
                request_id: None,
                consistency: Consistency::default(),
                ask: ServerRequest::Databases,
            });
            assert_eq!(request_number(&encode(&request).unwrap()), Some(number));
        }
        assert_eq!(request_number(&encode(&FromClient::Stop(1)).unwrap()), None);
        assert_eq!(request_number(b"\x81\xa3Ask\x95\xcd\x01"), None);
    }
}
