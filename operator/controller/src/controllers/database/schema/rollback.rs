//! Holds the rollback of an open migration until the owner confirms it. Pure.
//!
//! A rollback deletes the values that only the new version has. A reverted commit or a stale manifest must not do that.

use kube::ResourceExt;
use pliant_crds::PliantDatabase;
use pliantdb_query::admin::Status;

use super::planner::Desired;

/// `VERSION-GENERATION` names the abandoned version and the spec that abandons it, so that it cannot confirm a later rollback.
const CONFIRM_ANNOTATION: &str = "pliantdb.dev/confirm-rollback";

/// Why the spec's rollback waits, and how to continue.
pub(super) fn obstacle(database: &PliantDatabase, desired: &Desired, status: &Status) -> Option<String> {
    let (old, new) = (status.version?, status.next_version?);
    let rollback = format!("{new}-{}", database.metadata.generation.unwrap_or_default());
    let is_confirmed = database.annotations().get(CONFIRM_ANNOTATION) == Some(&rollback);
    (desired.version == Some(old) && !is_confirmed).then(|| {
        format!(
            "spec.schema.version is {old}, but the migration to version {new} is open, and a rollback deletes the values that \
             only version {new} has. Both versions are still served. Apply version {new} again, or roll back with: kubectl \
             annotate --overwrite pliantdatabase {} -n {} {CONFIRM_ANNOTATION}={rollback}",
            database.name_any(),
            database.namespace().unwrap_or_default()
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reverted_spec_rolls_back_only_with_its_own_confirmation() {
        let held = |version: u32, next_version, generation: i64| {
            let metadata = json!({"generation": generation, "annotations": {CONFIRM_ANNOTATION: "2-7"}});
            let database =
                json!({"metadata": metadata, "spec": {"cluster": "shop", "schema": {"version": version}}});
            let database: PliantDatabase = serde_json::from_value(database).expect("a PliantDatabase");
            let status = Status {
                version: Some(1),
                next_version,
                ..Status::default()
            };
            obstacle(&database, &Desired::of(database.spec.schema.as_ref()?), &status)
        };
        assert!(held(1, Some(2), 9).is_some_and(|message| message.ends_with("=2-9")));
        assert!(held(1, Some(3), 7).is_some());
        assert_eq!(held(1, Some(2), 7), None, "confirmed");
        assert_eq!(held(2, Some(2), 9), None, "the migration's own spec");
        assert_eq!(held(1, None, 9), None, "no migration");
    }
}
