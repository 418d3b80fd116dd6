//! Detects that the data of a database is gone. Pure.

use pliant_crds::{PliantCluster, PliantDatabase};

/// The warning for a database that has existed before, and is missing or has been replaced.
pub(super) fn warning(
    database: &PliantDatabase,
    cluster: &PliantCluster,
    is_missing: bool,
) -> Option<String> {
    let (before, name) = (database.status.as_ref()?, database.database_name());
    // Version 0.1.1 records no cluster id.
    let was_ready = before
        .conditions
        .iter()
        .any(|found| found.type_ == "Ready" && found.status == "True");
    let id = cluster.status.as_ref()?.cluster.as_ref()?;
    let is_new_cluster = before.cluster_id.as_ref().is_some_and(|before| before != id);
    let problem = if is_missing && (before.cluster_id.is_some() || was_ready) {
        "is missing, and is being created again empty"
    } else if is_new_cluster && !cluster.is_from_backup() && database.spec.bootstrap.is_none() {
        // The nodes create the default database themselves, and an application can create others.
        "is now in a new cluster that was not restored from a backup, so it may be empty"
    } else {
        return None;
    };
    Some(format!(
        "the database {name} {problem}. To get its data back, suspend the backup schedules and restore an earlier backup"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::samples;

    #[test]
    fn only_a_database_that_existed_and_was_not_restored_warns() {
        for (seen_in, is_missing, is_restored, warns) in [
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
            assert_eq!(warning(&database, &cluster, is_missing).is_some(), warns);
        }
    }
}
