//! Matches `spec.maintenance.decisions` to operations. Pure.
//!
//! Operations are numbered per cluster, and a decision can stay in Git after its cluster is gone. The name that the status
//! publishes therefore ends with a hash of the PliantCluster's UID.

use pliant_crds::{Decision, PliantCluster};

use crate::runtime::fingerprint::fingerprint;

const HASH_DIGITS: usize = 6;

/// The decisions of one cluster.
#[derive(Clone, Debug, Default)]
pub struct Decisions {
    entries: Vec<Decision>,
    /// With its hyphen.
    suffix: String,
}

impl Decisions {
    /// Decisions that name operations without a suffix.
    pub(super) fn unbound(entries: &[Decision]) -> Self {
        Self {
            entries: entries.to_vec(),
            suffix: String::new(),
        }
    }

    pub fn of(cluster: &PliantCluster) -> Self {
        let hash = fingerprint(&cluster.metadata.uid);
        let maintenance = cluster.spec.maintenance.as_ref();
        Self {
            entries: maintenance
                .map(|given| given.decisions.clone())
                .unwrap_or_default(),
            suffix: format!("-{}", hash.get(..HASH_DIGITS).unwrap_or(&hash)),
        }
    }

    /// The name of an operation in the status.
    pub fn published_name(&self, operation: &str) -> String {
        format!("{operation}{}", self.suffix)
    }

    /// The decision about an operation. An approval needs the published name. Of one with another suffix, only
    /// `notBefore` remains, as a deferral.
    pub fn find(&self, operation: &str) -> Option<Decision> {
        let published = self.published_name(operation);
        if let Some(exact) = self
            .entries
            .iter()
            .find(|decision| decision.operation == published)
        {
            return Some(exact.clone());
        }
        let holds = self.entries.iter().filter(|decision| decision.holds(operation));
        let strictest =
            holds.max_by_key(|hold| (hold.cancelled, hold.not_before.as_ref().map(|time| time.0)))?;
        Some(Decision {
            in_window: false,
            ..strictest.clone()
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::samples;

    fn decisions(uid: &str, entries: &Value) -> Decisions {
        let mut cluster = samples::cluster();
        cluster.metadata.uid = Some(uid.into());
        cluster.spec.maintenance =
            serde_json::from_value(json!({"decisions": entries})).expect("maintenance");
        Decisions::of(&cluster)
    }

    #[test]
    fn approval_ends_with_its_cluster_but_a_hold_does_not() {
        let name = decisions("old", &json!([])).published_name("rebalance-1");
        let time = "2027-01-01T00:00:00Z";
        for (decision, outlasts) in [
            (json!({"operation": name}), false),
            (json!({"operation": name, "inWindow": true}), false),
            (json!({"operation": name, "notBefore": time}), true),
            (json!({"operation": name, "cancelled": true}), true),
        ] {
            let applies = |uid, operation| decisions(uid, &json!([decision])).find(operation).is_some();
            assert!(
                applies("old", "rebalance-1") && !applies("old", "rebalance-2"),
                "{decision}"
            );
            assert_eq!(applies("new", "rebalance-1"), outlasts, "{decision}");
        }
        let other = json!([{"operation": "rebalance-1"}, {"operation": "rebalance-10", "cancelled": true}]);
        assert_eq!(decisions("new", &other).find("rebalance-1"), None);
    }

    #[test]
    fn earlier_approval_for_a_later_window_remains_as_a_deferral() {
        let time = "2030-01-01T00:00:00Z";
        let entries = json!([
            {"operation": "rebalance-1-0ddba1", "notBefore": "2020-01-01T00:00:00Z"},
            {"operation": "rebalance-1", "notBefore": time, "inWindow": true},
        ]);
        assert_eq!(
            json!(decisions("new", &entries).find("rebalance-1")),
            json!({"operation": "rebalance-1", "notBefore": time})
        );
    }
}
