//! The `user`, `role` and `api-key` commands.

use std::collections::BTreeSet;
use std::env;
use std::io::{IsTerminal, stdin};
use std::time::Duration;

use clap::Subcommand;
use pliantdb_core::access::{KeyOwner, Permission};
use pliantdb_core::protocol::{AccountsReply, AccountsRequest, ApiKeyInfo, Reply, Secret, ServerRequest};
use pliantdb_core::units::parse_positive_duration;
use pliantdb_core::{ApiKeyName, Error, RoleName, UserName};
use serde_json::json;

use super::failure::Failure;
use super::output::{Output, Row};
use super::password;
use super::target::{Target, TargetArgs};

/// The environment variable that supplies a new password.
const NEW_PASSWORD: &str = "PLIANT_NEW_PASSWORD";

#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// List the users
    List {
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Create or update a user; omitted options keep their current values
    Set(SetUserArgs),
    /// Delete a user and revoke their sessions and API keys
    Delete {
        /// User name
        name: UserName,

        #[command(flatten)]
        target: TargetArgs,
    },
    /// Change your own password; prompts for the new one unless PLIANT_NEW_PASSWORD is set
    Password {
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Show the authenticated identity and its permissions
    Whoami {
        #[command(flatten)]
        target: TargetArgs,
    },
}

#[derive(Debug, clap::Args)]
pub struct SetUserArgs {
    /// User name
    name: UserName,

    /// Set the password; prompts for it unless PLIANT_NEW_PASSWORD is set
    #[arg(long)]
    password: bool,

    /// Replace the user's roles; an empty value removes all roles
    #[arg(long, value_name = "ROLE,…", value_delimiter = ',')]
    roles: Option<Vec<String>>,

    /// Disable the user, so that they cannot authenticate
    #[arg(long, conflicts_with = "enable")]
    disable: bool,

    /// Re-enable the user
    #[arg(long)]
    enable: bool,

    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Subcommand)]
pub enum RoleCommand {
    /// List the roles with their permissions
    List {
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Create a role or replace its permissions
    Set {
        /// Role name
        name: RoleName,

        /// Permission to grant, such as "read,write on collection shop/orders"; repeatable
        #[arg(long = "allow", value_name = "PERMISSION")]
        permissions: Vec<Permission>,

        #[command(flatten)]
        target: TargetArgs,
    },
    /// Delete a role
    Delete {
        /// Role name
        name: RoleName,

        #[command(flatten)]
        target: TargetArgs,
    },
}

#[derive(Debug, Subcommand)]
pub enum ApiKeyCommand {
    /// List the API keys, without their secrets
    List {
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Create an API key and print its secret once
    Create(CreateKeyArgs),
    /// Delete an API key
    Delete {
        /// Key name
        name: ApiKeyName,

        #[command(flatten)]
        target: TargetArgs,
    },
}

#[derive(Debug, clap::Args)]
pub struct CreateKeyArgs {
    /// Key name
    name: ApiKeyName,

    /// User that the key authenticates as
    #[arg(
        long,
        value_name = "USER",
        required_unless_present = "roles",
        conflicts_with = "roles"
    )]
    owner: Option<UserName>,

    /// Roles to grant the key directly, instead of an owner
    #[arg(long, value_name = "ROLE,…", value_delimiter = ',')]
    roles: Option<Vec<RoleName>>,

    /// Time until the key expires, such as 720h [default: no expiry]
    #[arg(long, value_name = "DURATION")]
    lifetime: Option<String>,

    #[command(flatten)]
    target: TargetArgs,
}

fn send_request(target: &TargetArgs, ask: AccountsRequest) -> Result<Reply, Failure> {
    if target.data.is_some() {
        return Err(Failure::usage(
            "managing users, roles and API keys requires a running node: use --server instead of --data",
        ));
    }
    match target.open()? {
        Target::Server(client) => Ok(client.request(ServerRequest::Accounts(ask))?),
        Target::Directory(_) => Err(Error::unexpected_response().into()),
    }
}

/// Sends a request that returns no data, and prints `done` and `name` on success.
fn send_and_confirm(
    target: &TargetArgs,
    request: AccountsRequest,
    done: &str,
    name: &str,
    out: Output,
) -> Result<(), Failure> {
    match send_request(target, request)? {
        Reply::Done => out.result(&format!("{done} {name}"), &json!({"done": done, "name": name})),
        _ => Err(Error::unexpected_response().into()),
    }
}

fn new_password() -> Result<Secret, Failure> {
    if let Some(password) = env::var(NEW_PASSWORD)
        .ok()
        .filter(|password| !password.is_empty())
    {
        return Ok(Secret::new(password));
    }
    if !stdin().is_terminal() {
        return Err(Failure::usage(format!(
            "no terminal to prompt for the new password: set {NEW_PASSWORD}"
        )));
    }
    let password = password::prompt("New password: ")?;
    if password::prompt("Repeat new password: ")? == password {
        Ok(Secret::new(password))
    } else {
        Err(Failure::usage("the passwords do not match"))
    }
}

pub(crate) fn user(command: &UserCommand, out: Output) -> Result<(), Failure> {
    match command {
        UserCommand::List { target } => {
            let Reply::Accounts(AccountsReply::Users(users)) = send_request(target, AccountsRequest::Users)?
            else {
                return Err(Error::unexpected_response().into());
            };
            let rows = users.iter().map(|user| {
                let roles = names(&user.roles);
                let json = json!({
                    "user": user.name.as_str(), "roles": roles, "disabled": user.is_disabled,
                    "hasPassword": user.has_password,
                });
                let state = if user.is_disabled { "disabled" } else { "" };
                Row::new([user.name.to_string(), roles.join(","), state.to_owned()], &json)
            });
            out.rows(["USER", "ROLES", ""], rows.collect::<Result<Vec<_>, _>>()?)
        }
        UserCommand::Set(args) => {
            let roles = args.roles.as_ref().map(|roles| {
                let given = roles.iter().filter(|role| !role.is_empty());
                given
                    .map(|role| role.parse::<RoleName>())
                    .collect::<Result<BTreeSet<_>, _>>()
            });
            let set = AccountsRequest::SetUser {
                name: args.name.clone(),
                password: args.password.then(new_password).transpose()?,
                roles: roles.transpose().map_err(Failure::usage)?,
                is_disabled: (args.disable || args.enable).then_some(args.disable),
            };
            send_and_confirm(&args.target, set, "set", args.name.as_str(), out)
        }
        UserCommand::Delete { name, target } => {
            let delete = AccountsRequest::DeleteUser { name: name.clone() };
            send_and_confirm(target, delete, "deleted", name.as_str(), out)
        }
        UserCommand::Password { target } => {
            let user = target.user.as_deref().unwrap_or_default();
            if user.is_empty() {
                return Err(Failure::usage("no user specified: pass --user NAME"));
            }
            let (old, authenticated) = target.with_password()?;
            let new = new_password()?;
            send_and_confirm(
                &authenticated,
                AccountsRequest::ChangePassword { old, new },
                "changed the password of",
                user,
                out,
            )
        }
        UserCommand::Whoami { target } => {
            let Reply::Accounts(AccountsReply::WhoAmI(identity)) =
                send_request(target, AccountsRequest::WhoAmI)?
            else {
                return Err(Error::unexpected_response().into());
            };
            let permissions = to_strings(&identity.permissions);
            let text = match permissions.as_slice() {
                [] => format!("{} has no permissions", identity.name),
                permissions => format!("{} has permissions: {}", identity.name, permissions.join("; ")),
            };
            let user = identity.user.as_ref().map(UserName::as_str);
            out.result(
                &text,
                &json!({"name": identity.name, "user": user, "permissions": permissions}),
            )
        }
    }
}

pub(crate) fn role(command: &RoleCommand, out: Output) -> Result<(), Failure> {
    match command {
        RoleCommand::List { target } => {
            let Reply::Accounts(AccountsReply::Roles(roles)) = send_request(target, AccountsRequest::Roles)?
            else {
                return Err(Error::unexpected_response().into());
            };
            let rows = roles.iter().map(|role| {
                let permissions = to_strings(&role.permissions);
                let cells = [role.name.to_string(), permissions.join("; ")];
                Row::new(
                    cells,
                    &json!({"role": role.name.as_str(), "permissions": permissions}),
                )
            });
            out.rows(["ROLE", "PERMISSIONS"], rows.collect::<Result<Vec<_>, _>>()?)
        }
        RoleCommand::Set {
            name,
            permissions,
            target,
        } => {
            let set = AccountsRequest::SetRole {
                name: name.clone(),
                permissions: permissions.clone(),
            };
            send_and_confirm(target, set, "set", name.as_str(), out)
        }
        RoleCommand::Delete { name, target } => {
            let delete = AccountsRequest::DeleteRole { name: name.clone() };
            send_and_confirm(target, delete, "deleted", name.as_str(), out)
        }
    }
}

pub(crate) fn api_key(command: &ApiKeyCommand, out: Output) -> Result<(), Failure> {
    match command {
        ApiKeyCommand::List { target } => {
            let Reply::Accounts(AccountsReply::ApiKeys(keys)) =
                send_request(target, AccountsRequest::ApiKeys)?
            else {
                return Err(Error::unexpected_response().into());
            };
            out.rows(
                ["KEY", "OWNER", "EXPIRES"],
                keys.iter().map(key_row).collect::<Result<Vec<_>, _>>()?,
            )
        }
        ApiKeyCommand::Create(args) => {
            let owner = match &args.owner {
                Some(user) => KeyOwner::User(user.clone()),
                None => KeyOwner::Roles(args.roles.iter().flatten().cloned().collect()),
            };
            let create = AccountsRequest::CreateApiKey {
                name: args.name.clone(),
                owner,
                lifetime: args.lifetime.as_deref().map(parse_lifetime).transpose()?,
            };
            match send_request(&args.target, create)? {
                // The secret cannot be retrieved later.
                Reply::Accounts(AccountsReply::ApiKey(key)) => out.result(
                    key.expose(),
                    &json!({"name": args.name.as_str(), "key": key.expose()}),
                ),
                _ => Err(Error::unexpected_response().into()),
            }
        }
        ApiKeyCommand::Delete { name, target } => {
            let delete = AccountsRequest::DeleteApiKey { name: name.clone() };
            send_and_confirm(target, delete, "deleted", name.as_str(), out)
        }
    }
}

fn key_row(key: &ApiKeyInfo) -> Result<Row, Failure> {
    let (owner, owner_json) = match &key.owner {
        KeyOwner::User(user) => (user.to_string(), json!({"user": user.as_str()})),
        KeyOwner::Roles(roles) => {
            let roles = names(roles);
            (format!("roles {}", roles.join(",")), json!({"roles": roles}))
        }
    };
    let expires = key
        .expires_ms
        .and_then(|ms| jiff::Timestamp::from_millisecond(i64::try_from(ms).ok()?).ok());
    let expires = expires.map(|time| time.to_string());
    let json = json!({"name": key.name.as_str(), "of": owner_json, "until": expires});
    Row::new([key.name.to_string(), owner, expires.unwrap_or_default()], &json)
}

fn names(roles: &BTreeSet<RoleName>) -> Vec<&str> {
    roles.iter().map(RoleName::as_str).collect()
}

fn to_strings(permissions: &[Permission]) -> Vec<String> {
    permissions.iter().map(ToString::to_string).collect()
}

fn parse_lifetime(text: &str) -> Result<Duration, Failure> {
    parse_positive_duration(text).map_err(|_| {
        let text = pliantdb_core::shorten(text);
        Failure::usage(format!(
            "invalid --lifetime {text:?}: expected a positive duration such as 720h"
        ))
    })
}
