//! Where a request comes from.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// The client's address, attached to each request as an extension.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Peer(pub(crate) SocketAddr);

impl Peer {
    /// For requests that arrive through an embedding program's listener.
    pub(crate) const UNKNOWN: Self = Self(SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), 0));
}
