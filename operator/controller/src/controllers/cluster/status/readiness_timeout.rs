//! Reports pods that run but do not become ready. Pure.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::health::Finding;
use crate::controllers::cluster::build::CONTAINER;
use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::observe::pods;
use crate::controllers::cluster::plan;
use crate::nodes::NodeReport;

/// Longer than the ten minutes that the startup probe allows.
const GRACE_MINUTES: i64 = 15;

pub(super) fn overdue_pods(observed: &Observed, now: Timestamp) -> Option<Finding> {
    let has_expired =
        |since: Timestamp| now.duration_since(since) >= SignedDuration::from_mins(GRACE_MINUTES);
    let overdue: Vec<&Pod> = observed
        .pods()
        .filter(|pod| pods::unready_since(pod).is_some_and(has_expired) && !is_catching_up(observed, pod))
        .collect();
    let first = overdue.first()?;
    let target = format!(
        "{} -n {}",
        first.name_any(),
        first.namespace().unwrap_or_default()
    );
    let names: Vec<String> = overdue.iter().map(|pod| pod.name_any()).collect();
    let message = format!(
        "pods running but not ready for over {GRACE_MINUTES} minutes: {}. See kubectl logs {target} -c {CONTAINER} \
         and kubectl describe pod {target}",
        names.join(", ")
    );
    Some(("ReadinessTimeout", message))
}

/// Needs no deadline, because a node whose catch-up stalls reports ready by itself.
fn is_catching_up(observed: &Observed, pod: &Pod) -> bool {
    let name = pod.name_any();
    let status = plan::cluster_status(&observed.nodes);
    let node = status.and_then(|status| status.nodes.iter().find(|node| node.name == name));
    !pods::is_node_container_ready(pod)
        && matches!(observed.nodes.get(&name), Some(NodeReport::Member(_)))
        && node.is_some_and(|node| plan::is_reachable(node) && node.lag.is_some_and(|lag| lag > 0))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::{Value, json};

    use super::*;
    use crate::controllers::cluster::observe::fetch::NodeSet;
    use crate::samples::unready_pod;

    fn is_reported(pod: Value, nodes: BTreeMap<String, NodeReport>, minute: i64) -> bool {
        let set = NodeSet {
            pods: vec![serde_json::from_value(pod).expect("a Pod")],
            ..NodeSet::default()
        };
        let observed = Observed {
            sets: [("shop".to_string(), set)].into(),
            nodes,
            ..Observed::default()
        };
        overdue_pods(&observed, Timestamp::from_second(minute * 60).expect("a time")).is_some()
    }

    #[test]
    fn grace_period_begins_when_the_node_starts_or_loses_readiness() {
        for (started, unready, restarts, deadline) in
            [(0, 0, 0, 15), (60, 0, 1, 75), (0, 60, 0, 75), (10, 0, 2, 15)]
        {
            let mut pod = unready_pod(started, unready);
            pod["status"]["containerStatuses"][0]["restartCount"] = json!(restarts);
            assert!(!is_reported(pod.clone(), BTreeMap::new(), deadline - 1), "{pod}");
            assert!(is_reported(pod.clone(), BTreeMap::new(), deadline), "{pod}");
        }
    }

    #[test]
    fn ready_terminating_waiting_and_crashing_pods_do_not_time_out() {
        let mut cases = vec![unready_pod(0, 0); 4];
        cases[0]["status"]["conditions"][0]["status"] = json!("True");
        cases[1]["metadata"]["deletionTimestamp"] = json!("1970-01-01T00:59:00Z");
        cases[2]["status"]["containerStatuses"][0]["state"] = json!({"waiting": {}});
        let crashing = &mut cases[3]["status"]["containerStatuses"][0];
        crashing["restartCount"] = json!(2);
        crashing["lastState"] = json!({"terminated": {"exitCode": 1}});
        for pod in cases {
            assert!(!is_reported(pod.clone(), BTreeMap::new(), 60), "{pod}");
        }
    }

    #[test]
    fn node_that_is_catching_up_does_not_time_out() {
        let reports = |lag: u64, last_contact: f64| {
            let mut status = plan::samples::quorum(&["shop-0", "shop-1", "shop-2"]);
            status.nodes[0].lag = Some(lag);
            status.nodes[0].silent_seconds = Some(last_contact);
            plan::samples::reports(&status)
        };
        let mut pod = unready_pod(0, 0);
        assert!(!is_reported(pod.clone(), reports(5, 0.1), 600));
        assert!(is_reported(pod.clone(), reports(0, 0.1), 600), "no lag");
        assert!(is_reported(pod.clone(), reports(5, 900.0), 600), "partitioned");
        let mut joining = reports(5, 0.1);
        joining.insert("shop-0".into(), NodeReport::Starting(String::new()));
        assert!(is_reported(pod.clone(), joining, 600), "still joining");
        pod["status"]["containerStatuses"][0]["ready"] = json!(true);
        assert!(is_reported(pod, reports(5, 0.1), 600), "an unready sidecar");
    }
}
