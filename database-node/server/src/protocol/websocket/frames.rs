//! Reads and writes WebSocket frames (RFC 6455, section 5).
//!
//! tungstenite only encodes the headers. Its connection type buffers a whole message outside the memory budget, and keeps a buffer
//! of the largest message's size in each direction for as long as the connection lasts.

use std::io::{self, Cursor};

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Control, Data, OpCode};

/// The longest header: flags, a 64-bit length and a mask.
const MAX_HEADER: usize = 14;
const MAX_CONTROL_PAYLOAD: usize = 125;

/// A part of what a client sends.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// The next bytes of a binary message.
    Data {
        bytes: Vec<u8>,
        is_last: bool,
    },
    Ping(Vec<u8>),
    Pong,
    /// With the client's status code and reason. The connection may also just have ended.
    Close(Vec<u8>),
}

pub(super) struct FrameReader<R> {
    stream: R,
    /// The size limit of a message.
    pub(super) max_message: usize,
    /// The length that the frames of the current message have announced so far. `None` between messages.
    message_length: Option<usize>,
    frame: Frame,
}

/// The unread part of a frame's payload.
#[derive(Default)]
struct Frame {
    remaining: usize,
    /// Rotated so that it starts at the next byte.
    mask: [u8; 4],
    is_final: bool,
}

impl<R: AsyncBufRead + Unpin> FrameReader<R> {
    pub(super) fn new(stream: R, max_message: usize) -> Self {
        Self {
            stream,
            max_message,
            message_length: None,
            frame: Frame::default(),
        }
    }

    /// Returns the next part, which is no larger than the stream's buffer. It is not cancel safe.
    pub(super) async fn next(&mut self) -> io::Result<Part> {
        if self.frame.remaining == 0 {
            if self.stream.fill_buf().await?.is_empty() {
                return Ok(Part::Close(Vec::new()));
            }
            let (header, length) = self.header().await?;
            let mask = header
                .mask
                .ok_or_else(|| violation("received an unmasked frame"))?;
            match (header.opcode, self.message_length) {
                (OpCode::Control(kind), _) => return self.control(kind, header.is_final, length, mask).await,
                (OpCode::Data(Data::Binary), None) | (OpCode::Data(Data::Continue), Some(_)) => {}
                (OpCode::Data(Data::Text), _) => {
                    return Err(violation(
                        "received a text message; only binary messages are supported",
                    ));
                }
                _ => return Err(violation("received the fragments of a message out of order")),
            }
            let total = self.message_length.unwrap_or(0).saturating_add(length);
            if total > self.max_message {
                let limit = self.max_message;
                return Err(violation(&format!(
                    "the message has {total} bytes; the limit is {limit}"
                )));
            }
            self.message_length = Some(total);
            self.frame = Frame {
                remaining: length,
                mask,
                is_final: header.is_final,
            };
        }
        let bytes = self.payload().await?;
        let is_last = self.frame.is_final && self.frame.remaining == 0;
        self.message_length.take_if(|_| is_last);
        Ok(Part::Data { bytes, is_last })
    }

    /// The most bytes that the current message can have.
    pub(super) fn max_length(&self) -> usize {
        self.message_length
            .filter(|_| self.frame.is_final)
            .unwrap_or(self.max_message)
    }

    async fn header(&mut self) -> io::Result<(FrameHeader, usize)> {
        let mut bytes = [0; MAX_HEADER];
        for end in 1..=MAX_HEADER {
            bytes[end - 1] = self.stream.read_u8().await?;
            match FrameHeader::parse(&mut Cursor::new(&bytes[..end])).map_err(io::Error::other)? {
                Some((header, _)) if header.rsv1 || header.rsv2 || header.rsv3 => break,
                Some((header, length)) => return Ok((header, usize::try_from(length).unwrap_or(usize::MAX))),
                None => {}
            }
        }
        Err(violation(
            "received a frame of an extension that was not negotiated",
        ))
    }

    async fn control(
        &mut self,
        kind: Control,
        is_final: bool,
        length: usize,
        mask: [u8; 4],
    ) -> io::Result<Part> {
        if !is_final || length > MAX_CONTROL_PAYLOAD {
            return Err(violation(
                "received a control frame that is fragmented or too long",
            ));
        }
        let mut payload = vec![0; length];
        self.stream.read_exact(&mut payload).await?;
        unmask(&mut payload, mask);
        Ok(match kind {
            Control::Ping => Part::Ping(payload),
            Control::Pong => Part::Pong,
            Control::Close | Control::Reserved(_) => Part::Close(payload),
        })
    }

    async fn payload(&mut self) -> io::Result<Vec<u8>> {
        if self.frame.remaining == 0 {
            return Ok(Vec::new());
        }
        let buffered = self.stream.fill_buf().await?;
        let mut bytes = buffered[..buffered.len().min(self.frame.remaining)].to_vec();
        if bytes.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.stream.consume(bytes.len());
        unmask(&mut bytes, self.frame.mask);
        self.frame.remaining -= bytes.len();
        self.frame.mask.rotate_left(bytes.len() % 4);
        Ok(bytes)
    }
}

fn violation(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

fn unmask(bytes: &mut [u8], mask: [u8; 4]) {
    let (words, rest) = bytes.as_chunks_mut::<4>();
    for word in words {
        *word = (u32::from_ne_bytes(*word) ^ u32::from_ne_bytes(mask)).to_ne_bytes();
    }
    rest.iter_mut().zip(mask).for_each(|(byte, mask)| *byte ^= mask);
}

/// Appends the header of an unfragmented frame.
fn push_header(opcode: OpCode, length: usize, buffer: &mut Vec<u8>) -> io::Result<()> {
    let header = FrameHeader {
        opcode,
        ..FrameHeader::default()
    };
    header.format(length as u64, buffer).map_err(io::Error::other)
}

/// Writes frames and flushes them. Small ones share a write, and large ones are not copied.
pub(super) async fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    opcode: OpCode,
    payloads: &[&[u8]],
) -> io::Result<()> {
    const MAX_BUFFER: usize = 64 << 10;
    let mut buffer = Vec::new();
    for payload in payloads {
        push_header(opcode, payload.len(), &mut buffer)?;
        if buffer.len() + payload.len() <= MAX_BUFFER {
            buffer.extend_from_slice(payload);
        } else {
            stream.write_all(&std::mem::take(&mut buffer)).await?;
            stream.write_all(payload).await?;
        }
    }
    stream.write_all(&buffer).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use tokio::io::BufReader;
    use tokio_tungstenite::tungstenite::protocol::frame::Frame as ClientFrame;
    use tokio_tungstenite::tungstenite::protocol::{Message, Role, WebSocket};

    use super::*;

    fn fragment(kind: Data, payload: &[u8], is_final: bool) -> Message {
        Message::Frame(ClientFrame::message(
            payload.to_vec(),
            OpCode::Data(kind),
            is_final,
        ))
    }

    /// The messages and pings that a server reads from what a client sends, until the first error.
    async fn receive(role: Role, sent: &[Message], buffer: usize) -> io::Result<Vec<Vec<u8>>> {
        let mut client = WebSocket::from_raw_socket(Cursor::new(Vec::new()), role, None);
        for message in sent {
            client.send(message.clone()).unwrap();
        }
        let stream = BufReader::with_capacity(buffer, client.get_ref().get_ref().as_slice());
        let (mut reader, mut received, mut message) =
            (FrameReader::new(stream, 70_000), Vec::new(), Vec::new());
        loop {
            match reader.next().await? {
                Part::Data { bytes, is_last } => {
                    message.extend(bytes);
                    received.extend(is_last.then(|| std::mem::take(&mut message)));
                }
                Part::Ping(payload) => received.push(payload),
                Part::Pong => {}
                Part::Close(_) => return Ok(received),
            }
        }
    }

    #[tokio::test]
    async fn reassembles_fragments_around_control_frames_from_any_chunking() {
        let long: Vec<u8> = (0..=250).cycle().take(66_000).collect();
        let sent = [
            Message::binary(Vec::new()),
            fragment(Data::Binary, &long[..301], false),
            Message::Ping("ping".into()),
            fragment(Data::Continue, &long[301..], false),
            fragment(Data::Continue, &[], true),
            Message::binary(long.clone()),
        ];
        for buffer in [1, 3, 7, 4096] {
            let received = receive(Role::Client, &sent, buffer).await.unwrap();
            assert!(received == [&[][..], b"ping", &long, &long], "{buffer}");
        }
    }

    #[tokio::test]
    async fn rejects_protocol_violations() {
        let start = || fragment(Data::Binary, &[0; 40_000], false);
        for (role, sent, reason) in [
            (Role::Server, vec![start()], "unmasked"),
            (Role::Client, vec![Message::text("a")], "text message"),
            (Role::Client, vec![start(), start()], "out of order"),
            (
                Role::Client,
                vec![fragment(Data::Continue, &[], true)],
                "out of order",
            ),
            (Role::Client, vec![Message::Ping(vec![0; 126].into())], "too long"),
            (
                Role::Client,
                vec![start(), fragment(Data::Continue, &[0; 40_000], true)],
                "80000 bytes; the limit is 70000",
            ),
        ] {
            let error = receive(role, &sent, 4096).await.unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[tokio::test]
    async fn a_client_reads_the_written_frames() {
        let (payloads, mut bytes) = ([&[][..], &[1; 126], &[2; 70_000], &[3]], Vec::new());
        write(&mut bytes, OpCode::Data(Data::Binary), &payloads)
            .await
            .unwrap();
        let mut client = WebSocket::from_raw_socket(Cursor::new(bytes), Role::Client, None);
        for payload in payloads {
            assert!(client.read().unwrap().into_data() == payload);
        }
    }
}
