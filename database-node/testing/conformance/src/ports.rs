//! Ports for servers that a test stops and starts again.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

/// Below the ephemeral ports of Linux (from 32768) and of other systems (from 49152), so the kernel assigns none of them.
const PORTS: Range<u16> = 10_000..20_000;

/// A process owns port `p` while it holds the UDP port `p + LOCK_OFFSET`. The kernel releases it when the process exits.
const LOCK_OFFSET: u16 = 10_000;

/// A loopback address that is free for TCP and UDP and reserved until this process exits. No other test process gets it,
/// even while its server is stopped.
#[must_use]
pub fn reserved_address() -> SocketAddr {
    // Processes start at different ports, so a port is rarely reused while clients of an earlier test still call it.
    let first = std::process::id() as usize % PORTS.len() * 7_919 % PORTS.len();
    let mut candidates = PORTS.cycle().skip(first).take(PORTS.len());
    candidates
        .find_map(reserve)
        .unwrap_or_else(|| panic!("no port of {PORTS:?} is free"))
}

fn reserve(port: u16) -> Option<SocketAddr> {
    let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, port + LOCK_OFFSET)).ok()?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    // Programs other than tests do not take the lock.
    TcpListener::bind(address).ok()?;
    UdpSocket::bind(address).ok()?;
    std::mem::forget(lock);
    Some(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unbound_address_stays_reserved() {
        let address = reserved_address();
        assert_eq!(reserve(address.port()), None);
        TcpListener::bind(address).unwrap();
    }
}
