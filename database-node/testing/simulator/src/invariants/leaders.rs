//! Each term of a group's incarnation has at most one leader.

use std::collections::BTreeMap;

use pliantdb_cluster::node::Event;

use super::Evidence;

pub(super) fn check(evidence: &Evidence<'_>) -> Result<(), String> {
    let mut leaders = BTreeMap::new();
    for emitted in evidence.node_events {
        if let Event::BecameLeader {
            group,
            incarnation,
            term,
        } = emitted.event
        {
            let host = *leaders.entry((group, incarnation, term)).or_insert(emitted.host);
            if host != emitted.host {
                return Err(format!(
                    "hosts {host} and {} both led group {group} in term {term} of {incarnation}",
                    emitted.host
                ));
            }
        }
    }
    Ok(())
}
