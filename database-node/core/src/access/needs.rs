//! The permissions that each request needs.

use std::collections::BTreeSet;
use std::fmt;

use super::Action;
use crate::protocol::{AccountsRequest, ServerRequest};
use crate::{
    ApiName, ChangeAction, CollectionName, DatabaseName, KeyAction, NamespaceName, Query, Request, ViewName,
};

/// A resource that permissions apply to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource<'a> {
    /// The server itself.
    Server,
    /// A database.
    Database(&'a DatabaseName),
    /// A collection.
    Collection(&'a DatabaseName, &'a CollectionName),
    /// A view of a collection.
    View(&'a DatabaseName, &'a CollectionName, &'a ViewName),
    /// A namespace of the key-value store.
    Keys(&'a DatabaseName, &'a NamespaceName),
    /// A topic, or a pattern of topics.
    Topics(&'a DatabaseName, &'a str),
    /// A custom API.
    Api(&'a DatabaseName, &'a ApiName),
}

impl<'a> Resource<'a> {
    /// The database that contains the resource, or that is the resource.
    #[must_use]
    pub fn database(&self) -> Option<&'a DatabaseName> {
        match self {
            Self::Server => None,
            Self::Database(database)
            | Self::Collection(database, _)
            | Self::View(database, ..)
            | Self::Keys(database, _)
            | Self::Topics(database, _)
            | Self::Api(database, _) => Some(database),
        }
    }
}

impl fmt::Display for Resource<'_> {
    /// Uses the syntax of permissions.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server => f.write_str("server"),
            Self::Database(database) => write!(f, "database {database}"),
            Self::Collection(database, collection) => write!(f, "collection {database}/{collection}"),
            Self::View(database, collection, view) => write!(f, "view {database}/{collection}/{view}"),
            Self::Keys(database, namespace) => write!(f, "keys {database}/{namespace}"),
            Self::Topics(database, topics) => write!(f, "topic {database}/{topics}"),
            Self::Api(database, api) => write!(f, "api {database}/{api}"),
        }
    }
}

/// One authorization requirement of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need<'a> {
    /// Permission for this action on this resource.
    Action(Action, Resource<'a>),
    /// Any permission at all in this database.
    Any(&'a DatabaseName),
}

impl fmt::Display for Need<'_> {
    /// The permission that would satisfy the requirement.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Action(action, resource) => write!(f, "{action} on {resource}"),
            Self::Any(database) => write!(f, "any permission in the database {database}"),
        }
    }
}

/// The requirements of a request, all of which must be met. Requests about the caller's own account have none.
#[must_use]
pub fn needed(call: &ServerRequest) -> Vec<Need<'_>> {
    let on_server = |action| vec![Need::Action(action, Resource::Server)];
    match call {
        ServerRequest::Databases => on_server(Action::List),
        ServerRequest::CreateDatabase { name, schema: _ } => {
            vec![Need::Action(Action::Create, Resource::Database(name))]
        }
        ServerRequest::OpenDatabase { name, schema: None } => vec![Need::Any(name)],
        ServerRequest::OpenDatabase {
            name,
            schema: Some(_),
        } => {
            vec![Need::Action(Action::Define, Resource::Database(name))]
        }
        ServerRequest::DeleteDatabase { name } => vec![Need::Action(Action::Drop, Resource::Database(name))],
        ServerRequest::Request { database, request } => in_database(&database.name, request),
        ServerRequest::Subscribe { database, patterns } => patterns
            .iter()
            .map(|pattern| {
                let topics = Resource::Topics(&database.name, pattern.as_str());
                Need::Action(Action::Subscribe, topics)
            })
            .chain(patterns.is_empty().then_some(Need::Any(&database.name)))
            .collect(),
        // Each read from the snapshot is authorized separately.
        ServerRequest::Snapshot { database } => vec![Need::Any(&database.name)],
        // Only the connection knows the snapshot's database, so it authorizes the read as a `Request` on that database.
        // If it ever fails to, this admits only administrators.
        ServerRequest::RequestAt { .. } => on_server(Action::Administer),
        ServerRequest::Backup { .. } => on_server(Action::BackUp),
        // Every client may discover the nodes.
        ServerRequest::Nodes { .. } => Vec::new(),
        ServerRequest::Accounts(call) => match call {
            AccountsRequest::WhoAmI | AccountsRequest::LogOut | AccountsRequest::ChangePassword { .. } => {
                Vec::new()
            }
            AccountsRequest::Users
            | AccountsRequest::SetUser { .. }
            | AccountsRequest::DeleteUser { .. }
            | AccountsRequest::Roles
            | AccountsRequest::SetRole { .. }
            | AccountsRequest::DeleteRole { .. }
            | AccountsRequest::ApiKeys
            | AccountsRequest::CreateApiKey { .. }
            | AccountsRequest::DeleteApiKey { .. } => on_server(Action::Administer),
        },
    }
}

fn in_database<'a>(database: &'a DatabaseName, request: &'a Request) -> Vec<Need<'a>> {
    let collection = |action, name| Need::Action(action, Resource::Collection(database, name));
    let view = |query: &'a Query| {
        let view = Resource::View(database, &query.collection, &query.view);
        Need::Action(Action::Read, view)
    };
    let keys = |action, name| Need::Action(action, Resource::Keys(database, name));
    match request {
        Request::Get { collection: name, .. }
        | Request::List { collection: name, .. }
        | Request::Count { collection: name, .. } => vec![collection(Action::Read, name)],
        Request::Transact(changes) => {
            // Deduplicate in better than quadratic time. Consecutive changes usually share a collection.
            let (mut needs, mut seen) = (Vec::new(), BTreeSet::new());
            for change in changes {
                let action = match &change.action {
                    ChangeAction::Insert { .. } | ChangeAction::Put { .. } => Action::Write,
                    ChangeAction::Delete { .. } => Action::Delete,
                    ChangeAction::Check { .. } => Action::Read,
                };
                let need = collection(action, &change.collection);
                if needs.last() != Some(&need) && seen.insert((action, &change.collection)) {
                    needs.push(need);
                }
            }
            if needs.is_empty() {
                needs.push(Need::Any(database));
            }
            needs
        }
        Request::Query {
            query,
            with_documents: false,
        }
        | Request::Reduce(query)
        | Request::ReduceGrouped(query) => vec![view(query)],
        Request::Query {
            query,
            with_documents: true,
        } => vec![view(query), collection(Action::Read, &query.collection)],
        Request::DeleteMatching(query) => vec![view(query), collection(Action::Delete, &query.collection)],
        Request::ViewStatus {
            collection: name,
            view,
        } => vec![Need::Action(Action::Read, Resource::View(database, name, view))],
        Request::GetKey { namespace, .. } | Request::ListKeys { namespace, .. } => {
            vec![keys(Action::Read, namespace)]
        }
        // The response contains the old and new values.
        Request::ChangeKey {
            namespace, action, ..
        } => {
            let change = match action {
                KeyAction::Set { .. } | KeyAction::Increment { .. } | KeyAction::Expire { .. } => {
                    Action::Write
                }
                KeyAction::Delete { .. } => Action::Delete,
            };
            vec![keys(Action::Read, namespace), keys(change, namespace)]
        }
        Request::Publish(message) => {
            let topic = Resource::Topics(database, message.topic.as_str());
            vec![Need::Action(Action::Publish, topic)]
        }
        // The feed covers all collections.
        Request::Changes { .. } => vec![Need::Action(Action::Read, Resource::Database(database))],
        Request::Call { api, .. } => vec![Need::Action(Action::Call, Resource::Api(database, api))],
    }
}
