//! Translates protocol requests to HTTP, including those for databases and accounts.

use pliantdb_core::access::KeyOwner;
use pliantdb_core::protocol::{AccountsRequest, ServerRequest};
use pliantdb_core::{Error, Request};
use serde_json::{Value, json};

use super::{Client, Database, Subscription, describe};

impl Client {
    /// Sends a request and discards the response. Returns `None` if HTTP has no route for it, as for snapshots.
    #[must_use]
    pub fn request(&self, operation: &ServerRequest) -> Option<Result<(), Error>> {
        let schema = |schema: &Option<_>| schema.as_ref().map_or_else(|| json!({}), describe);
        Some(match operation {
            ServerRequest::Databases => self.call("GET", "/v1", None),
            ServerRequest::CreateDatabase { name, schema: offer } => {
                self.call("PUT", &format!("/v1/{name}"), Some(schema(offer)))
            }
            ServerRequest::OpenDatabase { name, schema: None } => {
                self.call("GET", &format!("/v1/{name}"), None)
            }
            ServerRequest::OpenDatabase { name, schema: offer } => {
                self.call("PUT", &format!("/v1/{name}/_schema"), Some(schema(offer)))
            }
            ServerRequest::DeleteDatabase { name } => self.call("DELETE", &format!("/v1/{name}"), None),
            ServerRequest::Request { database, request } => {
                let database = Database {
                    client: self.clone(),
                    name: database.name.clone(),
                    number: database.number.map(u64::from),
                };
                database.execute(Request::clone(request)).map(drop)
            }
            ServerRequest::Subscribe { database, patterns } => {
                Subscription::start(self, &database.name, patterns).map(drop)
            }
            ServerRequest::Accounts(accounts_request) => self.request_accounts(accounts_request),
            ServerRequest::Snapshot { .. }
            | ServerRequest::RequestAt { .. }
            | ServerRequest::Backup { .. }
            | ServerRequest::Nodes { .. } => {
                return None;
            }
        })
    }

    fn request_accounts(&self, request: &AccountsRequest) -> Result<(), Error> {
        match request {
            AccountsRequest::WhoAmI => self.call("GET", "/v1/_whoami", None),
            AccountsRequest::LogOut => self.call("POST", "/v1/_logout", None),
            AccountsRequest::ChangePassword { old, new } => {
                let body = json!({ "old": old.expose(), "new": new.expose() });
                self.call("PUT", "/v1/_password", Some(body))
            }
            AccountsRequest::Users => self.call("GET", "/v1/_users", None),
            AccountsRequest::SetUser {
                name,
                password,
                roles,
                is_disabled,
            } => {
                let password = password.as_ref().map(|password| password.expose());
                let body = json!({ "password": password, "roles": roles, "disabled": is_disabled });
                self.call("PUT", &format!("/v1/_users/{name}"), Some(body))
            }
            AccountsRequest::DeleteUser { name } => self.call("DELETE", &format!("/v1/_users/{name}"), None),
            AccountsRequest::Roles => self.call("GET", "/v1/_roles", None),
            AccountsRequest::SetRole { name, permissions } => {
                let body = json!({ "permissions": permissions });
                self.call("PUT", &format!("/v1/_roles/{name}"), Some(body))
            }
            AccountsRequest::DeleteRole { name } => self.call("DELETE", &format!("/v1/_roles/{name}"), None),
            AccountsRequest::ApiKeys => self.call("GET", "/v1/_keys", None),
            AccountsRequest::CreateApiKey {
                name,
                owner,
                lifetime,
            } => {
                let (user, roles) = match owner {
                    KeyOwner::User(user) => (Some(user), None),
                    KeyOwner::Roles(roles) => (None, Some(roles)),
                };
                let lifetime = lifetime.map(|lifetime| format!("{}s", lifetime.as_secs()));
                let body = json!({ "name": name, "user": user, "roles": roles, "expiresIn": lifetime });
                self.call("POST", "/v1/_keys", Some(body))
            }
            AccountsRequest::DeleteApiKey { name } => self.call("DELETE", &format!("/v1/_keys/{name}"), None),
        }
    }

    fn call(&self, method: &str, path: &str, body: Option<Value>) -> Result<(), Error> {
        let body = body.map(|body| body.to_string());
        self.send(method, path, &[], body.as_deref()).map(drop)
    }
}
