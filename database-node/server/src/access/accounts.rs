//! Executes requests about users, roles and API keys.

use std::collections::BTreeSet;

use pliantdb_core::access::{AccountsChange, ApiKey, Permission, UserChange, administrator};
use pliantdb_core::protocol::{
    AccountsReply, AccountsRequest, ApiKeyInfo, Reply, RoleInfo, Secret, UserInfo,
};
use pliantdb_core::{Error, RoleName, UserName};

use crate::access::Caller;
use crate::backend::Databases;

const MAX_PERMISSIONS: usize = 1000;
/// Per user or API key.
const MAX_ROLES: usize = 100;

/// Executes a request that has already been authorized.
pub(crate) async fn execute(
    databases: &Databases,
    caller: &Caller,
    request: AccountsRequest,
) -> Result<Reply, Error> {
    let access = caller.access();
    match request {
        AccountsRequest::WhoAmI => Ok(Reply::Accounts(AccountsReply::WhoAmI(caller.who_am_i()?))),
        AccountsRequest::LogOut => caller.log_out().await.map(|()| Reply::Done),
        AccountsRequest::ChangePassword { old, new } => {
            let name = caller.user().ok_or_else(|| {
                Error::invalid("these credentials do not belong to a user, so there is no password to change")
            })?;
            access.check_password(&name, &old, caller.peer()).await?;
            let change = UserChange {
                password: Some(access.hash_password(&new).await?),
                ..UserChange::default()
            };
            let must_exist = true;
            apply(
                databases,
                AccountsChange::SetUser {
                    name,
                    change,
                    must_exist,
                },
            )
            .await
        }
        AccountsRequest::Users => {
            let (_, accounts) = access.accounts();
            let users = accounts.users().map(|(name, user)| UserInfo {
                name: name.clone(),
                roles: user.roles.clone(),
                is_disabled: user.is_disabled,
                has_password: user.password.is_some(),
            });
            Ok(Reply::Accounts(AccountsReply::Users(users.collect())))
        }
        AccountsRequest::SetUser {
            name,
            password,
            roles,
            is_disabled,
        } => set_user(databases, caller, name, password, roles, is_disabled).await,
        AccountsRequest::DeleteUser { name } => apply(databases, AccountsChange::DeleteUser { name }).await,
        AccountsRequest::Roles => {
            let (_, accounts) = access.accounts();
            let roles = accounts.roles().map(|(name, permissions)| RoleInfo {
                name,
                permissions: permissions.iter().cloned().collect(),
            });
            Ok(Reply::Accounts(AccountsReply::Roles(roles.collect())))
        }
        AccountsRequest::SetRole { name, permissions } => set_role(databases, name, permissions).await,
        AccountsRequest::DeleteRole { name } => apply(databases, AccountsChange::DeleteRole { name }).await,
        AccountsRequest::ApiKeys => {
            let (_, accounts) = access.accounts();
            let keys = accounts.keys().map(|(name, key)| ApiKeyInfo {
                name: name.clone(),
                owner: key.owner.clone(),
                expires_ms: key.expires_ms,
            });
            Ok(Reply::Accounts(AccountsReply::ApiKeys(keys.collect())))
        }
        AccountsRequest::CreateApiKey {
            name,
            owner,
            lifetime,
        } => {
            if let pliantdb_core::access::KeyOwner::Roles(roles) = &owner {
                check_roles(roles)?;
            }
            let (secret, hash) = access.new_api_key()?;
            let now = databases.now_ms();
            let expires_ms = lifetime
                .map(|lifetime| now.saturating_add(u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX)));
            let key = ApiKey {
                hash,
                owner,
                expires_ms,
            };
            apply(databases, AccountsChange::AddApiKey { name, key }).await?;
            Ok(Reply::Accounts(AccountsReply::ApiKey(secret)))
        }
        AccountsRequest::DeleteApiKey { name } => {
            apply(databases, AccountsChange::DeleteApiKey { name }).await
        }
    }
}

async fn set_user(
    databases: &Databases,
    caller: &Caller,
    name: UserName,
    password: Option<Secret>,
    roles: Option<BTreeSet<RoleName>>,
    is_disabled: Option<bool>,
) -> Result<Reply, Error> {
    let access = caller.access();
    roles.as_ref().map(check_roles).transpose()?;
    let hashed = match &password {
        Some(password) => Some(access.hash_password(password).await?),
        None => None,
    };
    // Serializes user creation, so that the first user is always an administrator.
    let _first = access.lock_first_user().await;
    if access.is_open() {
        let is_administrator = roles
            .as_ref()
            .is_some_and(|roles| roles.contains(&administrator()));
        if hashed.is_none() || !is_administrator || is_disabled == Some(true) {
            return Err(Error::Invalid(format!(
                "{name:?} would be the first user, which turns on authentication: give this user a password \
                 and the role administrator"
            )));
        }
    }
    let change = UserChange {
        password: hashed,
        roles,
        is_disabled,
    };
    let must_exist = false;
    apply(
        databases,
        AccountsChange::SetUser {
            name,
            change,
            must_exist,
        },
    )
    .await
}

async fn set_role(
    databases: &Databases,
    name: RoleName,
    permissions: Vec<Permission>,
) -> Result<Reply, Error> {
    if permissions.len() <= MAX_PERMISSIONS {
        apply(databases, AccountsChange::SetRole { name, permissions }).await
    } else {
        Err(Error::Invalid(format!(
            "the role has {} permissions; the limit is {MAX_PERMISSIONS}",
            permissions.len()
        )))
    }
}

fn check_roles(roles: &BTreeSet<RoleName>) -> Result<(), Error> {
    if roles.len() <= MAX_ROLES {
        Ok(())
    } else {
        Err(Error::Invalid(format!(
            "{} roles were given; the limit is {MAX_ROLES}",
            roles.len()
        )))
    }
}

async fn apply(databases: &Databases, change: AccountsChange) -> Result<Reply, Error> {
    databases.change_accounts(change).await.map(|()| Reply::Done)
}
