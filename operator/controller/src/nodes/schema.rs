//! The schema route of the admin API.

use std::time::Duration;

use hyper::Method;
use pliantdb_core::DatabaseName;
use pliantdb_query::admin::{Command, Status};
use pliantdb_query::{SchemaError, SchemaErrors};
use serde::Deserialize;
use serde_json::Value;

use super::client::{CHANGE_TIMEOUT, NodeClient, READ_TIMEOUT, check_status, read};
use super::error::{NodeError, Problem, single_line};
use super::exchange::{Address, Response};

/// A node's response to a schema change.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct SchemaDiagnostics {
    /// Empty if the node accepted the change.
    pub errors: Vec<SchemaError>,
    pub warnings: Vec<String>,
}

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

    /// Changes a database's schema.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn change_schema(
        &self,
        node: &Address,
        database: &DatabaseName,
        command: &Command,
    ) -> Result<SchemaDiagnostics, NodeError> {
        let response = self
            .schema_command(node, database, command, CHANGE_TIMEOUT)
            .await?;
        if !Problem::of(&response).is("invalid-schema") {
            return read(&check_status(response)?);
        }
        let SchemaErrors { errors } = read(&response)?;
        if errors.is_empty() {
            return Err(NodeError::from(&response));
        }
        let bounded = errors.iter().map(|error| SchemaError {
            field: single_line(&error.field),
            message: single_line(&error.message),
        });
        Ok(SchemaDiagnostics {
            errors: bounded.collect(),
            warnings: Vec::new(),
        })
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
