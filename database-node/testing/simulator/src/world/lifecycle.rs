//! Starts, stops and wipes hosts, and joins them to the cluster.

use std::time::Duration;

use pliantdb_cluster::Input;
use pliantdb_cluster::node::{FreeSpaceLevel, Limits};
use pliantdb_cluster::wire::Peer;
use rand::RngExt;

use super::{Host, SimEvent, World};

impl World {
    pub fn start(&mut self, host: usize) {
        let seed = self.rng.random();
        let now = self.now;
        let limits = if self.is_for_measurements() {
            Limits::default()
        } else {
            limits(self.max_apply_version, self.repack_step_bytes, self.scrubs)
        };
        let Some(machine) = self.hosts.get_mut(host) else {
            return;
        };
        if machine.process.is_some() {
            return;
        }
        if let Err(error) = machine.start(now, seed, self.timing.clone(), limits) {
            self.log(|| format!("host {host} failed to start: {error}"));
            return;
        }
        let generation = machine.generation;
        // A node that restarts before it has joined repeats its request with the same token.
        let is_member = machine
            .process
            .as_ref()
            .is_some_and(|process| process.node.id().is_some());
        if let (Some(token), false) = (machine.token, is_member) {
            self.request_join(host, token);
        }
        self.log(|| format!("host {host} starts"));
        self.observe_replicas(host);
        if self
            .hosts
            .get(host)
            .is_some_and(|machine| machine.is_low_on_space)
        {
            self.step(host, Input::Space(FreeSpaceLevel::Low));
        }
        self.schedule(0, SimEvent::Tick { host, generation });
    }

    /// Sets whether a host is low on disk space. Its process is notified before the disks are full.
    pub fn set_low_on_space(&mut self, host: usize, is_low: bool) {
        if let Some(machine) = self.hosts.get_mut(host) {
            machine.is_low_on_space = is_low;
        }
        self.log(|| format!("host {host} is low on disk space: {is_low}"));
        let space = if is_low {
            FreeSpaceLevel::Low
        } else {
            FreeSpaceLevel::Sufficient
        };
        self.step(host, Input::Space(space));
    }

    /// Crashes a host. Some or all of its unsynced writes are lost.
    pub fn crash(&mut self, host: usize) {
        let share = self.rng.random_range(0.0..=1.0);
        if let Some(machine) = self.hosts.get_mut(host) {
            machine.crash(share);
        }
        self.decision_tracker.crashed(host, self.now);
        self.log(|| format!("host {host} crashes, keeping {share:.2} of its unsynced writes"));
    }

    /// Ends a host's process without losing any writes.
    pub fn stop(&mut self, host: usize) {
        if let Some(machine) = self.hosts.get_mut(host) {
            machine.crash(1.0);
        }
        self.decision_tracker.crashed(host, self.now);
        self.log(|| format!("host {host} stops"));
    }

    /// Replaces a host's disks with empty ones. The host must be down.
    pub fn wipe(&mut self, host: usize) {
        if let Some(node) = self.hosts.get_mut(host).and_then(Host::wipe) {
            self.nodes.remove(&node);
        }
        self.observations.forget(host);
        self.decision_tracker.wiped(host, self.now);
        self.log(|| format!("host {host} is wiped"));
    }

    /// Wipes a host's groups but keeps its node ID. This is unsafe, and is used only for a seeded bug.
    pub fn wipe_groups(&mut self, host: usize) {
        if let Some(machine) = self.hosts.get_mut(host) {
            machine.wipe_groups();
        }
        self.log(|| format!("host {host} loses its logs and state but keeps its node ID"));
    }

    /// Bootstraps the cluster on a host.
    pub fn bootstrap(&mut self, host: usize) {
        let token = self.rng.random();
        let now = self.hosts.get(host).map(|machine| machine.clock.now(self.now));
        let process = self
            .hosts
            .get_mut(host)
            .and_then(|machine| machine.process.as_mut());
        if let (Some(process), Some(now)) = (process, now) {
            // A write to an in-memory store without an injected fault cannot fail.
            let _ = process.node.bootstrap(7, token, now);
        }
    }

    /// Makes a host join the cluster, with all other nodes as seeds.
    pub fn join(&mut self, host: usize) {
        let token = self.rng.random();
        if let Some(machine) = self.hosts.get_mut(host) {
            machine.token = Some(token);
        }
        self.request_join(host, token);
    }

    fn request_join(&mut self, host: usize, token: u128) {
        let others = self.nodes.iter().filter(|(_, at)| **at != host);
        let seeds: Vec<Peer> = others.map(|(node, _)| Peer::Node(*node)).collect();
        let Some(machine) = self.hosts.get_mut(host) else {
            return;
        };
        if let Some(process) = &mut machine.process {
            process.node.join(token, seeds);
            self.joiners.insert(token, host);
        }
    }
}

/// Small limits, so that runs exercise snapshots.
fn limits(max_apply_version: u16, repack_step_bytes: u32, scrubs: bool) -> Limits {
    Limits {
        flush_entries: 40,
        flush_bytes: 20_000,
        apply_bytes: 1_000,
        committed_queue_bytes: 400,
        tail_entries: 20,
        chunk_bytes: 2_000,
        repack_step_bytes,
        repack_run_bytes: 4 * repack_step_bytes,
        scrub_interval: if scrubs {
            Duration::from_secs(4)
        } else {
            Limits::default().scrub_interval
        },
        max_apply_version,
        writes_old_versions: true,
    }
}
