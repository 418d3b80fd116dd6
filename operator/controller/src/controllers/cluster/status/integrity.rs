//! The scrubs and repairs in a cluster's status.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pliant_crds::{PliantClusterStatus, RepairSummary, ScrubSummary};
use pliantdb_core::admin::ClusterStatus;
use pliantdb_core::admin::integrity::{Fault, Scrub};

/// What the status poller compares, to notice damage, repairs and scrubs.
#[derive(Debug, PartialEq, Eq)]
pub struct IntegrityDigest {
    damage: Vec<String>,
    last_scrub: Option<u64>,
    last_repair: Option<u64>,
}

impl IntegrityDigest {
    pub fn of(status: &ClusterStatus) -> Self {
        Self {
            damage: super::members::damaged(status),
            last_scrub: status.integrity.last_scrub.as_ref().map(|scrub| scrub.number),
            last_repair: status.integrity.repairs.last().map(|repair| repair.number),
        }
    }
}

fn summary(scrub: &Scrub) -> Option<ScrubSummary> {
    Some(ScrubSummary {
        number: scrub.number as i64,
        finished: Time(scrub.finished.as_ref()?.parse().ok()?),
        faulty_replicas: scrub.findings.len() as i32,
        unrepaired_replicas: scrub.unrepaired() as i32,
        unchecked_replicas: scrub.unchecked_replicas as i32,
        message: scrub.to_string(),
    })
}

/// Neither goes back when a lagging node responds, because its events would then be published twice.
pub(super) fn history(
    reported: Option<&ClusterStatus>,
    before: &PliantClusterStatus,
) -> (Option<ScrubSummary>, Vec<RepairSummary>) {
    let integrity = reported.map(|status| &status.integrity);
    let scrub = integrity.and_then(|integrity| summary(integrity.last_scrub.as_ref()?));
    let repairs = integrity.into_iter().flat_map(|integrity| &integrity.repairs);
    let repairs = repairs.map(|repair| RepairSummary {
        number: repair.number as i64,
        node: repair.node.clone(),
        message: repair.to_string(),
    });
    (
        std::cmp::max_by_key(before.last_scrub.clone(), scrub, |scrub| {
            scrub.as_ref().map(|scrub| scrub.number)
        }),
        std::cmp::max_by_key(before.repairs.clone(), repairs.collect(), |repairs: &Vec<_>| {
            repairs.last().map(|repair| repair.number)
        }),
    )
}

/// Replicas that disagree stay in service, so no other part of the status shows them.
pub(super) fn disputed_replicas(status: &ClusterStatus) -> Option<(&'static str, String)> {
    let scrub = status.integrity.last_scrub.as_ref()?;
    let mut findings = scrub.findings.iter();
    findings
        .any(|finding| finding.fault == Fault::Disputed && !finding.repaired)
        .then(|| {
            let fix = "replace the volumes of the nodes that are wrong, and then run: kubectl exec POD -- pliant-node cluster scrub";
            ("ReplicasDisagree", format!("the last scrub {scrub}; {fix}"))
        })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::controllers::cluster::plan::samples;
    use crate::runtime::events::status_events;

    /// A cluster after this many scrubs and repairs.
    fn reported(count: u64, fault: &str, repaired: bool) -> ClusterStatus {
        let time = "2027-01-08T10:00:00Z";
        let repair = |number| {
            json!({"number": number, "node": "shop-1", "reason": "bad block", "replicas": 2, "databases": ["orders"],
                   "found": time, "repaired": time})
        };
        let integrity = json!({
            "lastScrub": {"number": count, "started": time, "finished": time, "shards": 2, "remainingShards": 0,
                          "bytes": 10, "uncheckedReplicas": 0,
                          "findings": [{"database": "orders", "node": "shop-1", "fault": fault, "repaired": repaired}]},
            "repairs": Vec::from_iter((1..=count).map(repair)),
        });
        ClusterStatus {
            integrity: serde_json::from_value(integrity).unwrap(),
            ..samples::quorum(&["shop-0", "shop-1", "shop-2"])
        }
    }

    #[test]
    fn each_scrub_and_repair_has_one_event_whichever_node_responds() {
        let mut before = PliantClusterStatus {
            cluster: Some("c1".into()),
            ..PliantClusterStatus::default()
        };
        let mut reasons = Vec::new();
        for count in [Some(1), Some(3), Some(1), None, Some(3)] {
            let reported = count.map(|count| reported(count, "Damaged", true));
            let (last_scrub, repairs) = history(reported.as_ref(), &before);
            let now = PliantClusterStatus {
                last_scrub,
                repairs,
                ..before.clone()
            };
            reasons.extend(status_events(&before, &now).into_iter().map(|event| event.reason));
            before = now;
        }
        assert!(status_events(&PliantClusterStatus::default(), &before).is_empty());
        let (repaired, found) = ("DamageRepaired", "ScrubFoundDamage");
        assert_eq!(reasons, [repaired, found, repaired, repaired, found]);
        assert_eq!(
            before.last_scrub.unwrap().message,
            "checked 2 shards (10 B); orders on shop-1 was damaged, and is repaired"
        );
    }

    #[test]
    fn only_an_open_dispute_degrades_the_cluster() {
        assert!(disputed_replicas(&reported(1, "Disputed", false)).is_some());
        assert!(disputed_replicas(&reported(1, "Disputed", true)).is_none());
        assert!(disputed_replicas(&reported(1, "Damaged", false)).is_none());
    }
}
