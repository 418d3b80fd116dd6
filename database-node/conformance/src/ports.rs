//! Ports for servers that a test stops and starts again.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Below the ephemeral ports of Linux (from 32768) and of other systems (from 49152).
const PORTS: Range<u16> = 10_000..30_000;

/// An address on loopback that is free for TCP and UDP, another each time. It stays free while its server is stopped,
/// whereas one that was drawn by port 0 may be given to any client or server of another test.
#[must_use]
pub fn lasting_address() -> SocketAddr {
    static TAKEN: AtomicUsize = AtomicUsize::new(0);
    // Processes that run side by side begin far from each other.
    let first = std::process::id() as usize % PORTS.len() * 7_919;
    let next = |_| {
        PORTS
            .clone()
            .nth((first + TAKEN.fetch_add(1, Ordering::Relaxed)) % PORTS.len())
    };
    PORTS
        .filter_map(next)
        .map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
        .find(|address| TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok())
        .unwrap_or_else(|| panic!("no port of {PORTS:?} is free"))
}
