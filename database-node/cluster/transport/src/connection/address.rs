//! Resolving and connecting to `host:port` addresses.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::task::JoinSet;

use crate::socket::canonical;

/// The maximum length of an address: a DNS name and a port.
pub(crate) const MAX_LENGTH: usize = 255 + 6;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The head start of each address over the next one (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Resolves an address. The result is never cached, because IP addresses change in a cluster.
pub(crate) async fn resolve(address: &str) -> Result<Vec<SocketAddr>, String> {
    let resolved = tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host(address)).await;
    let resolved = resolved.map_err(|_| format!("timed out resolving {address:?}"))?;
    let resolved: Vec<_> = resolved
        .map_err(|error| format!("cannot resolve {address:?}: {error}"))?
        .map(canonical)
        .collect();
    if resolved.is_empty() {
        Err(format!("{address:?} resolves to no IP address"))
    } else {
        Ok(resolved)
    }
}

/// The wildcard address of the same IP family.
pub(crate) fn wildcard_for(address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    }
}

/// Whether a socket bound to `from` can send to `to`.
pub(crate) fn is_reachable(from: SocketAddr, to: SocketAddr) -> bool {
    let is_dual_stack = from.is_ipv6() && from.ip().is_unspecified();
    is_dual_stack || canonical(from).is_ipv4() == to.is_ipv4()
}

/// Starts staggered connection attempts and returns the first that succeeds, or the last error. A name can have addresses of
/// both families while its node listens on one, and a QUIC handshake with the other only times out.
pub(crate) async fn connect_any<T, F>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> Result<T, String>
where
    T: Send + 'static,
    F: Future<Output = Result<T, String>> + Send + 'static,
{
    let (mut attempts, mut delay) = (JoinSet::new(), Duration::ZERO);
    for address in addresses {
        let attempt = connect(address);
        attempts.spawn(async move {
            tokio::time::sleep(delay).await;
            attempt.await
        });
        delay += ATTEMPT_DELAY;
    }
    let mut last = Err("the host has no IP address that this node's socket can reach".to_owned());
    while last.is_err()
        && let Some(result) = attempts.join_next().await
    {
        last = result.unwrap_or_else(|error| Err(error.to_string()));
    }
    last
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(address: &str) -> SocketAddr {
        address.parse().unwrap()
    }

    #[test]
    fn only_the_ipv6_wildcard_reaches_both_families() {
        for (from, ipv4, ipv6) in [
            ("[::]:1", true, true),
            ("[::1]:1", false, true),
            ("0.0.0.0:1", true, false),
        ] {
            assert_eq!(is_reachable(parse(from), parse("127.0.0.1:2")), ipv4, "{from}");
            assert_eq!(is_reachable(parse(from), parse("[::1]:2")), ipv6, "{from}");
        }
    }

    #[tokio::test]
    async fn an_unresponsive_family_does_not_block_the_other() {
        let addresses = vec![parse("[::1]:1"), parse("127.0.0.1:1")];
        let connected = connect_any(addresses, |to| async move {
            if to.is_ipv6() {
                std::future::pending().await
            } else {
                Ok(to)
            }
        });
        assert_eq!(connected.await, Ok(parse("127.0.0.1:1")));
    }
}
