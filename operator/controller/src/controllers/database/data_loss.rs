//! Holds a resource whose data is gone, until its owner confirms that. Pure.

use jiff::Timestamp;
use kube::ResourceExt;
use pliant_crds::{PliantCluster, PliantDatabase};

use crate::runtime::connection::NotReady;

pub(super) const REASON: &str = "DataLost";
/// Its value is the time since which the rule has not been applied, so that it cannot confirm a later loss.
const ACCEPT_ANNOTATION: &str = "pliantdb.dev/accept-data-loss";

/// What has happened to a database that has existed before, and is missing or has been replaced.
pub(super) fn detect(database: &PliantDatabase, cluster: &PliantCluster, is_missing: bool) -> Option<String> {
    let (before, name) = (database.status.as_ref()?, database.subject().name);
    // Version 0.1.1 records no cluster id.
    let was_ready = before
        .conditions
        .iter()
        .any(|found| found.type_ == "Ready" && found.status == "True");
    let id = cluster.status.as_ref().and_then(|status| status.cluster.as_ref());
    let is_new_cluster = before
        .cluster_id
        .as_ref()
        .zip(id)
        .is_some_and(|(before, id)| before != id);
    let problem = if is_missing && (before.cluster_id.is_some() || was_ready) {
        "is missing"
    } else if is_new_cluster && !cluster.is_from_backup() && database.spec.bootstrap.is_none() {
        // The nodes create the default database themselves, and an application can create others.
        "is now in a new cluster that was not restored from a backup, so it may be empty"
    } else {
        return None;
    };
    Some(format!("the database {name} {problem}"))
}

/// The obstacle until the owner accepts `loss`. `now` must be the time that the conditions get.
pub(super) fn hold(database: &PliantDatabase, loss: &str, now: Timestamp) -> Option<NotReady> {
    let mut conditions = database.status.iter().flat_map(|status| &status.conditions);
    let unapplied = conditions.find(|found| found.type_ == "Placed" && found.status == "Unknown");
    let since = unapplied.map_or(now, |found| found.last_transition_time.0);
    let since = since.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    (database.annotations().get(ACCEPT_ANNOTATION) != Some(&since)).then(|| {
        let message = format!(
            "{loss}. To get its data back, suspend the backup schedules and restore an earlier backup. To continue without \
             that data, run: kubectl annotate --overwrite pliantdatabase {} -n {} {ACCEPT_ANNOTATION}={since}",
            database.name_any(),
            database.namespace().unwrap_or_default()
        );
        (REASON, message)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::samples;

    #[test]
    fn only_a_database_that_existed_and_was_not_restored_is_lost() {
        for (seen_in, is_missing, is_restored, is_lost) in [
            (None, true, false, false),
            (Some("current"), false, false, false),
            (Some("current"), true, false, true),
            (Some("earlier"), false, false, true),
            (Some("earlier"), false, true, false),
            (Some("earlier"), true, true, true),
        ] {
            let database =
                json!({"metadata": {}, "spec": {"cluster": "shop"}, "status": {"clusterId": seen_in}});
            let database = serde_json::from_value(database).expect("a PliantDatabase");
            let mut cluster = samples::cluster();
            cluster.status.get_or_insert_default().cluster = Some("current".into());
            let bootstrap = serde_json::from_value(json!({"backup": {"source": {}}}));
            cluster.spec.bootstrap = bootstrap.ok().filter(|_| is_restored);
            assert_eq!(detect(&database, &cluster, is_missing).is_some(), is_lost);
        }
    }

    #[test]
    fn annotation_accepts_only_the_loss_that_it_names() {
        let is_held = |placed: &str, since: &str| {
            let condition = json!({"type": "Placed", "status": placed, "reason": "x", "message": "", "lastTransitionTime": since});
            let metadata = json!({"annotations": {ACCEPT_ANNOTATION: "2027-01-01T00:00:00Z"}});
            let database = json!({"metadata": metadata, "spec": {"cluster": "shop"}, "status": {"conditions": [condition]}});
            let database = serde_json::from_value(database).expect("a PliantDatabase");
            hold(&database, "lost", Timestamp::UNIX_EPOCH).is_some()
        };
        assert!(!is_held("Unknown", "2027-01-01T00:00:00Z"));
        assert!(is_held("True", "2027-01-01T00:00:00Z"));
        assert!(is_held("Unknown", "2027-01-02T00:00:00Z"));
    }
}
