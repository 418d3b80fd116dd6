//! Readable descriptions of connection errors, and rate limiting for logging them.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use pliantdb_core::sync::Mutex;
use quinn::{Connection, ConnectionError};

/// How long a repeated message about one address is suppressed.
const SUPPRESS_FOR: Duration = Duration::from_secs(60);
/// The maximum number of addresses tracked.
const MAX_ADDRESSES: usize = 256;

/// The QUIC error codes for TLS alerts (RFC 9001, section 4.8).
const ALERTS: std::ops::Range<u64> = 0x100..0x200;

/// Whether the peer has ended the TLS handshake with an alert.
pub(crate) fn is_rejection(error: &ConnectionError) -> bool {
    matches!(error, ConnectionError::ConnectionClosed(close) if ALERTS.contains(&u64::from(close.error_code)))
}

/// Describes why a connection closed or could not be established.
pub(crate) fn describe_error(error: &ConnectionError) -> String {
    match error {
        ConnectionError::TimedOut => "the peer is not responding".to_owned(),
        ConnectionError::ApplicationClosed(close) => {
            format!(
                "the peer closed the connection: {:?}",
                String::from_utf8_lossy(&close.reason)
            )
        }
        _ if is_rejection(error) => {
            "the peer rejected this node's certificate or uses another protocol; see the peer's log"
                .to_owned()
        }
        ConnectionError::TransportError(fault) => {
            // Extract the certificate verifier's message from the rustls wrapper.
            let reason = fault.reason.split_once("OtherError(").map(|(_, inner)| inner);
            match reason.and_then(|inner| inner.strip_suffix("))")) {
                Some(refused) => refused.to_owned(),
                None => error.to_string(),
            }
        }
        _ => error.to_string(),
    }
}

/// Returns the connection's close reason, unless it is open or was closed locally; then `local_error`.
pub(crate) fn failure_reason(connection: &Connection, local_error: String) -> String {
    match connection.close_reason() {
        None | Some(ConnectionError::LocallyClosed) => local_error,
        Some(error) => describe_error(&error),
    }
}

/// The last message logged for each address, so that a retrying peer cannot flood the log.
#[derive(Debug, Default)]
pub(crate) struct LogLimiter(Mutex<HashMap<IpAddr, (String, Instant)>>);

impl LogLimiter {
    pub(crate) fn should_log(&self, address: IpAddr, reason: &str, now: Instant) -> bool {
        let mut recent = self.0.lock();
        if let Some((last, at)) = recent.get(&address)
            && last == reason
            && now.duration_since(*at) < SUPPRESS_FOR
        {
            return false;
        }
        if recent.len() >= MAX_ADDRESSES {
            recent.retain(|_, (_, at)| now.duration_since(*at) < SUPPRESS_FOR);
        }
        // While the table is full, suppress messages about new addresses.
        let has_capacity = recent.len() < MAX_ADDRESSES || recent.contains_key(&address);
        if has_capacity {
            recent.insert(address, (reason.to_owned(), now));
        }
        has_capacity
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn suppresses_repeats_and_bounds_tracked_addresses() {
        let (limiter, now) = (LogLimiter::default(), Instant::now());
        let address = |number: u32| IpAddr::V4(Ipv4Addr::from_bits(number));
        assert!(limiter.should_log(address(1), "a", now));
        assert!(!limiter.should_log(address(1), "a", now + SUPPRESS_FOR / 2));
        assert!(limiter.should_log(address(1), "b", now));
        assert!(limiter.should_log(address(2), "b", now));
        assert!(limiter.should_log(address(1), "b", now + SUPPRESS_FOR));
        let logged =
            (0..1000).filter(|number| limiter.should_log(address(10 + number), "c", now + SUPPRESS_FOR));
        assert_eq!(logged.count(), MAX_ADDRESSES - 2 + 1);
    }
}
