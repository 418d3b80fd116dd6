//! Apply versions: which version leaders write during an upgrade, and what happens to older nodes.

use pliantdb_core::{Command, Timestamp};

use super::*;
use crate::wire::payload::Payload;

pub(super) fn upgrade(cluster: &mut Cluster, host: usize, apply_version: u16) {
    cluster.stop(host);
    cluster.hosts[host].apply_version = apply_version;
    cluster.start(host);
    cluster.until(200, |cluster| {
        let meta = cluster
            .leader(META)
            .and_then(|leader| cluster.node(leader).meta());
        meta.is_some_and(|meta| meta.nodes()[&node(host)].apply_version == apply_version)
            && cluster.leader(GROUP).is_some()
    });
    cluster.advance(20);
}

/// Writes a command, and returns the version that every replica applied.
fn written_version(cluster: &mut Cluster) -> u16 {
    let leader = cluster.leader(GROUP).unwrap();
    cluster.versions.clear();
    cluster.write(leader, GROUP);
    cluster.advance(10);
    let version = cluster.versions[0];
    let of_voters = vec![version; cluster.hosts.len()];
    assert_eq!(cluster.versions, of_voters);
    version
}

fn cluster_version(cluster: &Cluster, host: usize) -> u16 {
    cluster.node(host).meta().unwrap().apply_version()
}

fn halts(cluster: &Cluster) -> Vec<(usize, GroupId, String)> {
    let mut halts = Vec::new();
    for host in cluster.up() {
        for (id, group) in &cluster.node(host).groups {
            halts.extend(group.halt().map(|halt| (host, *id, halt.to_string())));
        }
    }
    halts
}

#[test]
fn leaders_write_new_version_after_last_node_upgrades() {
    let mut cluster = Cluster::quiescent_at(1, 3, 1, true);
    assert_eq!(written_version(&mut cluster), 1);
    let mut leaders = BTreeSet::new();
    for host in [0, 1] {
        upgrade(&mut cluster, host, 2);
        assert_eq!(
            (written_version(&mut cluster), cluster_version(&cluster, 0)),
            (1, 1)
        );
        leaders.insert(cluster.hosts[cluster.leader(GROUP).unwrap()].apply_version);
    }
    assert!(
        leaders.contains(&2),
        "an upgraded leader must have written the old version"
    );
    upgrade(&mut cluster, 2, 3);
    assert_eq!(
        (written_version(&mut cluster), cluster_version(&cluster, 0)),
        (2, 2)
    );
    assert_eq!(halts(&cluster), []);
    // Restarted nodes replay entries of both versions.
    for host in 0..3 {
        upgrade(&mut cluster, host, 2);
        assert_eq!(written_version(&mut cluster), 2);
    }
    assert_eq!(halts(&cluster), []);
}

#[test]
fn downgraded_node_halts_on_newer_commands() {
    let mut cluster = Cluster::quiescent_at(1, 3, 1, true);
    for host in 0..3 {
        upgrade(&mut cluster, host, 2);
    }
    assert_eq!(written_version(&mut cluster), 2);
    let downgraded = (0..3).find(|host| !cluster.node(*host).leads(GROUP)).unwrap();
    cluster.stop(downgraded);
    let leader = cluster.leader(GROUP).unwrap();
    cluster.write(leader, GROUP);
    cluster.hosts[downgraded].apply_version = 1;
    cluster.start(downgraded);
    cluster.until(100, |cluster| !halts(cluster).is_empty());
    for (host, group, reason) in halts(&cluster) {
        assert_eq!((host, group), (downgraded, GROUP));
        assert!(reason.contains("apply version 2"), "{reason}");
    }
    // The cluster's version does not fall, and the other nodes continue.
    cluster.advance(50);
    let leader = cluster.leader(GROUP).unwrap();
    assert_ne!(leader, downgraded);
    cluster.write(leader, GROUP);
    assert_eq!(cluster_version(&cluster, leader), 2);
}

#[test]
fn undecodable_newer_command_reports_its_version() {
    let mut cluster = Cluster::quiescent_at(1, 1, 1, false);
    let newer = postcard::to_stdvec(&(7_u16, Timestamp::from_bits(u64::MAX >> 1), [200_u8; 8])).unwrap();
    assert!(postcard::from_bytes::<Command>(&newer).is_err());
    let group = cluster.node_mut(0).groups.get_mut(&GROUP).unwrap();
    group.propose(&Payload::Command(newer)).unwrap();
    cluster.node_mut(0).dirty.mark(GROUP);
    cluster.until(50, |cluster| !halts(cluster).is_empty());
    let (_, group, reason) = halts(&cluster).remove(0);
    assert_eq!(group, GROUP);
    assert!(
        reason.contains("apply version 7") && reason.contains("up to 1"),
        "{reason}"
    );
}

#[test]
fn node_with_older_apply_version_cannot_join() {
    let mut cluster = Cluster::quiescent_at(1, 1, 1, false);
    upgrade(&mut cluster, 0, 2);
    assert_eq!(written_version(&mut cluster), 2);
    let join = |cluster: &mut Cluster, apply_version| {
        let host = cluster.join(apply_version);
        cluster.delivered.clear();
        cluster.advance(50);
        host
    };
    let host = join(&mut cluster, 1);
    assert_eq!(cluster.node(host).id(), None);
    let refused = cluster.delivered.iter().find_map(|message| match message {
        Message::Joined {
            node: Err(reason), ..
        } => Some(reason.clone()),
        _ => None,
    });
    let refused = refused.unwrap();
    assert!(refused.contains("the cluster writes version 2"), "{refused}");
    cluster.hosts.pop();
    let host = join(&mut cluster, 2);
    assert_eq!(cluster.node(host).id(), Some(node(host)));
}

#[test]
fn stored_checkpoint_version_follows_the_apply_version() {
    let mut cluster = Cluster::quiescent_at(2, 1, 1, false);
    for version in [2, 3] {
        upgrade(&mut cluster, 0, version.into());
        let stored: Checkpoint = crate::log::read_checkpoint(cluster.hosts[0].log.as_ref())
            .unwrap()
            .unwrap();
        assert_eq!(
            stored.record_version(),
            version,
            "older builds must refuse this log"
        );
    }
}

#[test]
fn checkpoint_keeps_max_shards() {
    let mut cluster = Cluster::quiescent_at(2, 1, 1, false);
    upgrade(&mut cluster, 0, 7);
    let mut checkpoint = cluster.node(0).meta.clone().unwrap();
    let mut resharding = checkpoint.meta.resharding().clone();
    resharding.maximums.insert("shop".parse().unwrap(), 3);
    std::sync::Arc::make_mut(&mut checkpoint.meta).restore_resharding(resharding);
    let encoded = postcard::to_stdvec(&checkpoint).unwrap();
    assert_eq!(checkpoint.record_version(), 5);
    assert_eq!(postcard::from_bytes(&encoded), Ok(checkpoint));
}

#[test]
fn checkpoint_keeps_the_groups_that_started_packed() {
    let cluster = Cluster::quiescent(1, 1, false);
    let encoded = postcard::to_stdvec(cluster.node(0).meta.as_ref().unwrap()).unwrap();
    let decoded: Checkpoint = postcard::from_bytes(&encoded).unwrap();
    assert!(decoded.meta.is_initially_packed(GROUP));
    assert_eq!(cluster.segments(0, GROUP).unwrap().count(), 1);
}
