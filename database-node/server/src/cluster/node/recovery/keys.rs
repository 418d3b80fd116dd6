//! Finds the backup key.
//!
//! Nodes may have different master keys, at least during a rotation, and some may have none. A node that cannot unwrap a backup
//! key gets it from a peer, which would also send it the data. No node stores it, so a rotation ends its use.

use pliantdb_cluster::Meta;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::admin::ENCRYPTED;
use pliantdb_core::{Error, shorten};
use pliantdb_storage::internal::recovery::protocol::WrappedKey;
use pliantdb_storage::internal::recovery::sealing::BackupKey;

use super::description::node_name;
use super::{ClusterNode, NodeCall};
use crate::cluster::router::rpc;

impl ClusterNode {
    /// Keeps the previous key if a reachable node can unwrap it, and otherwise generates one. `None` if no node is encrypted.
    pub(super) async fn choose_key(
        &self,
        meta: &Meta,
        previous: Option<WrappedKey>,
    ) -> Result<Option<(BackupKey, WrappedKey)>, Failure> {
        if let Some(previous) = previous
            && let Some(key) = self.unwrap_key(&previous).await
        {
            return Ok(Some((key, previous)));
        }
        let mut nodes = vec![self.router.node];
        for (node, record) in meta.nodes() {
            nodes.extend(record.attributes.contains_key(ENCRYPTED).then_some(*node));
        }
        let mut result = Ok(None);
        for node in nodes {
            match self.call_node(node, rpc::GenerateBackupKey {}).await {
                Ok(Some(wrapped)) => {
                    let key = self.open_key(Some(&wrapped)).await?;
                    return Ok(key.zip(Some(wrapped)));
                }
                Ok(None) => {}
                Err(failure) => {
                    let node = node_name(meta, node);
                    result = Err(Failure::retryable(format!(
                        "node {node} cannot generate the backup key: {failure}"
                    )));
                }
            }
        }
        result
    }

    /// The key that seals a response. An encrypted node requires one.
    pub(super) async fn open_key(&self, wrapped: Option<&WrappedKey>) -> Result<Option<BackupKey>, Error> {
        match wrapped {
            Some(wrapped) => self.unwrap_key(wrapped).await.map(Some).ok_or_else(|| {
                Error::Unavailable(format!(
                    "no reachable node can unwrap the backup key with the master key {}; if that was rotated, start again",
                    shorten(&wrapped.master_key)
                ))
            }),
            None if self.cluster.vault.is_some() => {
                Err(Error::invalid("key is null, but the node is encrypted; pass the key from the cluster's description"))
            }
            None => Ok(None),
        }
    }

    async fn unwrap_key(&self, wrapped: &WrappedKey) -> Option<BackupKey> {
        if let Some(vault) = &self.cluster.vault
            && let Ok(key) = BackupKey::open(vault.as_ref(), wrapped)
        {
            return Some(key);
        }
        let request = rpc::UnwrapBackupKey { key: wrapped.clone() };
        let responses = self.router.peers.broadcast(&request).await;
        responses
            .into_iter()
            .find_map(|(_, secret)| BackupKey::from_unwrapped(&secret.ok()??))
    }
}

impl NodeCall for rpc::GenerateBackupKey {
    async fn serve(self, node: &ClusterNode) -> Result<Self::Response, Failure> {
        let Some(vault) = &node.cluster.vault else {
            return Ok(None);
        };
        let (_, wrapped) =
            BackupKey::generate(vault.as_ref()).map_err(|error| Error::Storage(error.to_string()))?;
        Ok(Some(wrapped))
    }
}

impl NodeCall for rpc::UnwrapBackupKey {
    async fn serve(self, node: &ClusterNode) -> Result<Self::Response, Failure> {
        let Some(vault) = &node.cluster.vault else {
            return Ok(None);
        };
        let secret = vault.unwrap(&self.key.wrapped).ok();
        // The master key also wraps the directory key, which must never leave the node.
        Ok(secret
            .filter(|secret| BackupKey::from_unwrapped(secret).is_some())
            .map(|secret| secret.to_vec()))
    }
}
