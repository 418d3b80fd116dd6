//! Reads envelopes from a stream.

use std::mem;

use bytes::Bytes;
use pliantdb_cluster::wire::Envelope;
use pliantdb_core::protocol::{LENGTH, TooLong, length_of};
use quinn::RecvStream;

use crate::connection::codes::CloseCode;
use crate::connection::hello::Identity;
use crate::shared::Shared;
use crate::streams::framing::{MAX_ENVELOPE, StreamKind};

/// The maximum bytes per read.
const CHUNK: usize = 256 << 10;

/// A reason to close a connection.
pub(crate) type CloseReason = (CloseCode, String);

/// Splits a byte stream into envelopes and verifies their sender.
pub(crate) struct Reader {
    from: Identity,
    /// The received part of the next frame's length.
    prefix: Vec<u8>,
    /// Each frame gets a buffer of its own size, which a large log entry then keeps.
    frame: Vec<u8>,
}

impl Reader {
    pub(crate) fn new(from: Identity) -> Self {
        Self {
            from,
            prefix: Vec::new(),
            frame: Vec::new(),
        }
    }

    /// Consumes `bytes` up to the end of the next frame, and returns that frame if it is complete.
    fn next_frame(&mut self, bytes: &mut &[u8]) -> Result<Option<Bytes>, TooLong> {
        let mut fill = |buffer: &mut Vec<u8>, length: usize| {
            let missing = length - buffer.len();
            let (taken, rest) = bytes.split_at(missing.min(bytes.len()));
            // The peer is authenticated, and pages that are not written take no memory.
            buffer.reserve_exact(missing);
            buffer.extend_from_slice(taken);
            *bytes = rest;
        };
        fill(&mut self.prefix, LENGTH);
        let Some(prefix) = self.prefix.first_chunk() else {
            return Ok(None);
        };
        let length = length_of(*prefix, MAX_ENVELOPE)?;
        fill(&mut self.frame, length);
        if self.frame.len() < length {
            return Ok(None);
        }
        self.prefix.clear();
        Ok(Some(mem::take(&mut self.frame).into()))
    }

    /// Buffers `bytes` and passes each complete envelope and its size to `receive`.
    pub(crate) fn push(
        &mut self,
        mut bytes: &[u8],
        mut receive: impl FnMut(Envelope, usize),
    ) -> Result<(), CloseReason> {
        loop {
            let frame = self.next_frame(&mut bytes);
            let frame = frame.map_err(|error| (CloseCode::Malformed, error.to_string()))?;
            let Some(frame) = frame else {
                return Ok(());
            };
            let envelope =
                Envelope::decode_shared(&frame).map_err(|error| (CloseCode::Malformed, error.to_string()))?;
            let sender = Identity {
                cluster: envelope.cluster,
                peer: envelope.from,
            };
            if sender != self.from {
                let reason = format!(
                    "received an envelope from {:?} of cluster {:x} on a connection from {:?} of cluster {:x}",
                    sender.peer, sender.cluster, self.from.peer, self.from.cluster
                );
                return Err((CloseCode::FalseSender, reason));
            }
            receive(envelope, frame.len());
        }
    }
}

/// Reads a stream of envelopes until it ends.
pub(crate) async fn read(shared: &Shared, mut stream: RecvStream, from: Identity) -> Result<(), CloseReason> {
    let mut kind = [0];
    if stream.read_exact(&mut kind).await.is_err() {
        return Ok(());
    }
    if kind != [StreamKind::Envelopes as u8] {
        return Err((CloseCode::Malformed, format!("unknown stream kind {}", kind[0])));
    }
    let mut reader = Reader::new(from);
    // If the stream ends or fails, either the connection has closed or the peer opens another stream.
    while let Ok(Some(chunk)) = stream.read_chunk(CHUNK, true).await {
        reader.push(&chunk.bytes, |envelope, bytes| shared.receive(envelope, bytes))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use pliantdb_cluster::NodeId;
    use pliantdb_cluster::wire::{Message, NodeHeartbeat, Peer};
    use pliantdb_core::protocol::framed;
    use proptest::prelude::*;

    use super::*;

    fn identity(node: u32) -> Identity {
        Identity {
            cluster: 7,
            peer: Peer::Node(NodeId::new(node)),
        }
    }

    fn envelope(from: Identity, number: u64) -> Envelope {
        let beat = NodeHeartbeat {
            process: 1,
            lost_leaderships: number,
        };
        Envelope {
            cluster: from.cluster,
            from: from.peer,
            to: Peer::Node(NodeId::new(9)),
            messages: vec![Message::NodeHeartbeat(beat); 3],
        }
    }

    fn bytes(envelopes: &[Envelope]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for envelope in envelopes {
            framed(&envelope.encode().unwrap(), &mut bytes).unwrap();
        }
        bytes
    }

    #[test]
    fn rejects_envelope_with_forged_sender() {
        for other in [
            identity(2),
            Identity {
                cluster: 8,
                ..identity(1)
            },
        ] {
            let mut received = Vec::new();
            let all = [
                envelope(identity(1), 0),
                envelope(other, 1),
                envelope(identity(1), 2),
            ];
            let fault = Reader::new(identity(1)).push(&bytes(&all), |envelope, _| received.push(envelope));
            assert_eq!(fault.unwrap_err().0, CloseCode::FalseSender);
            assert_eq!(received, all[..1]);
        }
    }

    #[test]
    fn rejects_an_oversized_frame_before_allocating_it() {
        let mut reader = Reader::new(identity(1));
        let fault = reader.push(&[0xff; LENGTH], |_, _| {});
        assert_eq!(fault.unwrap_err().0, CloseCode::Malformed);
        assert_eq!(reader.frame.capacity(), 0);
    }

    proptest! {
        #[test]
        fn reassembles_envelopes_from_any_chunking(count in 0_u64..20, cut in 1_usize..200) {
            let all: Vec<_> = (0..count).map(|number| envelope(identity(1), number)).collect();
            let (mut reader, mut received) = (Reader::new(identity(1)), Vec::new());
            for part in bytes(&all).chunks(cut) {
                reader.push(part, |envelope, _| received.push(envelope)).unwrap();
            }
            prop_assert_eq!(received, all);
        }

        #[test]
        fn garbage_never_yields_a_forged_envelope(
            garbage in prop::collection::vec(any::<u8>(), 0..300),
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..5),
        ) {
            let _ = Reader::new(identity(1)).push(&garbage, |_, _| {});
            // Valid frames with a few corrupted bytes.
            let mut bytes = bytes(&[envelope(identity(1), 1), envelope(identity(1), 2)]);
            for (at, byte) in changes {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
            let _ = Reader::new(identity(1)).push(&bytes, |envelope, _| {
                assert_eq!(envelope.from, identity(1).peer);
            });
        }

        #[test]
        fn handshake_decoding_never_panics(garbage in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = crate::streams::framing::decode::<crate::connection::hello::Hello>(&garbage);
            let _ = crate::streams::framing::decode::<crate::connection::hello::Welcome>(&garbage);
            let versioned = [&[1], garbage.as_slice()].concat();
            let _ = crate::streams::framing::decode::<crate::connection::hello::Hello>(&versioned);
            let _ = crate::streams::framing::decode::<crate::connection::hello::Welcome>(&versioned);
        }
    }
}
