//! The schema route of the admin API.

use std::time::Duration;

use hyper::Method;
use pliantdb_core::DatabaseName;
use pliantdb_query::admin::{Command, Status};
use pliantdb_query::{SchemaError, SchemaErrors};
use serde_json::Value;

use super::client::{CHANGE_TIMEOUT, NodeClient, READ_TIMEOUT, check_status, read};
use super::error::{NodeError, Problem, single_line};
use super::exchange::{Address, Response};

impl NodeClient {
    /// The state of a database's declared schema.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn schema_status(&self, node: &Address, database: &DatabaseName) -> Result<Status, NodeError> {
        let response = self.schema_command(node, database, &Command::Status, READ_TIMEOUT);
        read(&check_status(response.await?)?)
    }

    /// The stored schema, or null. It stays untyped, because newer nodes may know more keys.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn stored_schema(&self, node: &Address, database: &DatabaseName) -> Result<Value, NodeError> {
        let response = self.schema_command(node, database, &Command::Get, READ_TIMEOUT);
        read(&check_status(response.await?)?)
    }

    /// Changes a database's schema. Returns the validation errors, which are empty if the node accepted the command.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn change_schema(
        &self,
        node: &Address,
        database: &DatabaseName,
        command: &Command,
    ) -> Result<Vec<SchemaError>, NodeError> {
        let response = self
            .schema_command(node, database, command, CHANGE_TIMEOUT)
            .await?;
        if !Problem::of(&response).is("invalid-schema") {
            return check_status(response).map(|_| Vec::new());
        }
        let SchemaErrors { errors } = read(&response)?;
        if errors.is_empty() {
            return Err(NodeError::from(&response));
        }
        let bounded = errors.iter().map(|error| SchemaError {
            field: single_line(&error.field),
            message: single_line(&error.message),
        });
        Ok(bounded.collect())
    }

    async fn schema_command(
        &self,
        node: &Address,
        database: &DatabaseName,
        command: &Command,
        timeout: Duration,
    ) -> Result<Response, NodeError> {
        let path = format!("/admin/v1/databases/{database}/schema");
        Ok(self
            .send(node, Method::POST, &path, Some(command), timeout)
            .await?)
    }
}
