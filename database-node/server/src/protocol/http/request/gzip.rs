//! `Content-Encoding: gzip` for request bodies.

use std::io::Read;

use axum::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use flate2::bufread::MultiGzDecoder;
use pliantdb_core::shorten;

use crate::protocol::http::Problem;

/// DEFLATE needs at least two bits for 258 bytes.
const MAX_RATIO: usize = 1032;

/// Whether the body is compressed. Refuses every coding except a single gzip.
pub(crate) fn is_compressed(headers: &HeaderMap) -> Result<bool, Problem> {
    let values = headers.get_all(CONTENT_ENCODING).iter();
    let values: Vec<_> = values
        .map(|value| String::from_utf8_lossy(value.as_bytes()))
        .collect();
    let value = values.join(", ");
    let is = |coding: &str, name| coding.eq_ignore_ascii_case(name);
    let mut codings = value
        .split(',')
        .map(str::trim)
        .filter(|coding| !coding.is_empty() && !is(coding, "identity"));
    match (codings.next(), codings.next()) {
        (None, _) => Ok(false),
        (Some(coding), None) if is(coding, "gzip") || is(coding, "x-gzip") => Ok(true),
        _ => {
            let detail =
                "this Content-Encoding is not supported; compress the body once with gzip, or not at all";
            let problem = Problem::unsupported_media_type("Content-Encoding", &value, detail);
            Err(problem.with_header(ACCEPT_ENCODING, HeaderValue::from_static("gzip")))
        }
    }
}

/// The most bytes that [`decompress`] returns for an input of `length` bytes.
pub(crate) fn max_output(length: usize, limit: usize) -> usize {
    length.saturating_mul(MAX_RATIO).min(limit)
}

/// The decompressed length of the last member, according to its trailer (RFC 1952, section 2.3.1).
pub(crate) fn stated_length(compressed: &[u8]) -> usize {
    compressed
        .last_chunk()
        .map_or(0, |length| u32::from_le_bytes(*length) as usize)
}

/// Decompresses a body, and stops as soon as the output exceeds `limit` bytes.
pub(crate) fn decompress(compressed: &[u8], limit: usize) -> Result<Vec<u8>, Problem> {
    // Clients that set the header on every request also set it on requests without a body.
    if compressed.is_empty() {
        return Ok(Vec::new());
    }
    // With this capacity the buffer never grows, and pages that are not written take no memory.
    let mut bytes = Vec::with_capacity(max_output(compressed.len(), limit) + 1);
    let mut decoder = MultiGzDecoder::new(compressed).take(limit as u64 + 1);
    if let Err(error) = decoder.read_to_end(&mut bytes) {
        let detail = format!(
            "the body is not valid gzip: {}; send the complete compressed body, or remove Content-Encoding",
            shorten(&error.to_string())
        );
        let problem = Problem::new(
            StatusCode::BAD_REQUEST,
            "unreadable-body",
            "The body cannot be read",
            detail,
        );
        return Err(problem.with("field", "Content-Encoding").with("value", "gzip"));
    }
    if bytes.len() > limit {
        return Err(Problem::too_large_decompressed(limit));
    }
    bytes.shrink_to_fit();
    Ok(bytes)
}
