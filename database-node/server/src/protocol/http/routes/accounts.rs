//! Logging in and out, users, roles and API keys.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use pliantdb_core::access::{KeyOwner, Permission};
use pliantdb_core::protocol::{
    AccountsReply, AccountsRequest, ApiKeyInfo, Credentials, Reply, Secret, ServerRequest,
};
use pliantdb_core::units::parse_positive_duration;
use pliantdb_core::{ApiKeyName, Body, Error, RoleName, UserName};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::access::Caller;
use crate::access::Peer;
use crate::execution::work::RequestOptions;
use crate::protocol::app::App;
use crate::protocol::http::Problem;
use crate::protocol::http::middleware::auth;
use crate::protocol::http::openapi::schema::{self, Name};
use crate::protocol::http::openapi::{OpenApiRouter, bodies};
use crate::protocol::http::request::body;
use crate::protocol::http::request::parameters::parse;
use crate::telemetry::metrics::{self, Protocol};

/// The only route here that needs no credentials.
pub(crate) fn login_route() -> OpenApiRouter {
    let mut api = OpenApiRouter::new("accounts");
    api.post("/v1/_login", log_in, "logIn")
        .summary("Exchanges a user name and password for a session token.")
        .anonymous()
        .body::<Login>()
        .ok::<bodies::Session>()
        .errors(&[429]);
    api
}

pub(crate) fn routes() -> OpenApiRouter {
    let mut api = OpenApiRouter::new("accounts");
    api.post("/v1/_logout", log_out, "logOut")
        .summary("Ends the caller's session.")
        .status(204, "Deleted.")
        .errors(&[422]);
    api.get("/v1/_whoami", who_am_i, "whoAmI")
        .summary("Returns the caller's identity and permissions.")
        .ok::<bodies::WhoAmI>();
    api.put("/v1/_password", change_password, "changePassword")
        .summary("Changes the caller's password and ends all their sessions.")
        .body::<ChangePassword>()
        .status(204, "Success.")
        .errors(&[409, 422, 429, 507]);
    api.get("/v1/_users", users, "listUsers")
        .summary("Lists all users.")
        .ok::<bodies::Users>();
    api.put("/v1/_users/{name}", set_user, "setUser")
        .summary("Creates or updates a user. Omitted fields are unchanged.")
        .body::<SetUser>()
        .status(204, "Success.")
        .errors(&[404, 409, 422, 507]);
    api.delete("/v1/_users/{name}", delete_user, "deleteUser")
        .summary("Deletes a user and their API keys.")
        .status(204, "Deleted.")
        .errors(&[404, 409, 422, 507]);
    api.get("/v1/_roles", roles, "listRoles")
        .summary("Lists all roles and their permissions.")
        .ok::<bodies::Roles>();
    api.put("/v1/_roles/{name}", set_role, "setRole")
        .summary("Creates or replaces a role.")
        .body::<SetRole>()
        .status(204, "Success.")
        .errors(&[404, 409, 422, 507]);
    api.delete("/v1/_roles/{name}", delete_role, "deleteRole")
        .summary("Deletes a role that is not in use.")
        .status(204, "Deleted.")
        .errors(&[404, 409, 422, 507]);
    api.get("/v1/_keys", keys, "listApiKeys")
        .summary("Lists all API keys, without their secrets.")
        .ok::<bodies::ApiKeys>();
    api.post("/v1/_keys", create_key, "createApiKey")
        .summary("Creates an API key. Its secret is returned only in this response.")
        .body::<CreateKey>()
        .created::<bodies::ApiKeyCreated>()
        .errors(&[404, 409, 422, 507]);
    api.delete("/v1/_keys/{name}", delete_key, "deleteApiKey")
        .summary("Deletes an API key.")
        .status(204, "Deleted.")
        .errors(&[404, 409, 422, 507]);
    api
}

/// The body of `POST /v1/_login`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Login {
    user: String,
    #[schemars(with = "String")]
    password: Secret,
}

/// `POST /v1/_login`
async fn log_in(
    State(app): State<Arc<App>>,
    peer: Option<Extension<Peer>>,
    request: Request,
) -> Result<Response, Problem> {
    let peer = peer.map_or(Peer::UNKNOWN, |Extension(peer)| peer);
    let client = auth::client_address(app.access(), peer, request.headers())?;
    let Login { user, password } = read_body(&body::small_document(request, app.request_timeout).await?)?;
    let credentials = Credentials::Password { user, password };
    let (caller, session) = app.access().log_in(Some(&credentials), client).await?;
    let token = session.as_ref().map(Secret::expose);
    Ok(Json(json!({ "user": caller.name(), "token": token })).into_response())
}

/// `POST /v1/_logout`
async fn log_out(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
) -> Result<Response, Problem> {
    execute_no_content(&app, &caller, AccountsRequest::LogOut).await
}

/// `GET /v1/_whoami`
async fn who_am_i(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
) -> Result<Response, Problem> {
    match execute(&app, &caller, AccountsRequest::WhoAmI).await? {
        Reply::Accounts(AccountsReply::WhoAmI(me)) => Ok(Json(me).into_response()),
        _ => Err(Error::unexpected_response().into()),
    }
}

/// The body of `PUT /v1/_password`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "PasswordChange")]
struct ChangePassword {
    #[schemars(with = "String")]
    old: Secret,
    #[schemars(with = "String", length(min = 8))]
    new: Secret,
}

/// `PUT /v1/_password`
async fn change_password(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Problem> {
    let ChangePassword { old, new } = read(&app, request).await?;
    execute_no_content(&app, &caller, AccountsRequest::ChangePassword { old, new }).await
}

/// `GET /v1/_users`
async fn users(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
) -> Result<Response, Problem> {
    let Reply::Accounts(AccountsReply::Users(users)) = execute(&app, &caller, AccountsRequest::Users).await?
    else {
        return Err(Error::unexpected_response().into());
    };
    let users: Vec<_> = users
        .into_iter()
        .map(|user| {
            json!({
                "name": user.name,
                "roles": user.roles,
                "disabled": user.is_disabled,
                "hasPassword": user.has_password,
            })
        })
        .collect();
    Ok(Json(json!({ "users": users })).into_response())
}

/// The body of `PUT /v1/_users/{name}`. Omitted fields are unchanged.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "UserChange")]
struct SetUser {
    #[schemars(with = "Option<String>", length(min = 8))]
    password: Option<Secret>,
    #[schemars(with = "Option<BTreeSet<Name>>")]
    roles: Option<BTreeSet<RoleName>>,
    disabled: Option<bool>,
}

/// `PUT /v1/_users/{name}`
async fn set_user(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let name = parse::<UserName>("user", name)?;
    let SetUser {
        password,
        roles,
        disabled,
    } = read(&app, request).await?;
    let command = AccountsRequest::SetUser {
        name,
        password,
        roles,
        is_disabled: disabled,
    };
    execute_no_content(&app, &caller, command).await
}

/// `DELETE /v1/_users/{name}`
async fn delete_user(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<Response, Problem> {
    let name = parse("user", name)?;
    execute_no_content(&app, &caller, AccountsRequest::DeleteUser { name }).await
}

/// `GET /v1/_roles`
async fn roles(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
) -> Result<Response, Problem> {
    match execute(&app, &caller, AccountsRequest::Roles).await? {
        Reply::Accounts(AccountsReply::Roles(roles)) => Ok(Json(json!({ "roles": roles })).into_response()),
        _ => Err(Error::unexpected_response().into()),
    }
}

/// The body of `PUT /v1/_roles/{name}`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RoleChange")]
struct SetRole {
    #[schemars(with = "Vec<schema::Permission>")]
    permissions: Vec<Permission>,
}

/// `PUT /v1/_roles/{name}`
async fn set_role(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let name = parse("role", name)?;
    let SetRole { permissions } = read(&app, request).await?;
    execute_no_content(&app, &caller, AccountsRequest::SetRole { name, permissions }).await
}

/// `DELETE /v1/_roles/{name}`
async fn delete_role(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<Response, Problem> {
    let name = parse("role", name)?;
    execute_no_content(&app, &caller, AccountsRequest::DeleteRole { name }).await
}

/// An API key in a listing.
#[derive(Serialize, JsonSchema)]
#[schemars(inline, deny_unknown_fields, transform = schema::normalize)]
pub(crate) struct ListedKey {
    #[schemars(with = "Name")]
    name: ApiKeyName,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Name>")]
    user: Option<UserName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<BTreeSet<Name>>")]
    roles: Option<BTreeSet<RoleName>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>", extend("format" = "date-time"))]
    expires: Option<jiff::Timestamp>,
}

impl From<ApiKeyInfo> for ListedKey {
    fn from(key: ApiKeyInfo) -> Self {
        let (user, roles) = match key.owner {
            KeyOwner::User(user) => (Some(user), None),
            KeyOwner::Roles(roles) => (None, Some(roles)),
        };
        let expires = key.expires_ms.map(|expires| {
            let millis = i64::try_from(expires).unwrap_or(i64::MAX);
            jiff::Timestamp::from_millisecond(millis).unwrap_or(jiff::Timestamp::MAX)
        });
        Self {
            name: key.name,
            user,
            roles,
            expires,
        }
    }
}

/// `GET /v1/_keys`
async fn keys(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
) -> Result<Response, Problem> {
    match execute(&app, &caller, AccountsRequest::ApiKeys).await? {
        Reply::Accounts(AccountsReply::ApiKeys(keys)) => {
            let keys: Vec<_> = keys.into_iter().map(ListedKey::from).collect();
            Ok(Json(json!({ "keys": keys })).into_response())
        }
        _ => Err(Error::unexpected_response().into()),
    }
}

/// The body of `POST /v1/_keys`.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "ApiKeyCreation")]
struct CreateKey {
    #[schemars(with = "Name")]
    name: ApiKeyName,
    #[schemars(with = "Option<Name>")]
    user: Option<UserName>,
    #[schemars(with = "Option<BTreeSet<Name>>")]
    roles: Option<BTreeSet<RoleName>>,
    #[schemars(pattern("^[1-9][0-9]{0,5}(s|m|h)$"))]
    expires_in: Option<String>,
}

/// `POST /v1/_keys`
async fn create_key(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Problem> {
    let CreateKey {
        name,
        user,
        roles,
        expires_in,
    } = read(&app, request).await?;
    let owner = match (user, roles) {
        (Some(user), None) => KeyOwner::User(user),
        (None, Some(roles)) => KeyOwner::Roles(roles),
        _ => {
            let detail =
                "an API key either belongs to a user or has its own roles: give either \"user\" or \"roles\"";
            return Err(Problem::invalid("user", "", detail));
        }
    };
    let lifetime = expires_in.map(lifetime).transpose()?;
    let create = AccountsRequest::CreateApiKey {
        name: name.clone(),
        owner,
        lifetime,
    };
    match execute(&app, &caller, create).await? {
        Reply::Accounts(AccountsReply::ApiKey(key)) => {
            let created = json!({ "name": name, "key": key.expose() });
            Ok((StatusCode::CREATED, Json(created)).into_response())
        }
        _ => Err(Error::unexpected_response().into()),
    }
}

fn lifetime(text: String) -> Result<Duration, Problem> {
    parse_positive_duration(&text).map_err(|_| {
        let detail = "use a duration such as 30m, 12h or 720h, or omit it for a key that does not expire";
        Problem::invalid("expiresIn", &text, detail)
    })
}

/// `DELETE /v1/_keys/{name}`
async fn delete_key(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<Response, Problem> {
    let name = parse("key", name)?;
    execute_no_content(&app, &caller, AccountsRequest::DeleteApiKey { name }).await
}

async fn execute(app: &App, caller: &Caller, command: AccountsRequest) -> Result<Reply, Problem> {
    let command = ServerRequest::Accounts(command);
    let tracker = app
        .metrics
        .track_operation(Protocol::Http, metrics::operation(&command));
    let response = app
        .dispatcher()
        .dispatch(caller, command, RequestOptions::default());
    Ok(tracker.observe(response).await?.reply)
}

async fn execute_no_content(
    app: &App,
    caller: &Caller,
    command: AccountsRequest,
) -> Result<Response, Problem> {
    execute(app, caller, command).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// The maximum length of a parse error in a response, in characters.
const MAX_REASON: usize = 1000;

pub(crate) async fn read<T: DeserializeOwned>(app: &App, request: Request) -> Result<T, Problem> {
    let uploader = body::Uploader::new(app, request.extensions().get(), None);
    let (body, _memory) = body::document(uploader, request).await?;
    read_body(&body)
}

pub(crate) fn read_body<T: DeserializeOwned>(body: &Body) -> Result<T, Problem> {
    let invalid = |reason: &str| {
        let detail = format!("the body does not have the expected structure: {reason}");
        Problem::new(
            StatusCode::BAD_REQUEST,
            "invalid-value",
            "The request has an invalid value",
            detail,
        )
        .with("field", "body")
    };
    // Serde would accept an array as a struct's fields in order.
    if body.as_str().trim_start().starts_with('[') {
        return Err(invalid("it is an array"));
    }
    body.read().map_err(|error: serde_json::Error| {
        let reason: String = error.to_string().chars().take(MAX_REASON).collect();
        invalid(&reason)
    })
}
