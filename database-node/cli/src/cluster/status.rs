//! `pliant-node cluster status`.

use pliantdb_core::admin::{ClusterStatus, Mode, NodeState, Switch, SwitchPhase, display};
use serde::Serialize;

use super::connection::{self, AdminClient, AdminResponse};
use crate::failure::Failure;
use crate::output::{Output, Row};

/// Time without contact after which a node is shown as unreachable.
const UNREACHABLE_AFTER_SECONDS: f64 = 3.0;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Report<'a> {
    #[serde(flatten)]
    status: &'a ClusterStatus,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    full_disks: &'a [String],
}

/// The nodes that reject writes for lack of space. A node of 0.1.2 reports only itself.
fn full_disks(admin: &AdminClient, status: &ClusterStatus) -> Result<Vec<String>, Failure> {
    match admin.try_send("GET", "/full-disks", None)? {
        AdminResponse::Success(names) => connection::parse_json(&names),
        AdminResponse::Problem { .. } => Ok(Vec::from_iter(status.node.clone().filter(|_| status.disk_full))),
    }
}

pub(super) fn show(admin: &AdminClient, out: Output) -> Result<(), Failure> {
    let status = &admin.status()?;
    let full_disks = &full_disks(admin, status)?;
    out.result(&summary(status, full_disks), &Report { status, full_disks })?;
    // The JSON output is a single object that includes the tables' data.
    if out.is_json() {
        return Ok(());
    }
    out.result("", &())?;
    let nodes = status.nodes.iter().map(|node| {
        let state = match (node.state, node.halted.as_slice()) {
            (_, [first, ..]) => format!("stopped: {}", first.reason),
            _ if node.damage.is_some() => "damaged".to_owned(),
            (NodeState::Draining, []) => format!("draining, holds {}", node.holds),
            (NodeState::Active, []) => "active".to_owned(),
        };
        let last_contact = match node.silent_seconds {
            _ if !status.supervised => "?".to_owned(),
            None => "not yet".to_owned(),
            Some(seconds) if seconds < UNREACHABLE_AFTER_SECONDS => "now".to_owned(),
            Some(seconds) => format!("{seconds:.0} s ago"),
        };
        let lag = node.lag.map_or_else(|| "?".to_owned(), |lag| lag.to_string());
        let cells = [
            node.name.clone(),
            format!("{:?}", node.role),
            state,
            node.address.clone().unwrap_or_default(),
            node.leads.to_string(),
            lag,
            last_contact,
            node.version.clone().unwrap_or_default(),
        ];
        Row::new(cells, node)
    });
    let headings = [
        "NODE",
        "ROLE",
        "STATE",
        "ADDRESS",
        "LEADS",
        "LAG",
        "LAST CONTACT",
        "VERSION",
    ];
    out.rows(headings, nodes.collect::<Result<Vec<_>, _>>()?)?;
    if status.databases.is_empty() {
        return Ok(());
    }
    out.result("", &())?;
    let databases = status.databases.iter().map(|database| {
        let settled = if database.settled { "" } else { "moving" };
        let cells = [
            database.name.to_string(),
            database.leader.clone(),
            database.voters.join(","),
            database.replicas.join(","),
            settled.to_owned(),
        ];
        Row::new(cells, database)
    });
    let headings = ["DATABASE", "LEADER", "VOTERS", "REPLICAS", ""];
    out.rows(headings, databases.collect::<Result<Vec<_>, _>>()?)
}

fn summary(status: &ClusterStatus, full_disks: &[String]) -> String {
    let mut lines = vec![format!("cluster      {}", status.cluster)];
    lines.push(match (status.mode, &status.leader) {
        (Mode::OneLeader, Some(leader)) => format!("mode         one leader, {leader}"),
        (Mode::OneLeader, None) => "mode         one leader".to_owned(),
        (Mode::Quorum, _) => format!(
            "mode         quorum, replication factor {}",
            status.replication_factor
        ),
    });
    lines.push(if status.survives_minorities {
        "guarantee    acknowledged writes survive the loss of any minority of the voters".to_owned()
    } else {
        "guarantee    acknowledged writes survive as long as the leader's disk does".to_owned()
    });
    if let Some(switch) = &status.switch {
        lines.push(format!("in progress  {}", describe_switch(switch, status)));
    }
    for node in &status.nodes {
        lines.extend(
            node.damage
                .iter()
                .map(|damage| format!("damage       {}: {damage}", node.name)),
        );
    }
    let integrity = &status.integrity;
    lines.extend(
        integrity
            .repairs
            .last()
            .map(|repair| format!("last repair  {repair}")),
    );
    if let Some(scrub) = &integrity.last_scrub {
        let finished = scrub.finished.as_deref().unwrap_or_default();
        lines.push(format!("last scrub   {finished}: {scrub}"));
    }
    lines.extend(
        integrity
            .running_scrub
            .iter()
            .map(|scrub| format!("scrubbing    {scrub}")),
    );
    if !status.restoring.is_empty() {
        let names = Vec::from_iter(status.restoring.iter().map(ToString::to_string));
        lines.push(format!("restoring    {}", names.join(", ")));
    }
    if status.mode == Mode::OneLeader {
        let delay = status
            .failover
            .delay
            .as_ref()
            .map(|delay| format!(", after {delay}"))
            .unwrap_or_default();
        lines.push(format!("failover     {:?}{delay}", status.failover.policy).to_lowercase());
    }
    if !status.supervised {
        lines.push(
            "warning      there is no meta leader, so the status of the other nodes is unknown".to_owned(),
        );
    }
    if let Some(pending) = &status.upgrade_pending {
        lines.push(format!("warning      {pending}"));
    }
    if !full_disks.is_empty() {
        lines.push(format!(
            "degraded     the disk is full on {}, so writes to the shards led there fail; add space, or delete data",
            full_disks.join(", ")
        ));
    }
    for group in status.unhealthy() {
        if !group.has_leader {
            lines.push(format!("warning      {group} has no leader"));
        } else if group.missing() > 0 {
            lines.push(format!("warning      {group} is under-replicated"));
        }
    }
    lines.join("\n")
}

fn describe_switch(switch: &Switch, status: &ClusterStatus) -> String {
    let to = match (switch.to, &switch.leader) {
        (Mode::OneLeader, Some(leader)) => format!("to one leader, {leader}"),
        (Mode::OneLeader, None) => "to one leader".to_owned(),
        (Mode::Quorum, _) => "to quorum".to_owned(),
    };
    let aborting = match switch.phase {
        SwitchPhase::Running => "",
        SwitchPhase::Aborting => ", aborted and rolling back",
    };
    format!("{to}{aborting}; {}", describe_progress(status))
}

/// A one-line summary of what the cluster is waiting for.
pub(super) fn describe_progress(status: &ClusterStatus) -> String {
    let mut text = format!("{} of {} groups settled", status.settled, status.groups);
    if let Some(merges) = display::switch_merges(status) {
        text.push_str("; ");
        text.push_str(&merges);
    }
    // A new meta leader has no contact times yet.
    let is_unreachable =
        |seconds: Option<f64>| seconds.is_some_and(|seconds| seconds >= UNREACHABLE_AFTER_SECONDS);
    let unreachable = status
        .nodes
        .iter()
        .filter(|node| status.supervised && is_unreachable(node.silent_seconds));
    let unreachable: Vec<_> = unreachable.map(|node| node.name.as_str()).collect();
    if !unreachable.is_empty() {
        text.push_str("; unreachable: ");
        text.push_str(&unreachable.join(", "));
    }
    if !status.supervised {
        text.push_str("; no meta leader");
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn summary_shows_progress_of_aborted_switch() {
        let status = json!({
            "cluster": "00", "node": "a", "mode": "OneLeader", "leader": "a", "survivesMinorities": false,
            "supervised": true, "switch": {"id": 5, "to": "Quorum", "leader": null, "phase": "Aborting"},
            "groups": 2, "settled": 1, "failover": {"policy": "Manual"}, "replicationFactor": 3, "applyVersion": 1,
            "nodes": [], "databases": []
        });
        let text = summary(&serde_json::from_value(status).unwrap(), &[]);
        let expected = "in progress  to quorum, aborted and rolling back; 1 of 2 groups settled";
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn node_without_contact_time_is_not_listed_as_unreachable() {
        let nodes = [("a", None), ("b", Some(0.1)), ("c", Some(5.0))].map(|(name, seconds)| {
            json!({
                "id": "01", "name": name, "role": "Voter", "state": "Active", "attributes": {},
                "silentSeconds": seconds, "leads": 0, "holds": 1, "halted": []
            })
        });
        let status = json!({
            "cluster": "00", "node": "a", "mode": "Quorum", "survivesMinorities": true, "supervised": true,
            "groups": 2, "settled": 1, "failover": {"policy": "Manual"}, "replicationFactor": 3, "applyVersion": 3,
            "nodes": nodes, "databases": []
        });
        let text = describe_progress(&serde_json::from_value(status).unwrap());
        assert_eq!(text, "1 of 2 groups settled; unreachable: c");
    }

    #[test]
    fn switch_to_one_leader_shows_remaining_merges() {
        let database = json!({
            "name": "shop", "leader": "a", "voters": [], "replicas": [], "settled": false, "forced": 0, "forcing": false,
        });
        let status = json!({
            "cluster": "00", "node": "a", "mode": "Quorum", "leader": null, "survivesMinorities": false,
            "supervised": true, "switch": {"id": 5, "to": "OneLeader", "leader": "a", "phase": "Running"},
            "groups": 5, "settled": 3, "failover": {"policy": "Manual"}, "replicationFactor": 3, "applyVersion": 3,
            "nodes": [], "databases": [database]
        });
        let text = describe_progress(&serde_json::from_value(status).unwrap());
        assert_eq!(text, "3 of 5 groups settled; merging shards, 3 left");
    }
}
