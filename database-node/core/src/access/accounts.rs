//! Users, roles and API keys.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Permission, Permissions};
use crate::protocol::Secret;
use crate::{ApiKeyName, Rejection, RoleName, UserName};

const ADMINISTRATOR: &str = "administrator";
const WRITER: &str = "writer";
const READER: &str = "reader";
const ANONYMOUS: &str = "anonymous";

/// A user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The password hash, as a PHC string. Without one, the user can authenticate only with an API key.
    pub password: Option<Secret>,
    /// The user's roles.
    pub roles: BTreeSet<RoleName>,
    /// Whether the user is blocked from authenticating.
    pub is_disabled: bool,
}

impl User {
    fn is_administrator(&self) -> bool {
        !self.is_disabled
            && self.password.is_some()
            && self.roles.iter().any(|role| role.as_str() == ADMINISTRATOR)
    }
}

/// A partial update of a user. A `None` field keeps its value, or takes the default for a new user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserChange {
    /// The hash of the new password, as a PHC string.
    pub password: Option<Secret>,
    /// The new roles.
    pub roles: Option<BTreeSet<RoleName>>,
    /// Whether the user is blocked from authenticating.
    pub is_disabled: Option<bool>,
}

/// The SHA-256 hash of an API key. `Debug` does not print it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyHash(pub [u8; 32]);

impl fmt::Debug for KeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyHash")
    }
}

/// The identity that an API key authenticates as.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyOwner {
    /// A user. The key is deleted with the user.
    User(UserName),
    /// No user, only these roles.
    Roles(BTreeSet<RoleName>),
}

/// An API key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiKey {
    /// The key's hash.
    pub hash: KeyHash,
    /// The identity that it authenticates as.
    pub owner: KeyOwner,
    /// The expiry by the log's time, in milliseconds since the Unix epoch. `None` means never.
    pub expires_ms: Option<u64>,
}

/// A change to users, roles or API keys. Add new variants at the end, because they are encoded by position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountsChange {
    /// Creates or updates a user.
    SetUser {
        /// The user's name.
        name: UserName,
        /// The fields to set.
        change: UserChange,
        /// Whether to reject the change if the user does not exist.
        must_exist: bool,
    },
    /// Deletes a user and the user's API keys.
    DeleteUser {
        /// The user's name.
        name: UserName,
    },
    /// Creates a role or replaces its permissions.
    SetRole {
        /// The role's name.
        name: RoleName,
        /// The role's permissions.
        permissions: Vec<Permission>,
    },
    /// Deletes a role, which must be unassigned. Deleting the anonymous role resets it to no permissions.
    DeleteRole {
        /// The role's name.
        name: RoleName,
    },
    /// Creates an API key.
    AddApiKey {
        /// The key's name, which must be unused.
        name: ApiKeyName,
        /// The key.
        key: ApiKey,
    },
    /// Deletes an API key.
    DeleteApiKey {
        /// The key's name.
        name: ApiKeyName,
    },
}

impl AccountsChange {
    /// The approximate number of bytes that it adds to a batch.
    #[must_use]
    pub fn size(&self) -> usize {
        match self {
            Self::SetRole { permissions, .. } => permissions.len() * 64,
            _ => 256,
        }
    }

    /// Whether it only removes data.
    #[must_use]
    pub fn frees(&self) -> bool {
        match self {
            Self::DeleteUser { .. } | Self::DeleteRole { .. } | Self::DeleteApiKey { .. } => true,
            Self::SetUser { .. } | Self::SetRole { .. } | Self::AddApiKey { .. } => false,
        }
    }
}

/// A user, a role or an API key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Account {
    /// A user.
    User(UserName),
    /// A role.
    Role(RoleName),
    /// An API key.
    ApiKey(ApiKeyName),
}

/// All users, roles and API keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Records", into = "Records")]
pub struct Accounts {
    users: BTreeMap<UserName, User>,
    roles: BTreeMap<RoleName, Vec<Permission>>,
    keys: BTreeMap<ApiKeyName, ApiKey>,
    by_hash: HashMap<KeyHash, ApiKeyName>,
}

/// The serialized form of [`Accounts`], without the derived index.
#[derive(Serialize, Deserialize)]
struct Records {
    users: BTreeMap<UserName, User>,
    roles: BTreeMap<RoleName, Vec<Permission>>,
    keys: BTreeMap<ApiKeyName, ApiKey>,
}

impl From<Records> for Accounts {
    fn from(records: Records) -> Self {
        let Records { users, roles, keys } = records;
        let by_hash = keys.iter().map(|(name, key)| (key.hash, name.clone()));
        Self {
            by_hash: by_hash.collect(),
            users,
            roles,
            keys,
        }
    }
}

impl From<Accounts> for Records {
    fn from(accounts: Accounts) -> Self {
        let Accounts {
            users, roles, keys, ..
        } = accounts;
        Self { users, roles, keys }
    }
}

/// The role that may do everything.
#[must_use]
pub fn administrator() -> RoleName {
    RoleName::new_static(ADMINISTRATOR)
}

/// The role that may read and write everything, subscribe, publish and call.
#[must_use]
pub fn writer() -> RoleName {
    RoleName::new_static(WRITER)
}

/// The role that may read everything and subscribe.
#[must_use]
pub fn reader() -> RoleName {
    RoleName::new_static(READER)
}

/// The role of callers without credentials. By default it allows nothing.
#[must_use]
pub fn anonymous() -> RoleName {
    RoleName::new_static(ANONYMOUS)
}

/// The role that confines a caller: row rules admit it only to the databases in which it has a permission. It is not built in,
/// and has no effect before [`TENANT_APPLY_VERSION`].
#[must_use]
pub fn tenant() -> RoleName {
    RoleName::new_static("pliantdb.tenant")
}

/// The apply version from which all nodes honor [`tenant`].
pub const TENANT_APPLY_VERSION: u16 = 14;

/// The permissions of an immutable built-in role.
fn built_in(role: &RoleName) -> Option<Permissions> {
    let text = match role.as_str() {
        ADMINISTRATOR => return Some(Permissions::everything()),
        WRITER => "read,write,delete,subscribe,publish,call,list on everything",
        READER => "read,subscribe,list on everything",
        _ => return None,
    };
    Some(text.parse().into_iter().collect())
}

impl Accounts {
    /// Looks up a user.
    #[must_use]
    pub fn user(&self, name: &UserName) -> Option<&User> {
        self.users.get(name)
    }

    /// The users, by name.
    pub fn users(&self) -> impl Iterator<Item = (&UserName, &User)> {
        self.users.iter()
    }

    /// Whether there are no users.
    #[must_use]
    pub fn has_no_users(&self) -> bool {
        self.users.is_empty()
    }

    /// The permissions of a role, if there is such a role.
    #[must_use]
    pub fn role(&self, name: &RoleName) -> Option<Permissions> {
        let custom = || self.roles.get(name).map(|role| role.iter().cloned().collect());
        built_in(name)
            .or_else(custom)
            .or_else(|| (name.as_str() == ANONYMOUS).then(Permissions::default))
    }

    /// The roles with their permissions: the built-in ones first, then the others by name.
    pub fn roles(&self) -> impl Iterator<Item = (RoleName, Permissions)> {
        let custom = self
            .roles
            .keys()
            .filter(|name| name.as_str() != ANONYMOUS)
            .cloned();
        [administrator(), writer(), reader(), anonymous()]
            .into_iter()
            .chain(custom)
            .filter_map(|name| Some((name.clone(), self.role(&name)?)))
    }

    /// The union of these roles' permissions. Unknown roles are ignored.
    pub fn permissions<'r>(&self, roles: impl IntoIterator<Item = &'r RoleName>) -> Permissions {
        let of_roles = roles.into_iter().filter_map(|role| self.role(role));
        of_roles
            .flat_map(|permissions| permissions.iter().cloned().collect::<Vec<_>>())
            .collect()
    }

    /// Looks up an API key by name.
    #[must_use]
    pub fn key(&self, name: &ApiKeyName) -> Option<&ApiKey> {
        self.keys.get(name)
    }

    /// The API keys, by name.
    pub fn keys(&self) -> impl Iterator<Item = (&ApiKeyName, &ApiKey)> {
        self.keys.iter()
    }

    /// Looks up an API key by hash.
    #[must_use]
    pub fn key_by_hash(&self, hash: &KeyHash) -> Option<(&ApiKeyName, &ApiKey)> {
        self.keys.get_key_value(self.by_hash.get(hash)?)
    }

    /// Applies a change, and returns the accounts that must be stored again or removed.
    ///
    /// # Errors
    /// A [`Rejection`], in which case nothing has changed.
    pub fn change(&mut self, change: &AccountsChange) -> Result<Vec<Account>, Rejection> {
        match change {
            AccountsChange::SetUser {
                name,
                change,
                must_exist,
            } => {
                let known = self.users.get(name);
                if *must_exist && known.is_none() {
                    return Err(Rejection::UnknownUser { user: name.clone() });
                }
                let mut user = known.cloned().unwrap_or_default();
                if let Some(roles) = &change.roles {
                    self.check_roles(roles)?;
                    user.roles.clone_from(roles);
                }
                if let Some(password) = &change.password {
                    user.password = Some(password.clone());
                }
                user.is_disabled = change.is_disabled.unwrap_or(user.is_disabled);
                self.check_administrators(name, Some(&user))?;
                self.insert_user(name.clone(), user);
                Ok(vec![Account::User(name.clone())])
            }
            AccountsChange::DeleteUser { name } => {
                if !self.users.contains_key(name) {
                    return Err(Rejection::UnknownUser { user: name.clone() });
                }
                self.check_administrators(name, None)?;
                self.users.remove(name);
                let user_keys = self
                    .keys
                    .iter()
                    .filter(|(_, key)| key.owner == KeyOwner::User(name.clone()));
                let user_keys: Vec<_> = user_keys.map(|(key, _)| key.clone()).collect();
                let mut removed = vec![Account::User(name.clone())];
                for key in user_keys {
                    self.remove_key(&key);
                    removed.push(Account::ApiKey(key));
                }
                Ok(removed)
            }
            AccountsChange::SetRole { name, permissions } => {
                if built_in(name).is_some() {
                    return Err(Rejection::BuiltInRole { role: name.clone() });
                }
                self.insert_role(name.clone(), permissions.clone());
                Ok(vec![Account::Role(name.clone())])
            }
            AccountsChange::DeleteRole { name } => {
                if built_in(name).is_some() {
                    return Err(Rejection::BuiltInRole { role: name.clone() });
                }
                if let Some(holder) = self.holder(name) {
                    return Err(Rejection::RoleInUse {
                        role: name.clone(),
                        holder,
                    });
                }
                match self.roles.remove(name) {
                    Some(_) => Ok(vec![Account::Role(name.clone())]),
                    None => Err(Rejection::UnknownRole { role: name.clone() }),
                }
            }
            AccountsChange::AddApiKey { name, key } => {
                if self.keys.contains_key(name) {
                    return Err(Rejection::ApiKeyExists { key: name.clone() });
                }
                match &key.owner {
                    KeyOwner::User(user) if !self.users.contains_key(user) => {
                        return Err(Rejection::UnknownUser { user: user.clone() });
                    }
                    KeyOwner::User(_) => {}
                    KeyOwner::Roles(roles) => self.check_roles(roles)?,
                }
                self.insert_key(name.clone(), key.clone());
                Ok(vec![Account::ApiKey(name.clone())])
            }
            AccountsChange::DeleteApiKey { name } => {
                if self.remove_key(name) {
                    Ok(vec![Account::ApiKey(name.clone())])
                } else {
                    Err(Rejection::UnknownApiKey { key: name.clone() })
                }
            }
        }
    }

    /// Inserts a user loaded from storage, without validation.
    pub fn insert_user(&mut self, name: UserName, user: User) {
        self.users.insert(name, user);
    }

    /// Inserts a role loaded from storage, without validation.
    pub fn insert_role(&mut self, name: RoleName, permissions: Vec<Permission>) {
        self.roles.insert(name, permissions);
    }

    /// Inserts an API key loaded from storage, without validation.
    pub fn insert_key(&mut self, name: ApiKeyName, key: ApiKey) {
        self.by_hash.insert(key.hash, name.clone());
        self.keys.insert(name, key);
    }

    /// The stored permissions of a role that is not built in.
    #[must_use]
    pub fn custom_role(&self, name: &RoleName) -> Option<&[Permission]> {
        self.roles.get(name).map(Vec::as_slice)
    }

    /// All accounts in order, except the built-in roles.
    pub fn all(&self) -> impl Iterator<Item = Account> {
        let users = self.users.keys().cloned().map(Account::User);
        let roles = self.roles.keys().cloned().map(Account::Role);
        let keys = self.keys.keys().cloned().map(Account::ApiKey);
        users.chain(roles).chain(keys)
    }

    fn remove_key(&mut self, name: &ApiKeyName) -> bool {
        let removed = self.keys.remove(name);
        removed.map(|key| self.by_hash.remove(&key.hash)).is_some()
    }

    fn check_roles(&self, roles: &BTreeSet<RoleName>) -> Result<(), Rejection> {
        match roles.iter().find(|role| self.role(role).is_none()) {
            Some(role) => Err(Rejection::UnknownRole { role: role.clone() }),
            None => Ok(()),
        }
    }

    /// Describes one user or API key that has the role.
    fn holder(&self, role: &RoleName) -> Option<String> {
        let user = self.users.iter().find(|(_, user)| user.roles.contains(role));
        let key = self
            .keys
            .iter()
            .find(|(_, key)| matches!(&key.owner, KeyOwner::Roles(roles) if roles.contains(role)));
        match (user, key) {
            (Some((name, _)), _) => Some(format!("the user {name:?}")),
            (None, Some((name, _))) => Some(format!("the API key {name:?}")),
            (None, None) => None,
        }
    }

    /// Rejects a change that removes the last administrator. `updated` is `None` if the user is being deleted.
    fn check_administrators(&self, name: &UserName, updated: Option<&User>) -> Result<(), Rejection> {
        let was_administrator = self.users.get(name).is_some_and(User::is_administrator);
        let others = || {
            self.users
                .iter()
                .any(|(other, user)| other != name && user.is_administrator())
        };
        if was_administrator && !updated.is_some_and(User::is_administrator) && !others() {
            Err(Rejection::LastAdministrator { user: name.clone() })
        } else {
            Ok(())
        }
    }
}
