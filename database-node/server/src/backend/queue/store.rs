//! Stores tasks and functions in system collections. A task keeps its id, and so its shard, when it changes collections.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{
    ApiName, Body, Change, ChangeAction, DatabaseName, Document, DocumentId, Error, Listing, Page,
    Precondition, Request, Response,
};
pub(super) use pliantdb_queue::UNFINISHED;
use pliantdb_queue::{State, Task, Version};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::backend::Databases;
use crate::execution::queue_protocol::Lease;
use crate::execution::work::RequestOptions;

pub(super) const FINISHED: &str = "pliantdb.queue.finished";
/// Separate, because dead letters expire later and would block the sweep of results.
pub(super) const DEAD: &str = "pliantdb.queue.dead";
pub(super) const FUNCTIONS: &str = "pliantdb.queue.functions";
pub(super) const CODE: &str = "pliantdb.queue.code";

pub(super) fn collection_of(state: State) -> &'static str {
    match state {
        State::Queued | State::Running => UNFINISHED,
        State::Succeeded | State::Failed | State::Cancelled => FINISHED,
        State::Dead => DEAD,
    }
}

pub(crate) fn unknown_task(id: &DocumentId) -> Error {
    Error::Invalid(format!(
        "there is no task {id:?} that the caller may see; its result may have expired"
    ))
}

pub(super) fn parse<T: DeserializeOwned>(document: &Document) -> Result<T, Error> {
    let corrupt = |error| {
        Error::Corrupt(format!(
            "the queue's record {:?} is invalid: {error}",
            document.id
        ))
    };
    document.body.read().map_err(corrupt)
}

pub(super) fn put(
    collection: &str,
    id: DocumentId,
    value: &impl Serialize,
    precondition: Precondition,
) -> Result<Change, Error> {
    let body = Body::of(value).map_err(Error::invalid)?;
    change(
        collection,
        ChangeAction::Put {
            id,
            body,
            precondition,
        },
    )
}

pub(super) fn delete(collection: &str, id: DocumentId, precondition: Precondition) -> Result<Change, Error> {
    change(collection, ChangeAction::Delete { id, precondition })
}

fn change(collection: &str, action: ChangeAction) -> Result<Change, Error> {
    Ok(Change {
        collection: collection.parse()?,
        action,
    })
}

pub(super) fn code_id(name: &ApiName, version: &Version) -> Result<DocumentId, Error> {
    format!("{name}@{}", version.sha256)
        .parse()
        .map_err(Error::invalid)
}

/// The system collections of one database.
pub(super) struct Store<'d> {
    databases: &'d Databases,
    database: DatabaseHandle,
}

impl<'d> Store<'d> {
    pub(super) fn new(databases: &'d Databases, name: &DatabaseName) -> Self {
        Self::of(databases, name.clone().into())
    }

    pub(super) fn of(databases: &'d Databases, database: DatabaseHandle) -> Self {
        Self { databases, database }
    }

    async fn request(&self, request: Request) -> Result<Response, Error> {
        // Boxed, because the router's future is large and the broker nests several.
        let (response, _) = Box::pin(self.databases.request(
            &self.database,
            request,
            RequestOptions::default(),
        ))
        .await?;
        Ok(response)
    }

    pub(super) async fn transact(&self, changes: Vec<Change>) -> Result<(), Error> {
        self.request(Request::Transact(changes)).await.map(drop)
    }

    pub(super) async fn get(&self, collection: &str, id: &DocumentId) -> Result<Option<Document>, Error> {
        match self
            .request(Request::Get {
                collection: collection.parse()?,
                ids: vec![id.clone()],
            })
            .await?
        {
            Response::Documents(mut documents) => Ok(documents.pop()),
            _ => Err(Error::unexpected_response()),
        }
    }

    pub(super) async fn list(
        &self,
        collection: &str,
        after: Option<DocumentId>,
        limit: usize,
    ) -> Result<Page, Error> {
        let listing = Listing {
            after,
            limit,
            ..Listing::default()
        };
        match self
            .request(Request::List {
                collection: collection.parse()?,
                listing,
            })
            .await?
        {
            Response::Page(page) => Ok(page),
            _ => Err(Error::unexpected_response()),
        }
    }

    pub(super) async fn count_unfinished(&self) -> Result<u64, Error> {
        match self
            .request(Request::Count {
                collection: UNFINISHED.parse()?,
                listing: Listing::default(),
            })
            .await?
        {
            Response::Count(count) => Ok(count),
            _ => Err(Error::unexpected_response()),
        }
    }

    pub(super) async fn task(&self, collection: &str, id: &DocumentId) -> Result<Option<Lease>, Error> {
        let lease = |document: Document| {
            Ok(Lease {
                database: self.database.name.clone(),
                revision: document.revision,
                task: parse(&document)?,
            })
        };
        self.get(collection, id).await?.map(lease).transpose()
    }

    /// Finds a task in any state, unless it has expired.
    pub(super) async fn find(&self, id: &DocumentId) -> Result<Option<Lease>, Error> {
        // The reads are not one snapshot. The second round finds a task that a command has moved back meanwhile.
        for collection in [UNFINISHED, FINISHED, DEAD, UNFINISHED, FINISHED] {
            if let Some(found) = self.task(collection, id).await? {
                return Ok(Some(found).filter(|found| !found.task.has_expired(self.databases.now_ms())));
            }
        }
        Ok(None)
    }

    /// Fails with a precondition if a task with this id exists, in any state.
    pub(super) async fn insert(&self, task: &Task) -> Result<(), Error> {
        let absent = |collection| {
            change(
                collection,
                ChangeAction::Check {
                    id: task.id.clone(),
                    precondition: Precondition::Absent,
                },
            )
        };
        self.transact(vec![
            put(UNFINISHED, task.id.clone(), task, Precondition::Absent)?,
            absent(FINISHED)?,
            absent(DEAD)?,
        ])
        .await
    }

    /// Replaces a task and makes `changes`, all or nothing.
    pub(super) async fn replace(&self, old: &Lease, new: &Task, changes: Vec<Change>) -> Result<(), Error> {
        let (from, to, unchanged) = (
            collection_of(old.task.state),
            collection_of(new.state),
            Precondition::Revision(old.revision),
        );
        let mut all = if from == to {
            vec![put(to, new.id.clone(), new, unchanged)?]
        } else {
            vec![
                delete(from, new.id.clone(), unchanged)?,
                put(to, new.id.clone(), new, Precondition::Absent)?,
            ]
        };
        all.extend(changes);
        self.transact(all).await
    }

    pub(super) async fn code(&self, name: &ApiName, version: &Version) -> Result<Vec<u8>, Error> {
        let replaced = || Error::Unavailable(format!("the function {name} has just been replaced"));
        let text: String = parse(
            &self
                .get(CODE, &code_id(name, version)?)
                .await?
                .ok_or_else(replaced)?,
        )?;
        STANDARD
            .decode(text)
            .map_err(|error| Error::Corrupt(format!("the code of the function {name} is invalid: {error}")))
    }
}
