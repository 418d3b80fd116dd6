//! The `SchemaReady` condition and `status.schema`. Pure.
//!
//! Readers of the resource may lack access to the data, so neither contains the ids or values of documents.

use std::time::Duration;

use jiff::Timestamp;
use pliant_crds::{IndexStatus, InvalidDocuments, SchemaStatus};
use pliantdb_query::SchemaError;
use pliantdb_query::admin::{Progress, State, Status, ViewState};

use super::permit::Permit;
use super::planner::Desired;
use crate::nodes::{NodeError, single_line};
use crate::runtime::intervals::{RESOURCE_REQUEUE_IDLE, RESOURCE_REQUEUE_PENDING};

/// How many errors or builds a message names.
const MAX_NAMED: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    Applied,
    MigrationOpen,
    Converting,
    WaitingForWindow,
    Building,
    InvalidSchema,
    MigrationMissing,
    RollbackUnconfirmed,
    IndexFailed,
    Retrying,
}

/// The result of reconciling `spec.schema`.
pub struct Report {
    reason: Reason,
    message: String,
    pub status: Option<SchemaStatus>,
    pub requeue: Duration,
}

impl Report {
    pub(super) fn new(
        desired: &Desired,
        status: &Status,
        errors: &[SchemaError],
        permit: Permit,
        now: Timestamp,
    ) -> Self {
        let (reason, message) = if errors.is_empty() {
            describe(desired, status, permit)
        } else {
            (Reason::InvalidSchema, list(errors.iter().map(describe_error)))
        };
        let requeue = match (permit, status.state) {
            (_, State::Building) | (Permit::Unlimited | Permit::Until(_), State::Converting) => {
                RESOURCE_REQUEUE_PENDING
            }
            _ if reason == Reason::Retrying => RESOURCE_REQUEUE_PENDING,
            (Permit::NotBefore(opens), _) => opens
                .duration_since(now)
                .unsigned_abs()
                .min(RESOURCE_REQUEUE_IDLE),
            _ => RESOURCE_REQUEUE_IDLE,
        };
        Self {
            reason,
            message,
            status: Some(summary(status)),
            requeue,
        }
    }

    pub(super) fn with_warnings(mut self, warnings: &[String]) -> Self {
        if !warnings.is_empty() {
            self.message = format!(
                "{}. Warnings: {}",
                self.message,
                list(warnings.iter().map(|warning| single_line(warning)))
            );
        }
        self
    }

    pub(super) fn migration_missing(message: String, status: &Status) -> Self {
        Self {
            reason: Reason::MigrationMissing,
            message,
            status: Some(summary(status)),
            // An annotation triggers no reconciliation.
            requeue: RESOURCE_REQUEUE_PENDING,
        }
    }

    pub(super) fn rollback_unconfirmed(message: String, status: &Status) -> Self {
        Self {
            reason: Reason::RollbackUnconfirmed,
            ..Self::migration_missing(message, status)
        }
    }

    pub(super) fn retrying(error: &NodeError) -> Self {
        Self {
            reason: Reason::Retrying,
            message: format!("cannot reconcile the schema; retrying: {error}"),
            status: None,
            requeue: RESOURCE_REQUEUE_PENDING,
        }
    }

    /// Whether the database has any declared schema. `None` if its status could not be read.
    pub fn has_schema(&self) -> Option<bool> {
        self.status.as_ref().map(|status| status.version.is_some())
    }

    /// The status, reason and message of the condition.
    pub fn condition(&self) -> (&str, &str, &str) {
        let (status, reason) = match self.reason {
            Reason::Applied => ("True", "Applied"),
            Reason::MigrationOpen => ("True", "MigrationOpen"),
            Reason::Converting => ("True", "Converting"),
            Reason::WaitingForWindow => ("True", "WaitingForWindow"),
            Reason::Building => ("False", "Building"),
            Reason::InvalidSchema => ("False", "InvalidSchema"),
            Reason::MigrationMissing => ("False", "MigrationMissing"),
            Reason::RollbackUnconfirmed => ("False", "RollbackUnconfirmed"),
            Reason::IndexFailed => ("False", "IndexFailed"),
            Reason::Retrying => ("Unknown", "Retrying"),
        };
        (status, reason, &self.message)
    }
}

fn describe(desired: &Desired, status: &Status, permit: Permit) -> (Reason, String) {
    let (version, newest) = (
        status.version.unwrap_or_default(),
        status.next_version.or(status.version),
    );
    let builds = || status.indexes.iter().chain(&status.checks);
    match status.state {
        State::Failed => {
            // The error of a build can quote a document.
            let failed = builds()
                .chain(&status.conversions)
                .filter(|build| build.state == ViewState::Failed);
            let failed =
                list(failed.map(|build| format!("the {} of {} failed", build.name, build.collection)));
            let fix =
                "pliant-node schema status shows the cause. Fix the documents, then edit the spec to rebuild";
            (Reason::IndexFailed, format!("{failed}. {fix}"))
        }
        State::Building => (Reason::Building, format!("building {}", progress(builds()))),
        State::Migrating if newest == desired.version && !desired.confirms(status) => {
            let message = format!(
                "versions {version} and {} are served; set spec.schema.migration.confirmed to true to confirm the \
                 migration, or restore version {version} of spec.schema to roll it back",
                newest.unwrap_or_default()
            );
            (Reason::MigrationOpen, message)
        }
        State::Converting if newest == desired.version => {
            let (reason, conversion) = describe_conversion(status, permit);
            (reason, format!("version {version} is served; {conversion}"))
        }
        State::Ready if newest == desired.version => {
            (Reason::Applied, format!("version {version} is served"))
        }
        _ => (
            Reason::Retrying,
            "the database does not have this schema yet; retrying".into(),
        ),
    }
}

fn describe_conversion(status: &Status, permit: Permit) -> (Reason, String) {
    let progress = progress(status.conversions.iter());
    let paused = |why: &str| (Reason::WaitingForWindow, format!("paused {progress}, {why}"));
    match permit {
        Permit::Unlimited => (Reason::Converting, format!("running {progress}")),
        Permit::Until(closes) => (Reason::Converting, format!("running {progress}, until {closes}")),
        Permit::NotBefore(opens) => paused(&format!("until the next maintenance window opens at {opens}")),
        Permit::NoWindow => paused(
            "because no upcoming maintenance window allows it; add Migration to spec.maintenance.windows[].allow of the PliantCluster",
        ),
        Permit::InvalidWindows => {
            paused("because spec.maintenance of the PliantCluster is invalid; see its Degraded condition")
        }
    }
}

fn progress<'a>(builds: impl Iterator<Item = &'a Progress>) -> String {
    let running = builds.filter(|build| build.state == ViewState::Building);
    list(running.map(|build| format!("the {} of {} ({}%)", build.name, build.collection, build.percent)))
}

fn describe_error(SchemaError { field, message }: &SchemaError) -> String {
    let path = match field.as_str() {
        "schema" => "spec.schema".to_owned(),
        field => format!("spec.schema.{field}"),
    };
    // These are the two refusals that quote stored documents.
    let details = "pliant-node schema diff names the documents";
    if message.starts_with("the migration would lose data") {
        format!(
            "{path}: the migration would lose data; fix the documents or the step, or set lossy: true ({details})"
        )
    } else if let Some((_, index_and_fix)) = message.rsplit_once(" have the same key in the ") {
        format!("{path}: two documents have the same key in the {index_and_fix} ({details})")
    } else {
        format!("{path}: {message}")
    }
}

fn list(mut items: impl Iterator<Item = String>) -> String {
    let named = Vec::from_iter(items.by_ref().take(MAX_NAMED)).join("; ");
    match items.count() {
        0 => named,
        more => format!("{named}; and {more} more"),
    }
}

fn summary(status: &Status) -> SchemaStatus {
    let indexes = status.indexes.iter().map(|index| IndexStatus {
        collection: index.collection.to_string(),
        name: index.name.clone(),
        state: format!("{:?}", index.state),
        percent: index.percent.into(),
    });
    let invalid = status.invalid.iter().map(|check| InvalidDocuments {
        collection: check.collection.to_string(),
        count: check.count.try_into().unwrap_or(i64::MAX),
        complete: check.complete,
    });
    SchemaStatus {
        state: format!("{:?}", status.state),
        version: status.version.map(i64::from),
        next_version: status.next_version.map(i64::from),
        indexes: indexes.collect(),
        invalid_documents: invalid.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn report(schema: Value, status: &Status, errors: Value, permit: Permit) -> Report {
        let desired = Desired::of(&serde_json::from_value(schema).expect("an object"));
        let errors: Vec<_> = serde_json::from_value(errors).expect("errors");
        Report::new(&desired, status, &errors, permit, Timestamp::UNIX_EPOCH)
    }

    fn status(state: State, next_version: Option<u32>) -> Status {
        Status {
            state,
            version: Some(1),
            next_version,
            ..Status::default()
        }
    }

    #[test]
    fn condition_is_true_only_if_the_spec_is_served() {
        for (version, confirmed, state, next, expected) in [
            (1, false, State::Ready, None, ("True", "Applied")),
            (2, false, State::Ready, None, ("Unknown", "Retrying")),
            (2, false, State::Building, Some(2), ("False", "Building")),
            (2, false, State::Migrating, Some(2), ("True", "MigrationOpen")),
            (2, true, State::Migrating, Some(2), ("Unknown", "Retrying")),
            (1, false, State::Migrating, Some(2), ("Unknown", "Retrying")),
            (1, true, State::Converting, None, ("True", "Converting")),
        ] {
            let schema = json!({"version": version, "migration": {"confirmed": confirmed}});
            let report = report(schema, &status(state, next), json!([]), Permit::Unlimited);
            let (status, reason, _) = report.condition();
            assert_eq!((status, reason), expected);
        }
    }

    #[test]
    fn paused_conversion_names_the_next_window_and_requeues_for_it() {
        let permit = Permit::NotBefore(Timestamp::from_second(30).expect("a time"));
        let report = report(
            json!({"version": 1}),
            &status(State::Converting, None),
            json!([]),
            permit,
        );
        assert_eq!(
            (report.reason, report.requeue.as_secs()),
            (Reason::WaitingForWindow, 30)
        );
        assert!(report.message.ends_with("opens at 1970-01-01T00:00:30Z"));
    }

    #[test]
    fn errors_name_the_field_path_and_no_document() {
        let errors = json!([
            {"field": "schema", "message": "missing field `version`"},
            {"field": "migration.steps.users", "message": "the migration would lose data: in the document \"secret\", age"},
            {"field": "collections.users.indexes", "message": "the documents \"secret\" and \"b\" have the same key in the index"},
        ]);
        let message = report(json!({}), &status(State::Ready, None), errors, Permit::Unlimited).message;
        assert!(
            message.starts_with("spec.schema: missing field `version`; spec.schema.migration.steps.users: ")
        );
        assert!(!message.contains("secret"), "{message}");
    }

    #[test]
    fn failed_index_and_invalid_documents_are_reported_without_values() {
        let index = json!([{"collection": "users", "name": "index [age]", "state": "Failed", "documents": 0, "percent": 0, "error": "secret"}]);
        let example =
            json!({"id": "secret", "errors": [{"field": "age", "message": "secret"}], "losesData": false});
        let invalid = json!([{"collection": "users", "count": 7, "complete": true, "examples": [example]}]);
        let status = Status {
            indexes: serde_json::from_value(index).expect("progress"),
            invalid: serde_json::from_value(invalid).expect("checks"),
            ..status(State::Failed, None)
        };
        let report = report(json!({"version": 1}), &status, json!([]), Permit::Unlimited);
        assert!(report.message.starts_with("the index [age] of users failed"));
        assert!(
            !json!([report.message, report.status])
                .to_string()
                .contains("secret")
        );
        assert_eq!(report.status.expect("a status").invalid_documents[0].count, 7);
    }

    #[test]
    fn database_is_not_ready_until_its_first_schema_applies() {
        use crate::controllers::database::status::{self as resource, Outcome};

        let database = json!({"metadata": {}, "spec": {"cluster": "shop", "schema": {}}});
        let mut database: pliant_crds::PliantDatabase =
            serde_json::from_value(database).expect("a PliantDatabase");
        let explanation = json!({"database": "orders", "placement": {}, "replicationFactor": 3, "satisfied": true, "nodes": []});
        let outcome = Outcome::Applied(serde_json::from_value(explanation).expect("an explanation"));
        let typo = json!([{"field": "schema", "message": "unknown field"}]);
        let refused = |status: &Status| report(json!({}), status, typo.clone(), Permit::Unlimited);
        let unreadable = || Report::retrying(&NodeError::Refused("busy".into()));
        for (report, reason) in [
            (refused(&Status::default()), "SchemaNotApplied"),
            (unreadable(), "SchemaNotApplied"),
            (refused(&status(State::Ready, None)), "Applied"),
            (unreadable(), "Applied"),
        ] {
            let status = resource::status(&database, &outcome, Some(&report), None, Timestamp::UNIX_EPOCH);
            assert_eq!(status.conditions[0].reason, reason);
            database.status = Some(status);
        }
    }
}
