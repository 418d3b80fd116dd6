//! The state of a schema's views, of its migration, and of the stored documents.

use pliantdb_core::{
    CollectionName, Error, Freshness, Key as _, KeySelection, Order, Query, Request, Response,
    ViewDefinition, ViewStatus,
};
use serde::{Deserialize, Serialize};

use super::{Check, Host, InvalidDocument};
use crate::limits::MAX_ITEMS;
use crate::schema::Schema;
use crate::schema::shard_key::SHARD_BY_VIEW;
use crate::schema::views::{CONVERSION_VIEW, INVALID_VIEW};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    pub state: State,
    /// The version of clients that name none.
    pub version: Option<u32>,
    /// The version of the open migration.
    pub next_version: Option<u32>,
    pub indexes: Vec<Progress>,
    /// The checks of stored documents that are still running.
    pub checks: Vec<Progress>,
    /// The conversions of stored documents that are not finished.
    pub conversions: Vec<Progress>,
    /// When the conversions pause, in milliseconds since the Unix epoch. It can be in the past.
    pub convert_until: Option<u64>,
    /// The collections with documents that do not fit the newest version. That includes the duplicates of a failed unique index,
    /// and the documents that lack the target of a reference that the open migration adds.
    pub invalid: Vec<Check>,
}

/// The first of these that applies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// The database has no declared schema.
    #[default]
    Undeclared,
    /// An index could not be built.
    Failed,
    /// Indexes are being built or documents checked. Endpoints are served meanwhile.
    Building,
    /// A migration is open, and can be confirmed or rolled back.
    Migrating,
    /// Stored documents are being rewritten after a migration.
    Converting,
    Ready,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ViewState {
    Building,
    Ready,
    Failed,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub collection: CollectionName,
    /// Such as `index [country]`.
    pub name: String,
    pub state: ViewState,
    /// The documents processed so far, while building.
    pub documents: u64,
    /// An estimate from the finished slots.
    pub percent: u8,
    pub error: Option<String>,
}

impl Status {
    pub(super) fn is_converting(&self) -> bool {
        !self.conversions.is_empty()
    }
}

pub(super) fn read(host: &dyn Host, schema: Option<&Schema>) -> Result<Status, Error> {
    let Some(schema) = schema else {
        return Ok(Status::default());
    };
    let mut status = Status {
        version: Some(schema.current().version()),
        next_version: schema.record.next.as_ref().map(|next| next.definition.version),
        ..Status::default()
    };
    for view in schema.views() {
        let progress = progress(host, schema, &view)?;
        match (view.name.as_str(), progress.state) {
            (INVALID_VIEW, ViewState::Ready) => status
                .invalid
                .extend(Some(invalid(host, &view)?).filter(|check| check.count > 0)),
            (INVALID_VIEW, _) => status.checks.push(progress),
            (CONVERSION_VIEW, ViewState::Ready) | (SHARD_BY_VIEW, _) => {}
            (CONVERSION_VIEW, _) => status.conversions.push(progress),
            _ => status.indexes.push(progress),
        }
    }
    status.convert_until = schema
        .record
        .conversion
        .as_ref()
        .filter(|_| status.is_converting())
        .and_then(|conversion| conversion.until);
    let has = |state| {
        status
            .indexes
            .iter()
            .chain(&status.checks)
            .any(|progress| progress.state == state)
    };
    status.state = match () {
        () if has(ViewState::Failed)
            || status
                .conversions
                .iter()
                .any(|progress| progress.state == ViewState::Failed) =>
        {
            State::Failed
        }
        () if has(ViewState::Building) => State::Building,
        () if status.next_version.is_some() => State::Migrating,
        () if status.is_converting() => State::Converting,
        () => State::Ready,
    };
    Ok(status)
}

fn progress(host: &dyn Host, schema: &Schema, view: &ViewDefinition) -> Result<Progress, Error> {
    let collection = view.collection.clone();
    let (state, documents, percent, error) = match host.execute(Request::ViewStatus {
        collection: collection.clone(),
        view: view.name.clone(),
    })? {
        Response::ViewStatus(ViewStatus::Ready) => (ViewState::Ready, 0, 100, None),
        Response::ViewStatus(ViewStatus::Failed(reason)) => (ViewState::Failed, 0, 0, Some(reason)),
        Response::ViewStatus(ViewStatus::Building {
            documents,
            slots_done,
            slots,
            ..
        }) => (
            ViewState::Building,
            documents,
            (u32::from(slots_done) * 100 / u32::from(slots.max(1))).min(99) as u8,
            None,
        ),
        _ => return Err(Error::unexpected_response()),
    };
    let other = if view.name.as_str() == INVALID_VIEW {
        "check"
    } else {
        "conversion"
    };
    let name = schema
        .index(&collection, &view.name)
        .map_or_else(|| other.to_owned(), ToString::to_string);
    Ok(Progress {
        collection,
        name,
        state,
        documents,
        percent,
        error,
    })
}

fn invalid(host: &dyn Host, view: &ViewDefinition) -> Result<Check, Error> {
    let query = Query {
        collection: view.collection.clone(),
        view: view.name.clone(),
        keys: KeySelection::All,
        order: Order::Ascending,
        limit: Some(MAX_ITEMS),
        after: None,
        freshness: Freshness::Stale,
    };
    let Response::Rows(rows) = host.execute(Request::Query {
        query,
        with_documents: false,
    })?
    else {
        return Err(Error::unexpected_response());
    };
    let mut check = Check {
        complete: rows.next.is_none(),
        ..Check::new(&view.collection)
    };
    for row in rows.iter() {
        let id = String::from_utf8_lossy(row.id).parse().map_err(Error::invalid)?;
        check.add(InvalidDocument {
            id,
            errors: serde_json::from_slice(row.value).map_err(Error::invalid)?,
            loses_data: row.key == false.encoded(),
        });
    }
    Ok(check)
}
