//! Permissions: actions that are allowed on a scope.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{NamePattern, Need, Resource};
use crate::{DatabaseName, TopicPattern, shorten};

/// An action that a permission can allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Action {
    /// Reading documents, views and keys. On a database, also its change feed.
    Read,
    /// Writing documents and keys.
    Write,
    /// Deleting documents and keys.
    Delete,
    /// Receiving messages.
    Subscribe,
    /// Sending messages.
    Publish,
    /// Calling a custom API.
    Call,
    /// Creating a database.
    Create,
    /// Deleting a database.
    Drop,
    /// Setting a database's schema.
    Define,
    /// Listing the names of all databases.
    List,
    /// Viewing and changing users, roles and API keys. A caller with this action can grant itself all others.
    Administer,
    /// Making backups.
    BackUp,
    /// Reading metrics.
    Monitor,
}

impl Action {
    /// All actions.
    pub const ALL: [Self; 13] = [
        Self::Read,
        Self::Write,
        Self::Delete,
        Self::Subscribe,
        Self::Publish,
        Self::Call,
        Self::Create,
        Self::Drop,
        Self::Define,
        Self::List,
        Self::Administer,
        Self::BackUp,
        Self::Monitor,
    ];

    /// The action's name in the syntax of permissions.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Delete => "delete",
            Self::Subscribe => "subscribe",
            Self::Publish => "publish",
            Self::Call => "call",
            Self::Create => "create",
            Self::Drop => "drop",
            Self::Define => "define",
            Self::List => "list",
            Self::Administer => "administer",
            Self::BackUp => "backup",
            Self::Monitor => "monitor",
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A set of actions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Actions(u16);

impl Actions {
    const IN_DATABASE: [Action; 9] = [
        Action::Read,
        Action::Write,
        Action::Delete,
        Action::Subscribe,
        Action::Publish,
        Action::Call,
        Action::Create,
        Action::Drop,
        Action::Define,
    ];
    const ON_SERVER: [Action; 4] = [Action::List, Action::Administer, Action::BackUp, Action::Monitor];

    /// Creates a set.
    #[must_use]
    pub fn of(actions: &[Action]) -> Self {
        Self(actions.iter().fold(0, |bits, action| bits | Self::bit(*action)))
    }

    /// Whether the set contains an action.
    #[must_use]
    pub fn contain(self, action: Action) -> bool {
        self.0 & Self::bit(action) != 0
    }

    /// Whether the set is empty.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The actions, in the order of [`Action::ALL`].
    pub fn iter(self) -> impl Iterator<Item = Action> {
        Action::ALL
            .into_iter()
            .filter(move |action| self.contain(*action))
    }

    fn bit(action: Action) -> u16 {
        1 << action as u16
    }

    fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

/// The resources that a permission applies to. A database includes its contents, and a collection its views.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Scope {
    /// `everything`
    Everything,
    /// `server`: resources outside any database
    Server,
    /// `database SHOP`, and everything in it
    Database(NamePattern),
    /// `collection SHOP/ORDERS`, and its views
    Collection(NamePattern, NamePattern),
    /// `view SHOP/ORDERS/BY-DAY`
    View(NamePattern, NamePattern, NamePattern),
    /// `keys SHOP/CARTS`: a namespace of the key-value store
    Keys(NamePattern, NamePattern),
    /// `topic SHOP/ORDERS.*`, with the same wildcards as subscriptions
    Topic(NamePattern, TopicPattern),
    /// `api SHOP/SEARCH`
    Api(NamePattern, NamePattern),
}

impl Scope {
    /// The actions that apply to this scope.
    #[must_use]
    pub fn actions(&self) -> Actions {
        match self {
            Self::Everything => Actions::of(&Action::ALL),
            Self::Server => Actions::of(&Actions::ON_SERVER),
            Self::Database(_) => Actions::of(&Actions::IN_DATABASE),
            Self::Collection(..) | Self::Keys(..) => {
                Actions::of(&[Action::Read, Action::Write, Action::Delete])
            }
            Self::View(..) => Actions::of(&[Action::Read]),
            Self::Topic(..) => Actions::of(&[Action::Subscribe, Action::Publish]),
            Self::Api(..) => Actions::of(&[Action::Call]),
        }
    }

    fn includes(&self, resource: &Resource<'_>) -> bool {
        match (self, resource) {
            (Self::Everything, _) | (Self::Server, Resource::Server) => true,
            (Self::Database(database), resource) => resource
                .database()
                .is_some_and(|name| database.matches(name.as_str())),
            (Self::Collection(database, collection), Resource::Collection(in_database, name))
            | (Self::Collection(database, collection), Resource::View(in_database, name, _)) => {
                database.matches(in_database.as_str()) && collection.matches(name.as_str())
            }
            (Self::View(database, collection, view), Resource::View(in_database, in_collection, name)) => {
                database.matches(in_database.as_str())
                    && collection.matches(in_collection.as_str())
                    && view.matches(name.as_str())
            }
            (Self::Keys(database, namespace), Resource::Keys(in_database, name)) => {
                database.matches(in_database.as_str()) && namespace.matches(name.as_str())
            }
            (Self::Topic(database, topics), Resource::Topics(in_database, wanted)) => {
                database.matches(in_database.as_str()) && topics.covers(wanted)
            }
            (Self::Api(database, api), Resource::Api(in_database, name)) => {
                database.matches(in_database.as_str()) && api.matches(name.as_str())
            }
            _ => false,
        }
    }

    /// Whether the scope includes any part of a database.
    fn overlaps_database(&self, name: &DatabaseName) -> bool {
        match self {
            Self::Everything => true,
            Self::Server => false,
            Self::Database(database)
            | Self::Collection(database, _)
            | Self::View(database, ..)
            | Self::Keys(database, _)
            | Self::Topic(database, _)
            | Self::Api(database, _) => database.matches(name.as_str()),
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Everything => f.write_str("everything"),
            Self::Server => f.write_str("server"),
            Self::Database(database) => write!(f, "database {database}"),
            Self::Collection(database, collection) => write!(f, "collection {database}/{collection}"),
            Self::View(database, collection, view) => write!(f, "view {database}/{collection}/{view}"),
            Self::Keys(database, namespace) => write!(f, "keys {database}/{namespace}"),
            Self::Topic(database, topics) => write!(f, "topic {database}/{}", topics.as_str()),
            Self::Api(database, api) => write!(f, "api {database}/{api}"),
        }
    }
}

/// The error for a string that is not a permission.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a permission: {reason}")]
pub struct InvalidPermission {
    /// The string, truncated.
    pub text: String,
    /// What is wrong, and the fix.
    pub reason: String,
}

/// A set of actions that are allowed on a scope. Its string form is `ACTIONS on SCOPE`.
///
/// ```
/// use pliantdb_core::access::Permission;
///
/// for text in [
///     "all on everything",
///     "list,monitor on server",
///     "read on database shop",
///     "create,drop on database tenant-*",
///     "read,write on collection shop/orders",
///     "all on collection */archive-*",
///     "read on view shop/orders/by-day",
///     "all on keys shop/carts",
///     "subscribe on topic shop/orders.**",
///     "call on api shop/search",
/// ] {
///     assert_eq!(text.parse::<Permission>().unwrap().to_string(), text);
/// }
/// let error = "publish on collection shop/orders".parse::<Permission>().unwrap_err();
/// assert!(error.to_string().contains("read, write, delete, or all"));
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Permission {
    actions: Actions,
    scope: Scope,
}

impl Permission {
    /// All actions on all resources.
    #[must_use]
    pub fn everything() -> Self {
        Self {
            actions: Actions::of(&Action::ALL),
            scope: Scope::Everything,
        }
    }

    /// The allowed actions.
    #[must_use]
    pub fn actions(&self) -> Actions {
        self.actions
    }

    /// The resources that they are allowed on.
    #[must_use]
    pub fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Whether this permission satisfies a requirement.
    #[must_use]
    pub fn gives(&self, need: &Need<'_>) -> bool {
        match need {
            Need::Action(action, resource) => self.actions.contain(*action) && self.scope.includes(resource),
            Need::Any(database) => {
                let in_database = self.actions.intersection(Actions::of(&Actions::IN_DATABASE));
                !in_database.is_empty() && self.scope.overlaps_database(database)
            }
        }
    }
}

impl FromStr for Permission {
    type Err = InvalidPermission;

    fn from_str(text: &str) -> Result<Self, InvalidPermission> {
        let invalid = |reason: String| InvalidPermission {
            text: shorten(text).into_owned(),
            reason,
        };
        let (actions, scope) = text.split_once(" on ").ok_or_else(|| {
            invalid(
                "expected ACTIONS on SCOPE, for example \"read,write on collection shop/orders\"".to_owned(),
            )
        })?;
        let scope = parse_scope(scope.trim()).map_err(invalid)?;
        let possible = scope.actions();
        let mut granted = Actions::default();
        for word in actions.split(',').map(str::trim) {
            let found = match word {
                "all" => possible,
                word => Actions(
                    possible
                        .iter()
                        .filter(|action| action.as_str() == word)
                        .fold(0, |bits, action| bits | Actions::bit(action)),
                ),
            };
            if found.is_empty() {
                let valid: Vec<_> = possible.iter().map(Action::as_str).collect();
                let (word, kind) = (shorten(word), kind(&scope));
                return Err(invalid(format!(
                    "{word:?} is not an action on {kind}; use {}, or all",
                    valid.join(", ")
                )));
            }
            granted = Actions(granted.0 | found.0);
        }
        Ok(Self {
            actions: granted,
            scope,
        })
    }
}

/// Describes the kind of a scope, for messages.
fn kind(scope: &Scope) -> &'static str {
    match scope {
        Scope::Everything => "everything",
        Scope::Server => "the server",
        Scope::Database(_) => "a database",
        Scope::Collection(..) => "a collection",
        Scope::View(..) => "a view",
        Scope::Keys(..) => "keys",
        Scope::Topic(..) => "a topic",
        Scope::Api(..) => "an api",
    }
}

fn parse_scope(text: &str) -> Result<Scope, String> {
    let (kind, path) = text.split_once(' ').unwrap_or((text, ""));
    let path = path.trim();
    let name = |text: &str| text.parse::<NamePattern>().map_err(|error| error.to_string());
    let split_path = |syntax: &str| match path.split_once('/') {
        Some((database, rest)) => Ok((name(database)?, rest)),
        None => Err(format!(
            "the path {:?} is incomplete; use {syntax}",
            shorten(path)
        )),
    };
    match kind {
        "everything" | "server" if !path.is_empty() => {
            Err(format!("nothing can follow {kind}; remove {:?}", shorten(path)))
        }
        "everything" => Ok(Scope::Everything),
        "server" => Ok(Scope::Server),
        "database" => name(path).map(Scope::Database),
        "collection" => {
            let (database, collection) = split_path("collection DATABASE/COLLECTION")?;
            Ok(Scope::Collection(database, name(collection)?))
        }
        "view" => {
            const SYNTAX: &str = "view DATABASE/COLLECTION/VIEW";
            let (database, rest) = split_path(SYNTAX)?;
            let (collection, view) = rest
                .split_once('/')
                .ok_or_else(|| format!("the path {:?} is incomplete; use {SYNTAX}", shorten(path)))?;
            Ok(Scope::View(database, name(collection)?, name(view)?))
        }
        "keys" => {
            let (database, namespace) = split_path("keys DATABASE/NAMESPACE")?;
            Ok(Scope::Keys(database, name(namespace)?))
        }
        "topic" => {
            let (database, topics) = split_path("topic DATABASE/TOPIC")?;
            let topics = topics
                .parse::<TopicPattern>()
                .map_err(|error| error.to_string())?;
            Ok(Scope::Topic(database, topics))
        }
        "api" => {
            let (database, api) = split_path("api DATABASE/API")?;
            Ok(Scope::Api(database, name(api)?))
        }
        kind => Err(format!(
            "unknown scope {:?}; use everything, server, database, collection, view, keys, topic or api",
            shorten(kind)
        )),
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.actions == self.scope.actions() && self.actions.iter().count() > 1 {
            f.write_str("all")?;
        } else {
            for (at, action) in self.actions.iter().enumerate() {
                let comma = if at == 0 { "" } else { "," };
                write!(f, "{comma}{action}")?;
            }
        }
        write!(f, " on {}", self.scope)
    }
}

impl TryFrom<String> for Permission {
    type Error = InvalidPermission;

    fn try_from(text: String) -> Result<Self, InvalidPermission> {
        text.parse()
    }
}

impl From<Permission> for String {
    fn from(permission: Permission) -> Self {
        permission.to_string()
    }
}

/// A set of permissions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Permissions(Vec<Permission>);

impl Permissions {
    /// The set that allows everything.
    #[must_use]
    pub fn everything() -> Self {
        Self(vec![Permission::everything()])
    }

    /// Whether any of the permissions satisfies a requirement.
    #[must_use]
    pub fn allow(&self, need: &Need<'_>) -> bool {
        self.0.iter().any(|permission| permission.gives(need))
    }

    /// Whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the permissions.
    pub fn iter(&self) -> impl Iterator<Item = &Permission> {
        self.0.iter()
    }
}

impl FromIterator<Permission> for Permissions {
    fn from_iter<I: IntoIterator<Item = Permission>>(permissions: I) -> Self {
        let mut kept: Vec<Permission> = Vec::new();
        for permission in permissions {
            if !kept.contains(&permission) {
                kept.push(permission);
            }
        }
        Self(kept)
    }
}
