//! Damages the files of state stores. Every shard keeps one intact replica, so the cluster must repair all of them.

use pliantdb_cluster::{META, Meta, Mode};
use pliantdb_core::{GroupId, Order};
use pliantdb_storage::internal::group::Footprint;
use pliantdb_storage::internal::store::{Cursor, DamagedFile, KeyRange, OrderedStore, Snapshot};
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::{FaultAction, Faults};
use crate::world::{Host, MS, SECOND, World};

/// A range without keys, for damage to data that has been overwritten.
const NOTHING: KeyRange = KeyRange {
    start: Vec::new(),
    end: Some(Vec::new()),
};

impl Faults {
    /// Whether other faults must wait, because one of them could destroy the last intact copy of a shard.
    pub(super) fn is_repair_at_risk(&self, world: &World) -> bool {
        self.has_single_copy && world.has_damage()
    }

    /// Damages one replica of a shard, or all its hosts.
    pub(super) fn damage(&mut self, world: &mut World) {
        let Some((group, hosts, sole_voter)) = self.choose_shard(world) else {
            return;
        };
        let chosen = hosts[world.rng.random_range(0..hosts.len())];
        let is_widespread = world.rng.random_bool(0.4);
        self.has_single_copy = is_widespread || sole_voter == Some(chosen);
        let is_calm =
            world.network.cut.is_empty() && world.hosts.iter().all(|host| host.stalled_until <= world.now());
        if self.has_single_copy && !is_calm {
            return;
        }
        if !is_widespread {
            return self.damage_replica(world, chosen, group, MS..6 * SECOND);
        }
        // The chosen host learns first that it must discard its replica, although that is the only intact one.
        let file = DamagedFile {
            unreadable: NOTHING,
            range: None,
        };
        self.damage_file(world, chosen, file, MS..2 * MS);
        for host in hosts.into_iter().filter(|host| *host != chosen) {
            self.damage_replica(world, host, group, 4 * SECOND..8 * SECOND);
        }
    }

    /// A shard whose replicas are all in place, their hosts, and the host of a sole voter.
    fn choose_shard(&self, world: &mut World) -> Option<(GroupId, Vec<usize>, Option<usize>)> {
        let meta = world.known_meta()?;
        let is_up = |host: &Host| host.is_up() && host.node.is_some();
        if world.has_damage()
            || self.is_replacing()
            || meta.switch().is_some()
            || !world.hosts.iter().all(is_up)
        {
            return None;
        }
        let hosts_of = |group: GroupId, meta: &Meta| {
            let record = meta
                .group(group)
                .filter(|record| group != META && record.is_settled())?;
            let hosts = meta
                .assigned_replicas(record)
                .map(|replica| world.host_of(replica.node()));
            let hosts: Vec<usize> = hosts.collect::<Option<_>>()?;
            let position = |host: &usize| Some(world.replica(*host, group)?.position().index);
            let positions: Vec<u64> = hosts.iter().map(position).collect::<Option<_>>()?;
            let is_current = positions.iter().max()? - positions.iter().min()? < 10;
            (hosts.len() >= 3 && is_current).then_some((group, hosts))
        };
        let shards: Vec<_> = meta
            .groups()
            .keys()
            .filter_map(|group| hosts_of(*group, &meta))
            .collect();
        let (group, hosts) = shards.choose(&mut world.rng)?.clone();
        let sole_voter = match meta.mode() {
            Mode::OneLeader { leader } => world.host_of(leader),
            Mode::Quorum => None,
        };
        Some((group, hosts, sole_voter))
    }

    fn damage_replica(
        &mut self,
        world: &mut World,
        host: usize,
        group: GroupId,
        until_compaction: std::ops::Range<u64>,
    ) {
        let snapshot = world.hosts[host].state.snapshot();
        let mut keys = Vec::new();
        for range in Footprint::read(&snapshot, group).unwrap_or_default().ranges() {
            let mut cursor = snapshot.scan(range, Order::Ascending).ok();
            while let Some((key, _)) = cursor.as_ref().and_then(Cursor::entry) {
                keys.push(key.to_vec());
                cursor = cursor.and_then(|mut cursor| cursor.advance().ok().map(|()| cursor));
            }
        }
        let Some(key) = keys.choose(&mut world.rng) else {
            return;
        };
        // A record, or its segment. The file covers that, the whole database, or the whole store.
        let unreadable = KeyRange::prefixed(if world.rng.random_bool(0.7) {
            key
        } else {
            &key[..6]
        });
        let range = match world.rng.random_range(0..3) {
            0 => Some(KeyRange::prefixed(&key[..6])),
            1 => Some(KeyRange::prefixed(&key[..4])),
            _ => None,
        };
        self.damage_file(world, host, DamagedFile { unreadable, range }, until_compaction);
    }

    fn damage_file(
        &mut self,
        world: &mut World,
        host: usize,
        file: DamagedFile,
        until_compaction: std::ops::Range<u64>,
    ) {
        world.log(|| format!("host {host} gets the damaged file {file:?}"));
        world.hosts[host].state.damage_file(file);
        self.damaged_files += 1;
        self.schedule_action(world, until_compaction, FaultAction::Compact(host));
    }

    /// A compaction meets a host's damaged files. It repeats, because a restart forgets them.
    pub(super) fn compact(&mut self, world: &mut World, host: usize) {
        let state = &world.hosts[host].state;
        if !state.damaged_files().is_empty() {
            state.compact();
            self.schedule_action(world, SECOND..2 * SECOND, FaultAction::Compact(host));
        }
    }
}
