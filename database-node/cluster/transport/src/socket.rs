//! Dual-stack sockets. Every listener of a node binds through this module.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};

use socket2::{Domain, Socket, Type};

/// Connections that the kernel queues until they are accepted.
const BACKLOG: i32 = 1024;
/// With the default size, a burst of bulk data makes the kernel drop the packets of all connections.
const UDP_BUFFER: usize = 4 << 20;

/// Binds a UDP socket. `[::]` also serves IPv4, whatever the host's `net.ipv6.bindv6only` says.
///
/// # Errors
/// The operating system's error.
pub fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = open(address, Type::DGRAM)?;
    // The kernel may grant less.
    let _ = socket.set_recv_buffer_size(UDP_BUFFER);
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Binds a non-blocking TCP listener. `[::]` also serves IPv4, as in [`bind_udp`].
///
/// # Errors
/// The operating system's error.
pub fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = open(address, Type::STREAM)?;
    // A restarted node must not wait for its old connections to leave TIME_WAIT.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

fn open(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    Ok(socket)
}

/// Replaces `0.0.0.0` with `[::]` if the host supports IPv6 sockets. Other addresses are returned unchanged.
#[must_use]
pub fn dual_stack(address: SocketAddr) -> SocketAddr {
    widen(address, || bind_udp((Ipv6Addr::UNSPECIFIED, 0).into()).is_ok())
}

fn widen(address: SocketAddr, has_ipv6: impl FnOnce() -> bool) -> SocketAddr {
    if address.is_ipv4() && address.ip().is_unspecified() && has_ipv6() {
        (Ipv6Addr::UNSPECIFIED, address.port()).into()
    } else {
        address
    }
}

/// Converts an IPv4-mapped address, which is how a dual-stack socket reports IPv4 peers, to plain IPv4.
#[must_use]
pub fn canonical(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        IpAddr::V4(ip) => (ip, address.port()).into(),
        // Keeps the scope of a link-local address.
        IpAddr::V6(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(address: &str) -> SocketAddr {
        address.parse().unwrap()
    }

    #[test]
    fn widens_only_the_ipv4_wildcard_and_only_with_ipv6() {
        assert_eq!(widen(parse("0.0.0.0:7"), || true), parse("[::]:7"));
        assert_eq!(widen(parse("0.0.0.0:7"), || false), parse("0.0.0.0:7"));
        for address in ["127.0.0.1:7", "10.0.0.1:7", "[::1]:7", "[::]:7"].map(parse) {
            assert_eq!(widen(address, || true), address);
        }
    }

    #[test]
    fn canonicalizes_only_mapped_addresses() {
        assert_eq!(canonical(parse("[::ffff:127.0.0.1]:7")), parse("127.0.0.1:7"));
        for address in ["127.0.0.1:7", "[::1]:7", "[fe80::1%2]:7"].map(parse) {
            assert_eq!(canonical(address), address);
        }
    }
}
