//! The handshake in which two nodes exchange identities.

use pliantdb_cluster::NodeId;
use pliantdb_cluster::wire::Peer;
use serde::{Deserialize, Deserializer, Serialize};

use crate::connection::address::MAX_LENGTH;

/// The maximum encoded size of a [`Hello`].
pub(crate) const MAX_HELLO: usize = 256;
/// The maximum encoded size of a [`Welcome`].
pub(crate) const MAX_WELCOME: usize = 1 << 20;
/// The maximum number of addresses in a [`Welcome`].
pub(crate) const MAX_ADDRESSES: usize = 2048;

/// The identity that a node declares. Its envelopes must match it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// The cluster ID; 0 before joining.
    pub(crate) cluster: u128,
    pub(crate) peer: Peer,
}

impl Identity {
    pub(crate) fn node(&self) -> Option<NodeId> {
        match self.peer {
            Peer::Node(node) => Some(node),
            Peer::Joiner(_) => None,
        }
    }
}

/// The dialer's first message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) from: Identity,
    /// A random ID generated at process start.
    pub(crate) process: u64,
}

/// The response to a [`Hello`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Welcome {
    /// The responder's identity, if it has joined a cluster.
    pub(crate) identity: Option<Identity>,
    /// A random ID generated at process start.
    pub(crate) process: u64,
    /// For a joining node: the addresses of the other nodes, since any of them may be the meta leader. A node can appear
    /// twice: first with its recorded address, and then with the one that its connection uses.
    pub(crate) nodes: Vec<(NodeId, String)>,
    /// Always false, so that a node of release 0.1.2 opens a stream for each request.
    #[serde(deserialize_with = "false_if_absent")]
    pub(crate) reuses_streams: bool,
    /// Whether the responder serves channels. Release 0.1.2 neither sends nor reads this field.
    #[serde(deserialize_with = "false_if_absent")]
    pub(crate) has_channels: bool,
}

fn false_if_absent<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    bool::deserialize(deserializer).or(Ok(false))
}

impl Welcome {
    /// The addresses, within the count and length limits.
    pub(crate) fn addresses(self) -> impl Iterator<Item = (NodeId, String)> {
        let nodes = self.nodes.into_iter().take(MAX_ADDRESSES);
        nodes.filter(|(_, address)| address.len() <= MAX_LENGTH)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::streams::framing::{decode, encode};

    #[test]
    fn welcome_is_compatible_with_the_release_without_channels() {
        let released = (None::<Identity>, 7_u64, Vec::<(NodeId, String)>::new(), true);
        let mut welcome: Welcome = decode(&encode(&released).unwrap()).unwrap();
        assert!(!welcome.has_channels);
        welcome.has_channels = true;
        let bytes = encode(&welcome).unwrap();
        assert_eq!(decode(&bytes), Ok(released));
        assert_eq!(decode(&bytes), Ok(welcome));
    }
}
