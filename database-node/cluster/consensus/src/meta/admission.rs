//! Keeps out a node that would protect the cluster's data less than the members do.
//!
//! The meta leader checks this before it proposes the node, so the rules can change without a new apply version.

use std::collections::BTreeMap;

use pliantdb_core::admin::ENCRYPTED;

use super::Meta;
use crate::ids::NodeId;

/// Node attribute: `true` with a token file or an identity provider, and otherwise `false`. A node that may run without
/// authentication omits it, as do earlier releases.
pub const AUTHENTICATES: &str = "pliantdb.dev/authenticates";
/// Node attribute: the node may join an encrypted cluster without a master key.
pub const ALLOWS_UNENCRYPTED: &str = "pliantdb.dev/allows-unencrypted";
/// Starts a response to a join request that no retry will change. Releases exchange it, so it must not change.
pub const JOIN_REFUSED: &str = "the cluster refuses this node";

impl Meta {
    /// Whether any node encrypts its data.
    #[must_use]
    pub fn has_encrypted_node(&self) -> bool {
        self.nodes
            .values()
            .any(|node| node.attributes.contains_key(ENCRYPTED))
    }

    /// Whether a node without a token file or an identity provider would bypass the authentication of the nodes other than
    /// `except`. Users turn authentication on for every node.
    #[must_use]
    pub fn needs_node_credentials(&self, except: Option<NodeId>) -> bool {
        let mut others = self.nodes.iter().filter(|(id, _)| Some(**id) != except);
        self.accounts.has_no_users()
            && others.any(|(_, node)| {
                node.attributes
                    .get(AUTHENTICATES)
                    .is_some_and(|value| value == "true")
            })
    }

    /// Why a node with these attributes must not join, if it must not.
    pub(crate) fn join_refusal(&self, attributes: &BTreeMap<String, String>) -> Option<String> {
        let may_store = attributes.contains_key(ENCRYPTED) || attributes.contains_key(ALLOWS_UNENCRYPTED);
        let is_open = attributes
            .get(AUTHENTICATES)
            .is_some_and(|value| value == "false");
        let reason = if !may_store && self.has_encrypted_node() {
            "its members encrypt their data, but this node has no master key; empty its data directory, and join again \
             with --master-key-file and a new join token. To store the data in plain text, pass --allow-unencrypted"
        } else if is_open && self.needs_node_credentials(None) {
            "its members require authentication, but this node has none; start it with their --token-file or JWT \
             settings. To give every local caller full access, pass --allow-unauthenticated"
        } else {
            return None;
        };
        Some(format!("{JOIN_REFUSED}: {reason}"))
    }
}
