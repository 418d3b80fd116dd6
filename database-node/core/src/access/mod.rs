//! Authorization: users, roles and permissions. This module does no authentication. It determines which permissions a
//! request needs, and whether a caller has them.
//!
//! - [`Permission`]: a grant such as `read,write on collection shop/orders`
//! - [`Permissions`]: the combined permissions of a caller's roles
//! - [`needed`]: the permissions that each kind of request needs
//! - [`Accounts`]: all users, roles and API keys, and the rules for changing them

mod accounts;
#[cfg(any(test, feature = "examples"))]
pub mod examples;
mod needs;
mod pattern;
mod permission;

#[cfg(test)]
mod tests;

pub use accounts::{
    Account, Accounts, AccountsChange, ApiKey, KeyHash, KeyOwner, TENANT_APPLY_VERSION, User, UserChange,
    administrator, anonymous, reader, tenant, writer,
};
pub use needs::{Need, Resource, needed};
pub use pattern::{InvalidPattern, NamePattern};
pub use permission::{Action, Actions, InvalidPermission, Permission, Permissions, Scope};
