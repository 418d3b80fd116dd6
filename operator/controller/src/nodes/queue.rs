//! The task queue's routes of the admin API.

use hyper::Method;
use pliantdb_core::DatabaseName;
use pliantdb_queue::{Command, Load};
use serde::de::DeserializeOwned;

use super::client::{CHANGE_TIMEOUT, NO_BODY, NodeClient, READ_TIMEOUT, check_status, read};
use super::error::NodeError;
use super::exchange::Address;

impl NodeClient {
    /// The load of all databases, with its peak in the last `seconds`.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn queue_load(&self, node: &Address, seconds: u64) -> Result<Load, NodeError> {
        let path = format!("/admin/v1/queue?period={seconds}s");
        read(&check_status(
            self.send(node, Method::GET, &path, NO_BODY, READ_TIMEOUT).await?,
        )?)
    }

    /// Runs a command. `T` is the response type that it documents.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn queue_command<T: DeserializeOwned>(
        &self,
        node: &Address,
        database: &DatabaseName,
        command: &Command,
    ) -> Result<T, NodeError> {
        let path = format!("/admin/v1/databases/{database}/queue");
        read(&check_status(
            self.send(node, Method::POST, &path, Some(command), CHANGE_TIMEOUT)
                .await?,
        )?)
    }
}
