//! Multi-document transactions.

use axum::extract::Request;
use axum::response::Response;
use pliantdb_core::{
    Change, ChangeAction, ChangeOutcome, DocumentId, Precondition, Request as DatabaseRequest,
    Response as DatabaseResponse, Revision,
};
use serde_json::{Value, json};

use crate::protocol::http::Problem;
use crate::protocol::http::exchange::{Exchange, unexpected};
use crate::protocol::http::request::body;
use crate::protocol::http::request::json::{self, Object};

/// `POST /v1/{db}/_transaction`
pub(crate) async fn transact(exchange: Exchange, request: Request) -> Result<Response, Problem> {
    let database = exchange.database()?;
    let (text, memory) = body::text(exchange.uploader(), request).await?;
    // Parsing a large body would block a runtime thread for too long.
    let changes = match text.len() {
        ..=crate::limits::memory::SMALL => read(&text),
        _ => tokio::task::spawn_blocking(move || read(&text))
            .await
            .map_err(|_| Problem::from(pliantdb_core::Error::Closed))?,
    }?;
    let ids: Vec<_> = changes.iter().map(|change| id(&change.action).cloned()).collect();
    let response = exchange
        .write(database, DatabaseRequest::Transact(changes), Some(memory))
        .await
        .map_err(|problem| with_index(problem, &ids))?;
    match response {
        DatabaseResponse::Transacted(outcomes) => {
            let outcomes: Vec<_> = outcomes.iter().map(outcome).collect();
            exchange.json(json!({ "outcomes": outcomes }).to_string())
        }
        _ => Err(unexpected()),
    }
}

/// Adds the index of the failed change, if the problem's id identifies exactly one.
fn with_index(problem: Problem, ids: &[Option<DocumentId>]) -> Problem {
    let Some(id) = problem.member("id").and_then(Value::as_str) else {
        return problem;
    };
    let has_id = |other: &&Option<DocumentId>| other.as_ref().is_some_and(|other| other.as_str() == id);
    match ids.iter().filter(has_id).count() {
        1 => match ids.iter().position(|other| has_id(&other)) {
            Some(index) => problem.with("index", index),
            None => problem,
        },
        _ => problem,
    }
}

fn id(action: &ChangeAction) -> Option<&DocumentId> {
    match action {
        ChangeAction::Insert { id, .. } => id.as_ref(),
        ChangeAction::Put { id, .. } | ChangeAction::Delete { id, .. } | ChangeAction::Check { id, .. } => {
            Some(id)
        }
    }
}

fn outcome(outcome: &ChangeOutcome) -> Value {
    match outcome {
        ChangeOutcome::Written {
            id,
            revision,
            created,
        } => json!({
            "outcome": if *created { "created" } else { "updated" },
            "id": id,
            "revision": revision.to_string(),
        }),
        ChangeOutcome::Deleted => json!({ "outcome": "deleted" }),
        ChangeOutcome::Checked => json!({ "outcome": "checked" }),
    }
}

/// Parses a transaction body.
fn read(text: &str) -> Result<Vec<Change>, Problem> {
    let changes = json::array("", text)?.into_iter().enumerate();
    changes
        .map(|(at, json)| {
            let change = Object::read(format!("[{at}]"), json.get())?;
            let (kind, mut change) = change.only(&["insert", "update", "overwrite", "delete", "check"])?;
            let read = read_change(kind, &mut change)?;
            change.finish()?;
            Ok(read)
        })
        .collect()
}

fn read_change(kind: &str, change: &mut Object<'_>) -> Result<Change, Problem> {
    let collection = change.string("collection")?;
    let collection = change.required("collection", collection)?;
    let id: Option<DocumentId> = change.string("id")?;
    if kind == "insert" {
        let body = change.body("body")?;
        let body = change.required("body", body)?;
        let action = ChangeAction::Insert { id, body };
        return Ok(Change { collection, action });
    }
    let id = change.required("id", id)?;
    let action = match kind {
        "update" | "overwrite" => {
            let body = change.body("body")?;
            ChangeAction::Put {
                id,
                body: change.required("body", body)?,
                precondition: match kind {
                    "update" => revision(change)?.map_or(Precondition::Exists, Precondition::Revision),
                    _ => Precondition::None,
                },
            }
        }
        "delete" => ChangeAction::Delete {
            id,
            precondition: revision(change)?.map_or(Precondition::None, Precondition::Revision),
        },
        _ => ChangeAction::Check {
            id,
            precondition: check(change)?,
        },
    };
    Ok(Change { collection, action })
}

fn revision(change: &mut Object<'_>) -> Result<Option<Revision>, Problem> {
    let Some(text) = change.string::<String>("revision")? else {
        return Ok(None);
    };
    let revision = text.parse();
    let invalid =
        |error: pliantdb_core::InvalidRevision| change.invalid("revision", &text, error.to_string());
    revision.map(Some).map_err(invalid)
}

/// Parses the precondition of a `check`: a revision, or whether the document exists.
fn check(change: &mut Object<'_>) -> Result<Precondition, Problem> {
    match (revision(change)?, change.flag("exists")?) {
        (Some(revision), None) => Ok(Precondition::Revision(revision)),
        (None, Some(true)) => Ok(Precondition::Exists),
        (None, Some(false)) => Ok(Precondition::Absent),
        _ => Err(change.invalid(
            "exists",
            "",
            "a check needs either the expected revision, or exists: true or false",
        )),
    }
}

#[cfg(test)]
mod tests {
    use pliantdb_core::{Change, ChangeAction};

    use super::read;

    #[test]
    fn preserves_bodies_verbatim() {
        let deep = "[".repeat(128) + &"]".repeat(128);
        for body in [" {\"x\": 1.50, \"x\": 2} ", &deep] {
            let text = format!("[{{\"insert\": {{\"collection\": \"c\", \"body\": {body}}}}}]");
            let changes = read(&text).unwrap();
            let [
                Change {
                    action: ChangeAction::Insert { body: read, .. },
                    ..
                },
            ] = changes.as_slice()
            else {
                panic!("{changes:?}");
            };
            assert_eq!(read.as_str(), body.trim());
        }
    }

    #[test]
    fn fuzz_transaction() {
        let seeds = [
            r#"[{"insert": {"collection": "c", "id": "a", "body": {"x": [1.5, "é"]}}}]"#,
            r#"[{"update": {"collection": "c", "id": "a", "body": 1, "revision": "0190f2a4c1d30000"}}, {"delete": {"collection": "c", "id": "b"}}]"#,
            r#"[{"overwrite": {"collection": "c", "id": "a", "body": null}}, {"check": {"collection": "c", "id": "b", "exists": false}}]"#,
        ];
        let seeds = seeds.map(|seed| seed.as_bytes().to_vec());
        bolero::check!()
            .with_iterations(pliantdb_fuzzing::RUNS)
            .with_type()
            .for_each(|input| {
                let bytes = pliantdb_fuzzing::bytes(input, &seeds);
                if let Ok(text) = str::from_utf8(&bytes) {
                    let _ = read(text);
                }
            });
    }
}
