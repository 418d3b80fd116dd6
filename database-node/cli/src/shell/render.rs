//! Renders responses as text or JSON.

use pliantdb_core::{
    ChangeKind, ChangeOutcome, ChangesPage, Document, DocumentId, KeyOutcome, KeyPage, KeyStatus, Message,
    Request, Response, Rows, key_json,
};
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;

use crate::failure::{Failure, Kind};
use crate::output::{Output, Row, one_line};

/// One line of JSON output. Values stay raw, so that numbers keep all their digits.
#[derive(Default, Serialize)]
struct JsonLine<'s> {
    #[serde(skip_serializing_if = "Option::is_none")]
    done: Option<&'s str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<&'s str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'s str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    document: Option<Box<JsonLine<'s>>>,
}

fn raw(json: &str) -> Result<Option<Box<RawValue>>, Failure> {
    let value = RawValue::from_string(one_line(json));
    value
        .map(Some)
        .map_err(|error| Failure::new(Kind::Failed, format!("the response is not valid JSON: {error}")))
}

fn value(json: &str) -> Result<JsonLine<'static>, Failure> {
    Ok(JsonLine {
        value: raw(json)?,
        ..JsonLine::default()
    })
}

fn document_json(document: &Document) -> Result<JsonLine<'_>, Failure> {
    Ok(JsonLine {
        id: Some(document.id.as_str()),
        revision: Some(document.revision.to_string()),
        body: raw(document.body.as_str())?,
        ..JsonLine::default()
    })
}

fn document_row(document: &Document) -> Result<Row, Failure> {
    let cells = [
        document.id.as_str().to_owned(),
        document.revision.to_string(),
        one_line(document.body.as_str()),
    ];
    Row::new(cells, &document_json(document)?)
}

/// Prints a response. Fails if a requested document or key does not exist.
pub(super) fn print(request: &Request, response: &Response, out: Output) -> Result<(), Failure> {
    match response {
        Response::Documents(found) => {
            documents(found, out)?;
            match request {
                Request::Get { ids, .. } => ensure_all_found(ids, found),
                _ => Ok(()),
            }
        }
        Response::Page(page) => documents(&page.documents, out),
        Response::Transacted(outcomes) => outcomes
            .iter()
            .try_for_each(|outcome| change_outcome(outcome, out)),
        Response::Rows(rows) => entries(rows, out),
        Response::Groups(groups) => {
            let rows = groups.iter().map(|group| {
                let value = text(&group.value)?;
                let json = JsonLine {
                    key: raw(&key(&group.key))?,
                    value: raw(value)?,
                    ..JsonLine::default()
                };
                Row::new([key(&group.key), value.to_owned()], &json)
            });
            match (request, groups.as_slice()) {
                (Request::Reduce(_), [all]) => {
                    let json = text(&all.value)?;
                    out.result(json, &value(json)?)
                }
                _ => out.rows(["KEY", "VALUE"], rows.collect::<Result<Vec<_>, _>>()?),
            }
        }
        Response::ViewStatus(status) => out.result(&format!("{status:?}"), status),
        Response::Count(count) => out.result(&count.to_string(), &json!({"count": count})),
        Response::Value(Some(json)) => out.result(json.as_str(), &value(json.as_str())?),
        Response::Value(None) => Err(Failure::new(Kind::Failed, "key not found")),
        Response::Keys(page) => keys(page, out),
        Response::Key(outcome) => key_outcome(outcome, out),
        Response::Changes(page) => changes(page, out),
        Response::Called(Ok(response)) => out.untrusted_result(response.as_str(), &value(response.as_str())?),
        Response::Called(Err(error)) => Err(Failure::new(
            Kind::Failed,
            format!("the API returned an error: {}", error.as_str()),
        )),
    }
}

pub(super) fn documents(found: &[Document], out: Output) -> Result<(), Failure> {
    let rows: Vec<_> = found.iter().map(document_row).collect::<Result<_, _>>()?;
    out.rows(["ID", "REVISION", "DOCUMENT"], rows)
}

fn ensure_all_found(ids: &[DocumentId], found: &[Document]) -> Result<(), Failure> {
    let missing = ids
        .iter()
        .filter(|id| found.iter().all(|document| document.id != **id));
    let missing: Vec<_> = missing.map(|id| format!("{id:?}")).collect();
    match missing.as_slice() {
        [] => Ok(()),
        missing => Err(Failure::new(
            Kind::Failed,
            format!("document not found: {}", missing.join(", ")),
        )),
    }
}

fn change_outcome(outcome: &ChangeOutcome, out: Output) -> Result<(), Failure> {
    match outcome {
        ChangeOutcome::Written {
            id,
            revision,
            created,
        } => {
            let action = if *created { "created" } else { "updated" };
            out.result(
                &format!("{action} {id} at revision {revision}"),
                &json!({"done": action, "id": id.as_str(), "revision": revision.to_string()}),
            )
        }
        ChangeOutcome::Deleted => out.result("deleted", &json!({"done": "deleted"})),
        ChangeOutcome::Checked => out.result("checked", &json!({"done": "checked"})),
    }
}

pub(super) fn entries(rows: &Rows, out: Output) -> Result<(), Failure> {
    let with_documents = !rows.documents.is_empty();
    let mut table_rows = Vec::with_capacity(rows.len());
    for row in rows.iter() {
        let (id, value) = (text(row.id)?, text(row.value)?);
        let document = rows.documents.iter().find(|document| document.id.as_str() == id);
        let json = JsonLine {
            key: raw(&key(row.key))?,
            id: Some(id),
            value: raw(value)?,
            document: document.map(document_json).transpose()?.map(Box::new),
            ..JsonLine::default()
        };
        let document = document
            .map(|document| one_line(document.body.as_str()))
            .unwrap_or_default();
        table_rows.push(Row::new(
            [key(row.key), id.to_owned(), value.to_owned(), document],
            &json,
        )?);
    }
    if with_documents {
        out.rows(["KEY", "ID", "VALUE", "DOCUMENT"], table_rows)
    } else {
        out.rows(
            ["KEY", "ID", "VALUE"],
            table_rows.into_iter().map(Row::without_last),
        )
    }
}

fn text(bytes: &[u8]) -> Result<&str, Failure> {
    str::from_utf8(bytes)
        .map_err(|error| Failure::new(Kind::Failed, format!("the response is not valid UTF-8: {error}")))
}

/// Decodes a view key to JSON.
fn key(encoded: &[u8]) -> String {
    key_json::write(encoded).unwrap_or_else(|| "null".to_owned())
}

pub(super) fn keys(page: &KeyPage, out: Output) -> Result<(), Failure> {
    let rows = page.keys.iter().map(|(key, value)| {
        let json = JsonLine {
            key: raw(&json!(key.as_str()).to_string())?,
            value: raw(value.as_str())?,
            ..JsonLine::default()
        };
        Row::new([key.as_str().to_owned(), one_line(value.as_str())], &json)
    });
    out.rows(["KEY", "VALUE"], rows.collect::<Result<Vec<_>, _>>()?)
}

fn key_outcome(outcome: &KeyOutcome, out: Output) -> Result<(), Failure> {
    let action = match outcome.status {
        KeyStatus::Created => "created",
        KeyStatus::Updated => "updated",
        KeyStatus::Deleted => "deleted",
        KeyStatus::Unchanged => "unchanged",
    };
    let value = outcome.current.as_ref().map(|value| one_line(value.as_str()));
    let text = match &value {
        Some(value) => format!("{action}: {value}"),
        None => action.to_owned(),
    };
    let json = JsonLine {
        done: Some(action),
        value: value.map(|value| raw(&value)).transpose()?.flatten(),
        ..JsonLine::default()
    };
    out.result(&text, &json)
}

/// Prints one line per change.
pub(super) fn changes(page: &ChangesPage, out: Output) -> Result<(), Failure> {
    for transaction in &page.transactions {
        let revision = transaction.revision().to_string();
        for change in &transaction.changes {
            let (collection, id) = (change.collection.as_str(), change.id.as_str());
            let kind = match change.kind {
                ChangeKind::Inserted => "inserted",
                ChangeKind::Updated => "updated",
                ChangeKind::Deleted => "deleted",
            };
            out.result(
                &format!("{revision}\t{kind}\t{collection}\t{id}"),
                &json!({"revision": revision, "change": kind, "collection": collection, "id": id}),
            )?;
        }
    }
    Ok(())
}

pub(super) fn message(message: &Message, out: Output) -> Result<(), Failure> {
    let (topic, payload) = (message.topic.as_str(), message.payload.as_str());
    let json = JsonLine {
        topic: Some(topic),
        value: raw(payload)?,
        ..JsonLine::default()
    };
    out.result(&format!("{topic}\t{}", one_line(payload)), &json)
}
