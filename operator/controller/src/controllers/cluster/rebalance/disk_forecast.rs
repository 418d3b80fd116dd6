//! Decides whether a disk fills before anything may relieve it, and words the alert. Pure.

use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use pliant_crds::PliantCluster;
use pliantdb_core::admin::rebalance::Plan;

use super::report;
use crate::controllers::cluster::sizing::Filling;

/// How early the alert starts if only a person can help.
const NOTICE: SignedDuration = SignedDuration::from_hours(7 * 24);

/// The first disk that fills before the next window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskForecast {
    pub full_at: Timestamp,
    /// The node, the time and the fix.
    pub message: String,
}

pub(super) fn frees_space(plan: &Plan, node: &str) -> bool {
    let mut nodes = plan.nodes.iter();
    nodes.any(|it| it.name == node && it.bytes_after < it.bytes_before)
}

/// `opens` is when data may move next, unless it may now. `is_withheld` says that the plan has no permit.
pub(super) fn forecast(
    cluster: &PliantCluster,
    filling: &Filling,
    (plan, is_withheld): (Option<&Plan>, bool),
    opens: Option<Timestamp>,
    now: Timestamp,
) -> Option<DiskForecast> {
    let Filling { node, full_at, .. } = filling;
    let plan = plan.filter(|plan| frees_space(plan, node));
    let is_near = full_at.duration_since(now) < NOTICE;
    let waits_for_person = match &filling.held {
        Some(held) => held.next_window.is_none() || opens.is_none(),
        None => plan.is_some() && is_withheld,
    };
    let is_unrelieved = filling.held.is_some() || (filling.is_at_limit && plan.is_none());
    let obstacle = match opens.filter(|opens| full_at < opens) {
        _ if filling.is_handled && !waits_for_person => return None,
        Some(opens) => format!(", before the next window opens at {opens}"),
        None if is_near && (waits_for_person || is_unrelieved) => String::new(),
        None => return None,
    };
    let approve = |operation: &str| {
        let namespace = cluster.namespace().unwrap_or_default();
        format!(
            "kubectl pliant approve {} {operation} -n {namespace}",
            cluster.name_any()
        )
    };
    let fix = match (&filling.held, plan) {
        (Some(held), _) => format!("To resize the cluster now: {}", approve(&held.name)),
        (None, Some(plan)) => format!("To run the plan now: {}", approve(&report::identity(cluster, plan).operation())),
        (None, None) if cluster.spec.storage.max_size.is_some() || cluster.spec.autoscaling.is_some() => {
            "No plan moves data off this node: see status.capacity, and raise storage.maxSize or autoscaling.maxNodes".into()
        }
        (None, None) => "No plan moves data off this node: raise storage.size, or add nodes and approve their plan".into(),
    };
    Some(DiskForecast {
        full_at: *full_at,
        message: format!("The disk of {node} will be full at about {full_at}{obstacle}. {fix}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controllers::cluster::rebalance::samples::plan;
    use crate::samples::cluster;

    fn minute(minute: i64) -> Timestamp {
        Timestamp::from_second(minute * 60).expect("a time")
    }

    fn filling(node: &str) -> Filling {
        Filling {
            node: node.into(),
            full_at: minute(120),
            held: None,
            is_handled: false,
            is_at_limit: false,
        }
    }

    fn message(filling: &Filling, is_withheld: bool, opens: Option<i64>) -> Option<String> {
        let found = forecast(
            &cluster(),
            filling,
            (Some(&plan(4, &[60])), is_withheld),
            opens.map(minute),
            minute(0),
        );
        found.map(|forecast| forecast.message)
    }

    #[test]
    fn names_the_time_and_recommends_only_a_plan_that_frees_the_disk() {
        assert_eq!(
            message(&filling("shop-0"), false, Some(180)).expect("a forecast"),
            "The disk of shop-0 will be full at about 1970-01-01T02:00:00Z, before the next window opens at \
             1970-01-01T03:00:00Z. To run the plan now: kubectl pliant approve shop rebalance-4 -n store"
        );
        assert!(
            message(&filling("shop-3"), false, Some(180))
                .expect("a forecast")
                .contains("raise storage.size")
        );
        assert_eq!(message(&filling("shop-0"), false, Some(119)), None);
    }

    #[test]
    fn alerts_at_a_limit_without_a_window_unless_a_plan_helps() {
        let at_limit = |node| Filling {
            is_at_limit: true,
            ..filling(node)
        };
        assert!(message(&at_limit("shop-3"), false, None).is_some());
        assert_eq!(message(&at_limit("shop-0"), false, None), None);
    }

    #[test]
    fn alerts_only_if_a_person_must_act() {
        let handled = Filling {
            is_handled: true,
            ..filling("shop-0")
        };
        assert_eq!(message(&handled, false, Some(180)), None);
        assert_eq!(message(&filling("shop-0"), false, None), None);
        assert!(
            message(&filling("shop-0"), true, None)
                .expect("a forecast")
                .contains("approve shop rebalance-4")
        );
    }
}
