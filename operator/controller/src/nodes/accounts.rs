//! The routes for users, roles and API keys. The callers pass only valid names, which need no escaping.

use std::collections::BTreeSet;

use hyper::{Method, StatusCode};
use pliantdb_core::access::Permission;
use pliantdb_core::protocol::{RoleInfo, Secret};
use pliantdb_core::{ApiKeyName, RoleName, UserName};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::client::{CHANGE_TIMEOUT, NO_BODY, NodeClient, READ_TIMEOUT, check_status, read};
use super::error::NodeError;
use super::exchange::{Address, Response};

/// A user in a listing.
#[derive(Debug, Deserialize)]
pub struct ListedUser {
    /// Its name.
    pub name: UserName,
    /// Its roles.
    pub roles: BTreeSet<RoleName>,
}

/// An API key in a listing.
#[derive(Debug, Deserialize)]
pub struct ListedKey {
    /// Its name.
    pub name: ApiKeyName,
    /// The user that it belongs to, if any.
    pub user: Option<UserName>,
}

/// Each method fails with a [`NodeError`].
impl NodeClient {
    /// Lists the users.
    pub async fn users(&self, node: &Address) -> Result<Vec<ListedUser>, NodeError> {
        self.list_accounts(node, "users").await
    }

    /// Lists the roles.
    pub async fn roles(&self, node: &Address) -> Result<Vec<RoleInfo>, NodeError> {
        self.list_accounts(node, "roles").await
    }

    /// Lists the API keys.
    pub async fn api_keys(&self, node: &Address) -> Result<Vec<ListedKey>, NodeError> {
        self.list_accounts(node, "keys").await
    }

    /// Creates a user, or replaces its roles.
    pub async fn set_user(
        &self,
        node: &Address,
        name: &UserName,
        roles: &BTreeSet<RoleName>,
    ) -> Result<(), NodeError> {
        self.change_accounts(
            node,
            Method::PUT,
            &format!("users/{name}"),
            json!({"roles": roles}),
        )
        .await
        .map(drop)
    }

    /// Creates or replaces a role.
    pub async fn set_role(
        &self,
        node: &Address,
        name: &RoleName,
        permissions: &[Permission],
    ) -> Result<(), NodeError> {
        self.change_accounts(
            node,
            Method::PUT,
            &format!("roles/{name}"),
            json!({"permissions": permissions}),
        )
        .await
        .map(drop)
    }

    /// Creates an API key for a user, and returns its secret.
    pub async fn create_api_key(
        &self,
        node: &Address,
        name: &str,
        user: &UserName,
    ) -> Result<Secret, NodeError> {
        #[derive(Deserialize)]
        struct Created {
            key: Secret,
        }
        let created = self
            .change_accounts(node, Method::POST, "keys", json!({"name": name, "user": user}))
            .await?;
        Ok(read::<Created>(&created)?.key)
    }

    /// Deletes one of the `"users"`, `"roles"` or `"keys"`, if it exists.
    pub async fn delete_account(
        &self,
        node: &Address,
        collection: &str,
        name: &str,
    ) -> Result<(), NodeError> {
        // A node without these routes also responds with 404, which must not pass for a deletion.
        self.list_accounts::<Value>(node, collection).await?;
        let path = format!("/v1/_{collection}/{name}");
        let response = self
            .send(node, Method::DELETE, &path, NO_BODY, CHANGE_TIMEOUT)
            .await?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(());
        }
        check_status(response).map(drop)
    }

    async fn list_accounts<T: DeserializeOwned>(
        &self,
        node: &Address,
        collection: &str,
    ) -> Result<Vec<T>, NodeError> {
        let path = format!("/v1/_{collection}");
        let response = self.send(node, Method::GET, &path, NO_BODY, READ_TIMEOUT).await?;
        let mut listing: std::collections::BTreeMap<String, Vec<T>> = read(&check_status(response)?)?;
        Ok(listing.remove(collection).unwrap_or_default())
    }

    async fn change_accounts(
        &self,
        node: &Address,
        method: Method,
        path: &str,
        body: Value,
    ) -> Result<Response, NodeError> {
        check_status(
            self.send(node, method, &format!("/v1/_{path}"), Some(&body), CHANGE_TIMEOUT)
                .await?,
        )
    }
}
