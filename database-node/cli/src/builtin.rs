//! Calls to a database's built-in APIs.

use pliantdb_core::protocol::{COLLECTIONS_API, SHARDS_API, ShardLeaders};
use pliantdb_core::{ApiName, Body, CollectionName, Error, Refusal, Request, Response};
use pliantdb_query::admin::{Command, FIND_API, FindRequest, FindResponse, SCHEMA_API, Stored};
use pliantdb_query::{Endpoint, Schema, SchemaErrors};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::failure::{Failure, Kind};
use crate::output::printable;
use crate::target::{TargetDatabase, execute};

fn call(database: &TargetDatabase, api: &str, body: &impl Serialize) -> Result<Result<Body, Body>, Error> {
    let request = Request::Call {
        api: api.parse()?,
        body: Body::of(body).map_err(Error::invalid)?,
    };
    match execute(database, request)? {
        Response::Called(result) => Ok(result),
        _ => Err(Error::unexpected_response()),
    }
}

/// The collections that hold documents.
pub(crate) fn collections(database: &TargetDatabase) -> Result<Vec<CollectionName>, Error> {
    if let TargetDatabase::Embedded(database) = database {
        return Ok(database.collections()?);
    }
    let names = call(database, COLLECTIONS_API, &())?.map_err(|_| Error::unexpected_response())?;
    names.read().map_err(|_| Error::unexpected_response())
}

pub(crate) fn find(database: &TargetDatabase, request: &FindRequest) -> Result<FindResponse, Failure> {
    let result = if let TargetDatabase::Embedded(database) = database {
        database.run_find(request).map(Ok)
    } else {
        call(database, FIND_API, request)
    };
    match result {
        Ok(Ok(response) | Err(response)) => read(&response),
        Err(error @ Error::Refused(Refusal::OverBudget, _)) => Err(Failure::new(
            Kind::Failed,
            error
                .to_string()
                .replace("raise maxDocuments", "raise --max-documents"),
        )),
        Err(error) => Err(error.into()),
    }
}

/// The number of shards, or 1 if the database does not report it.
pub(crate) fn shard_count(database: &TargetDatabase) -> usize {
    let response = call(database, SHARDS_API, &()).ok().and_then(Result::ok);
    let leaders = response.and_then(|body| body.read::<Option<ShardLeaders>>().ok()?);
    leaders.map_or(1, |leaders| leaders.shards.len())
}

/// Runs a schema command. `T` is the response type that the command documents.
pub(crate) fn schema_command<T: DeserializeOwned>(
    database: &TargetDatabase,
    command: &Command,
) -> Result<T, Failure> {
    match call(database, SCHEMA_API, command)? {
        Ok(response) => read(&response),
        Err(errors) => Err(refusal(&read(&errors)?)),
    }
}

/// Runs a command for tasks or functions. `T` is the response type that the command documents.
pub(crate) fn queue_command<T: DeserializeOwned>(
    database: &TargetDatabase,
    command: &pliantdb_queue::Command,
) -> Result<T, Failure> {
    if let TargetDatabase::Embedded(_) = database {
        return Err(Failure::usage(
            "tasks and functions need a running node; start it, and omit --data",
        ));
    }
    let (Ok(response) | Err(response)) = call(database, pliantdb_queue::QUEUE_API, command)?;
    read(&response)
}

/// The declared schema. `None` also if the server does not show it to the caller.
pub(crate) fn schema_if_any(database: &TargetDatabase) -> Result<Option<Schema>, Failure> {
    let stored: Option<Stored> = match call(database, SCHEMA_API, &Command::Get) {
        Ok(Ok(response)) => read(&response)?,
        Ok(Err(_)) => return Err(Error::unexpected_response().into()),
        Err(Error::Denied(_)) => None,
        Err(error) => return Err(error.into()),
    };
    Ok(stored.as_ref().map(Stored::compile).transpose()?)
}

/// The endpoint that a call reaches, if it names `version` or no version.
pub(crate) fn endpoint<'s>(
    schema: &'s Schema,
    version: Option<u32>,
    name: &ApiName,
) -> Result<&'s Endpoint, Failure> {
    let next = version.is_none().then(|| schema.newest());
    let models = [schema.model(version).map_err(Failure::usage)?]
        .into_iter()
        .chain(next);
    let endpoints: Vec<_> = models.flat_map(|model| model.endpoints()).collect();
    let found = endpoints.iter().find(|endpoint| endpoint.name() == name);
    found.copied().ok_or_else(|| {
        let mut names: Vec<_> = endpoints
            .iter()
            .map(|endpoint| endpoint.name().as_str())
            .collect();
        names.sort_unstable();
        names.dedup();
        Failure::usage(match names.as_slice() {
            [] => format!("there is no endpoint {name}; the schema declares none"),
            names => format!("there is no endpoint {name}; choose from {}", names.join(", ")),
        })
    })
}

/// The failure for a schema change that the database refused, with one line per error.
pub(crate) fn refusal(refused: &SchemaErrors) -> Failure {
    let lines = refused.errors.iter().map(|error| format!("\n  {error}"));
    let message = format!("the schema was not changed:{}", lines.collect::<String>());
    Failure::usage(printable(&message))
}

fn read<T: DeserializeOwned>(response: &Body) -> Result<T, Failure> {
    response.read().map_err(|error| {
        let message = format!("cannot read the server's response ({error}); upgrade pliant-node");
        Failure::new(Kind::Failed, printable(&message))
    })
}
