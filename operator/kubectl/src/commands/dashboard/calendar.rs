//! The maintenance windows of a PliantCluster, for one page of the dashboard's calendar.

use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use pliant_crds::{CapacitySummary, Exclusion, MaintenanceWindow, PendingOperation, PliantCluster};
use pliant_maintenance::Maintenance;
use serde::Serialize;

use crate::commands::decision;

/// Six weeks, and a day for changes of the clocks.
const PAGE: SignedDuration = SignedDuration::from_hours(43 * 24);

/// Enough for an hourly window.
const MAX_OPENINGS: usize = 1_100;

#[derive(Debug, Serialize)]
pub(super) struct Calendar {
    cluster: String,
    namespace: Option<String>,
    windows: Vec<MaintenanceWindow>,
    exclusions: Vec<Exclusion>,
    openings: Vec<Opening>,
    /// Whether the page has more openings than are listed.
    truncated: bool,
    operations: Vec<PendingOperation>,
    capacity: Option<CapacitySummary>,
    /// Why the windows are invalid.
    errors: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Opening {
    opens: Option<Timestamp>,
    closes: Option<Timestamp>,
    windows: Vec<String>,
}

impl Calendar {
    /// The page that starts at `from`. It omits past openings, because the windows may have been different then.
    pub(super) fn new(cluster: &PliantCluster, from: Timestamp, now: Timestamp) -> Self {
        let spec = cluster.spec.maintenance.as_ref();
        let (maintenance, errors) = match spec.map(Maintenance::from_spec).transpose() {
            Ok(maintenance) => (maintenance.unwrap_or_default(), Vec::new()),
            Err(errors) => (
                Maintenance::default(),
                errors.iter().map(ToString::to_string).collect(),
            ),
        };
        let (start, end) = (from.max(now), from.checked_add(PAGE).unwrap_or(Timestamp::MAX));
        let mut openings = maintenance
            .openings(None, start)
            .take_while(|opening| start < end && opening.opens.is_none_or(|opens| opens < end))
            .map(|opening| Opening {
                opens: opening.opens,
                closes: opening.closes,
                windows: opening.windows,
            });
        Self {
            cluster: cluster.name_any(),
            namespace: cluster.namespace(),
            windows: spec.map(|spec| spec.windows.clone()).unwrap_or_default(),
            exclusions: spec.map(|spec| spec.exclusions.clone()).unwrap_or_default(),
            openings: openings.by_ref().take(MAX_OPENINGS).collect(),
            truncated: openings.next().is_some(),
            operations: decision::pending_operations(cluster).to_vec(),
            capacity: cluster.status.as_ref().and_then(|status| status.capacity.clone()),
            errors,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The page that starts at `from`, on 14 December 2026.
    fn calendar(start: &str, from: &str) -> Calendar {
        let cluster = json!({
            "apiVersion": "pliantdb.dev/v1alpha1", "kind": "PliantCluster", "metadata": {"name": "shop"},
            "spec": {"storage": {"size": "1Gi"}, "maintenance": {
                "windows": [{"name": "nights", "start": start, "duration": "1m"}],
                "exclusions": [{"from": "2026-12-24T00:00:00Z", "to": "2026-12-28T00:00:00Z"}],
            }},
        });
        let [from, now] = [from, "2026-12-14"].map(|day| format!("{day}T00:00:00Z").parse().unwrap());
        Calendar::new(&serde_json::from_value(cluster).unwrap(), from, now)
    }

    #[test]
    fn page_omits_past_and_excluded_openings() {
        let page = calendar("0 2 * * SAT", "2026-11-30");
        let opens = page
            .openings
            .iter()
            .map(|opening| opening.opens.unwrap().to_string());
        assert_eq!(
            Vec::from_iter(opens),
            [
                "2026-12-19T02:00:00Z",
                "2027-01-02T02:00:00Z",
                "2027-01-09T02:00:00Z"
            ]
        );
        assert!(!page.truncated);
        assert!(calendar("0 2 * * SAT", "2026-06-01").openings.is_empty());
    }

    #[test]
    fn frequent_window_is_truncated() {
        let page = calendar("*/2 * * * *", "2026-11-30");
        assert_eq!((page.openings.len(), page.truncated), (MAX_OPENINGS, true));
    }

    #[test]
    fn invalid_window_is_reported() {
        let page = calendar("sometimes", "2026-11-30");
        assert_eq!((page.openings.len(), page.errors.len()), (0, 1));
    }
}
