//! Length-prefixed framing of messages on a byte stream.

/// The maximum size of a message on the lane, in bytes. A larger message uses its own stream.
pub const LANE_MESSAGE: usize = 64 << 10;

/// The size of the length prefix, in bytes.
pub const LENGTH: usize = 4;

/// The error for a message that exceeds the size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the message is {length} bytes long, and the maximum is {most}")]
pub struct TooLong {
    /// The message's size, in bytes.
    pub length: usize,
    /// The limit, in bytes.
    pub most: usize,
}

/// Encodes a message's length prefix, a big-endian `u32`.
///
/// # Errors
/// [`TooLong`] for a message of 4 GiB or more.
pub fn prefix(message: &[u8]) -> Result<[u8; LENGTH], TooLong> {
    let length = u32::try_from(message.len()).map_err(|_| TooLong {
        length: message.len(),
        most: u32::MAX as usize,
    })?;
    Ok(length.to_be_bytes())
}

/// Decodes a length prefix.
///
/// # Errors
/// [`TooLong`] if the length exceeds `limit`.
pub fn length_of(prefix: [u8; LENGTH], limit: usize) -> Result<usize, TooLong> {
    let length = u32::from_be_bytes(prefix) as usize;
    if length <= limit {
        Ok(length)
    } else {
        Err(TooLong { length, most: limit })
    }
}

/// Appends a message, preceded by its [`prefix`].
///
/// # Errors
/// [`TooLong`] for a message of 4 GiB or more.
pub fn framed(message: &[u8], to: &mut Vec<u8>) -> Result<(), TooLong> {
    to.extend_from_slice(&prefix(message)?);
    to.extend_from_slice(message);
    Ok(())
}

/// Splits a byte stream into messages. It buffers at most one message of the maximum size, plus the bytes that arrived
/// with that message's end.
///
/// ```
/// use pliantdb_core::protocol::{Lane, framed};
///
/// let mut sent = Vec::new();
/// framed(b"one", &mut sent).unwrap();
/// framed(b"two", &mut sent).unwrap();
/// let mut lane = Lane::new(100);
/// let mut got = Vec::new();
/// for bytes in sent.chunks(5) {
///     lane.push(bytes);
///     while let Some(message) = lane.message().unwrap() {
///         got.push(message.to_vec());
///     }
/// }
/// assert_eq!(got, [b"one", b"two"]);
/// ```
#[derive(Debug)]
pub struct Lane {
    bytes: Vec<u8>,
    /// The offset of the first message that has not been returned yet.
    start: usize,
    limit: usize,
}

impl Lane {
    /// Creates a decoder for messages of at most `limit` bytes.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self {
            bytes: Vec::new(),
            start: 0,
            limit,
        }
    }

    /// Changes the size limit.
    pub fn allow(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// Appends bytes received from the stream.
    pub fn push(&mut self, bytes: &[u8]) {
        if self.start > 0 {
            self.bytes.drain(..self.start);
            self.start = 0;
            // Release a large message's memory instead of holding it for the life of the connection.
            self.bytes.shrink_to(2 * LANE_MESSAGE);
        }
        self.bytes.extend_from_slice(bytes);
    }

    /// The next message, if it is complete.
    ///
    /// # Errors
    /// [`TooLong`] as soon as an oversized length prefix arrives. The stream is unusable afterwards.
    pub fn message(&mut self) -> Result<Option<&[u8]>, TooLong> {
        let rest = self.bytes.get(self.start..).unwrap_or_default();
        let Some((length, rest)) = rest.split_first_chunk::<LENGTH>() else {
            return Ok(None);
        };
        let length = length_of(*length, self.limit)?;
        let Some(message) = rest.get(..length) else {
            return Ok(None);
        };
        self.start += LENGTH + length;
        Ok(Some(message))
    }

    /// Whether an incomplete message is buffered.
    #[must_use]
    pub fn has_partial_message(&self) -> bool {
        self.start < self.bytes.len()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn rejects_an_oversized_message_by_its_prefix() {
        let mut lane = Lane::new(10);
        lane.push(&11_u32.to_be_bytes());
        assert_eq!(lane.message(), Err(TooLong { length: 11, most: 10 }));
    }

    proptest! {
        #[test]
        fn framing_is_independent_of_chunking(
            messages in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..200), 0..20),
            cut in 1_usize..300,
        ) {
            let mut sent = Vec::new();
            for message in &messages {
                framed(message, &mut sent).unwrap();
            }
            let (mut lane, mut got) = (Lane::new(200), Vec::new());
            for bytes in sent.chunks(cut) {
                lane.push(bytes);
                while let Some(message) = lane.message().unwrap() {
                    got.push(message.to_vec());
                }
            }
            prop_assert_eq!(got, messages);
            prop_assert!(!lane.has_partial_message());
        }
    }
}
