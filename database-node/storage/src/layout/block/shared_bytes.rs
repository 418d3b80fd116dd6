//! Gives [`Bytes`] the encoding of `serde_bytes`, for blocks and log entries whose clones must not copy them.

use std::borrow::Cow;
use std::cell::RefCell;

use bytes::Bytes;
use serde::{Deserializer, Serializer};

/// Copying less is cheaper than sharing it between threads.
const MIN_SHARED_BYTES: usize = 16 << 10;

thread_local! {
    /// The input of the running [`decode`]. Derived deserializers cannot pass it to their fields.
    static INPUT: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
}

/// Runs `decoder` on `input`. A large field then shares the input's buffer.
pub fn decode<T>(input: &Bytes, decoder: impl FnOnce(&[u8]) -> T) -> T {
    if input.len() < MIN_SHARED_BYTES {
        return decoder(input);
    }
    let outer = INPUT.replace(input.clone());
    let decoded = decoder(input);
    INPUT.set(outer);
    decoded
}

pub fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    let field: Cow<'de, [u8]> = serde_bytes::deserialize(deserializer)?;
    Ok(INPUT.with_borrow(|input| {
        let (whole, part) = (input.as_ptr_range(), field.as_ptr_range());
        // Caches count only the field's length, so it must not keep a much larger buffer alive.
        if field.len() > input.len() / 2 && whole.start <= part.start && part.end <= whole.end {
            input.slice_ref(&field)
        } else {
            field.into_owned().into()
        }
    }))
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Field(#[serde(with = "crate::layout::block::shared_bytes")] Bytes);

    #[test]
    fn only_a_field_that_fills_most_of_the_input_shares_its_buffer() {
        let fields = [0, 20_000, 50_000].map(|length| Field(vec![7; length].into()));
        let input = Bytes::from(postcard::to_stdvec(&fields).unwrap());
        let shared = |bytes: &[u8]| {
            let decoded: [Field; 3] = postcard::from_bytes(bytes).unwrap();
            assert_eq!(decoded, fields);
            decoded.map(|field| bytes.as_ptr_range().contains(&field.0.as_ptr()))
        };
        assert_eq!(decode(&input, shared), [false, false, true]);
        let other = input.to_vec();
        assert_eq!(decode(&input, |_| shared(&other)), [false; 3]);
        assert!(input.is_unique());
    }
}
