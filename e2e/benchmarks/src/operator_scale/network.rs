//! Local addresses that stand in for pod IPs.
//!
//! They cannot be in 127.0.0.0/8: Kubernetes rejects those in an EndpointSlice and would retry forever.

use std::net::Ipv4Addr;

/// A /24 network.
#[derive(Debug, Clone, Copy)]
pub struct Network(Ipv4Addr);

impl Network {
    /// The network that contains `first`.
    pub fn new(first: Ipv4Addr) -> Self {
        Self(first)
    }

    pub fn operator(self) -> Ipv4Addr {
        self.address(0)
    }

    /// The address of the database node with this zero-based number, or `None` if the network is full.
    pub fn node(self, number: usize) -> Option<Ipv4Addr> {
        Some(self.address(u8::try_from(number + 1).ok()?))
    }

    fn address(self, last: u8) -> Ipv4Addr {
        let [a, b, c, _] = self.0.octets();
        Ipv4Addr::new(a, b, c, last)
    }
}
