//! Requests for users, roles and API keys.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Secret;
use crate::access::{KeyOwner, Permission};
use crate::{ApiKeyName, RoleName, UserName};

/// A request for users, roles or API keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountsRequest {
    /// Reports the caller's identity and permissions. Returns [`AccountsReply::WhoAmI`].
    WhoAmI,
    /// Ends the caller's session. Returns [`super::Reply::Done`].
    LogOut,
    /// Changes the caller's password and ends all of the user's sessions. Returns [`super::Reply::Done`].
    ChangePassword {
        /// The current password.
        old: Secret,
        /// The new password.
        new: Secret,
    },
    /// Lists all users. Returns [`AccountsReply::Users`].
    Users,
    /// Creates or updates a user. Returns [`super::Reply::Done`].
    SetUser {
        /// The user's name.
        name: UserName,
        /// The password, or `None` to keep it.
        password: Option<Secret>,
        /// The roles, or `None` to keep them.
        roles: Option<BTreeSet<RoleName>>,
        /// Whether the user is blocked from authenticating, or `None` to keep the setting.
        is_disabled: Option<bool>,
    },
    /// Deletes a user with the user's sessions and API keys. Returns [`super::Reply::Done`].
    DeleteUser {
        /// The user's name.
        name: UserName,
    },
    /// Lists all roles. Returns [`AccountsReply::Roles`].
    Roles,
    /// Creates a role or replaces its permissions. Returns [`super::Reply::Done`].
    SetRole {
        /// The role's name.
        name: RoleName,
        /// The role's permissions.
        permissions: Vec<Permission>,
    },
    /// Deletes a role. Returns [`super::Reply::Done`].
    DeleteRole {
        /// The role's name.
        name: RoleName,
    },
    /// Lists all API keys. Returns [`AccountsReply::ApiKeys`].
    ApiKeys,
    /// Creates an API key. Returns [`AccountsReply::ApiKey`].
    CreateApiKey {
        /// The key's name.
        name: ApiKeyName,
        /// The identity that it authenticates as.
        owner: KeyOwner,
        /// How long it is valid, or `None` for no expiry.
        lifetime: Option<Duration>,
    },
    /// Deletes an API key. Returns [`super::Reply::Done`].
    DeleteApiKey {
        /// The key's name.
        name: ApiKeyName,
    },
}

/// The response to an [`AccountsRequest`]. It never contains a password or its hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountsReply {
    /// The caller's identity.
    WhoAmI(WhoAmI),
    /// All users, by name.
    Users(Vec<UserInfo>),
    /// All roles: the built-in ones first, then the others by name.
    Roles(Vec<RoleInfo>),
    /// All API keys, by name.
    ApiKeys(Vec<ApiKeyInfo>),
    /// A new API key. It cannot be retrieved again.
    ApiKey(Secret),
}

/// The caller's identity and permissions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WhoAmI {
    /// A display name.
    pub name: String,
    /// The user, if the caller is one.
    pub user: Option<UserName>,
    /// The caller's permissions.
    pub permissions: Vec<Permission>,
}

/// A user, without secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserInfo {
    /// The user's name.
    pub name: UserName,
    /// The user's roles.
    pub roles: BTreeSet<RoleName>,
    /// Whether the user is blocked from authenticating.
    pub is_disabled: bool,
    /// Whether the user has a password.
    pub has_password: bool,
}

/// A role with its permissions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleInfo {
    /// The role's name.
    pub name: RoleName,
    /// The role's permissions.
    pub permissions: Vec<Permission>,
}

/// An API key, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiKeyInfo {
    /// The key's name.
    pub name: ApiKeyName,
    /// The identity that it authenticates as.
    pub owner: KeyOwner,
    /// The expiry, in milliseconds since the Unix epoch. `None` means never.
    pub expires_ms: Option<u64>,
}
