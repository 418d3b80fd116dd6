//! A sequence of faults that is too long for random injection to find.
//!
//! 1. A replica stops just before the donor of a split releases its slots.
//! 2. The donor's log grows, and the other replicas run low on disk space.
//! 3. The replica returns. As soon as its donor no longer has the slots, the others crash.
//! 4. The admin forces a failover. The survivor must still have every document from before the split.

use std::collections::BTreeSet;

use pliantdb_cluster::meta::{ReshardCommand, Transfer, TransferPhase};
use pliantdb_cluster::node::NodeRequest;
use pliantdb_core::{DocumentId, GroupId, Response, Timestamp};
use pliantdb_storage::internal::shard::ShardOperation;
use rand::seq::SliceRandom;

use super::Run;
use crate::bank::{NAME, RECEIPT, list, name, shard_map};
use crate::invariants::liveness::{self, DEADLINE, Stuck};
use crate::world::{MS, SECOND, Time};

/// More entries than a node that is low on space retains for a snapshot transfer.
const LONG_LOG: u64 = 2_400;
/// No client uses this token, so the responses are ignored.
const TOKEN: u64 = 1 << 19;

impl Run {
    pub(super) fn run_lagging_donor(&mut self) -> Result<(), Stuck> {
        self.bank.begin(&mut self.world);
        self.advance(5 * SECOND);
        self.bank.stop();
        self.advance(10 * SECOND);
        self.wait_for("an idle cluster", SECOND, |run| {
            liveness::is_cluster_settled(&run.world, &run.clients, &run.faults).then_some(())
        })?;
        let (donor, leader, mut others) = self.wait_for("the first shard", SECOND, Self::first_shard)?;
        others.shuffle(&mut self.world.rng);
        let survivor = std::mem::replace(&mut others[0], leader);
        let before = self.receipts(survivor, &[donor]);

        let database = name(NAME);
        self.faults.reshard(
            &mut self.world,
            ReshardCommand::Split {
                database,
                at: 1.into(),
            },
        );
        self.wait_for("the handover", MS / 2, |run| {
            run.transfer(donor, TransferPhase::HandingOver)
        })?;
        self.world.stop(survivor);
        let transfer = self.wait_for("the adoption", SECOND, |run| {
            run.transfer(donor, TransferPhase::Settling)
        })?;

        for _ in 0..LONG_LOG {
            let operation = ShardOperation::Advance { to: Timestamp::ZERO };
            self.world.request(
                leader,
                TOKEN,
                NodeRequest::ShardWrite {
                    group: donor,
                    operation,
                },
            );
            self.advance(2 * MS);
        }
        for host in &others {
            self.world.set_low_on_space(*host, true);
        }
        self.advance(10 * SECOND);

        self.world.start(survivor);
        self.wait_for("the release on the lagging host", MS, |run| {
            let state = run.world.hosts[survivor].process.as_ref()?.applier.state(donor)?;
            (state.shard().range().end == transfer.slots.start).then_some(())
        })?;
        for host in others {
            self.world.crash(host);
        }
        self.advance(10 * SECOND);
        self.faults.force(&mut self.world);
        self.advance(20 * SECOND);

        let lost = &before - &self.receipts(survivor, &transfer.groups());
        if before.is_empty() || !lost.is_empty() {
            let problem = format!("the survivor lost {} of {} documents", lost.len(), before.len());
            return Err(Stuck::in_recovery(&problem, &self.world));
        }
        Ok(())
    }

    fn advance(&mut self, duration: Time) {
        self.run_until(self.world.now() + duration, |_| false);
    }

    fn wait_for<T>(
        &mut self,
        what: &str,
        interval: Time,
        find: impl Fn(&Self) -> Option<T>,
    ) -> Result<T, Stuck> {
        for _ in 0..DEADLINE / interval {
            if let Some(found) = find(self) {
                return Ok(found);
            }
            self.advance(interval);
        }
        Err(Stuck::in_recovery(
            &format!("timed out waiting for {what}"),
            &self.world,
        ))
    }

    /// The bank's first group, with the hosts of its leader and of its followers.
    fn first_shard(&self) -> Option<(GroupId, usize, Vec<usize>)> {
        let meta = self.meta()?;
        let group = shard_map(&meta)?.first;
        let record = meta.group(group)?;
        let followers = record.voters.iter().filter(|node| **node != record.leader);
        let followers = followers.filter_map(|node| self.world.host_of(*node));
        Some((group, self.world.host_of(record.leader)?, followers.collect()))
    }

    fn transfer(&self, donor: GroupId, phase: TransferPhase) -> Option<Transfer> {
        self.meta()?
            .transfer_of(donor)
            .filter(|transfer| transfer.phase >= phase)
            .cloned()
    }

    fn receipts(&self, host: usize, groups: &[GroupId]) -> BTreeSet<DocumentId> {
        let documents = groups
            .iter()
            .flat_map(|group| match self.world.read(host, *group, &list(RECEIPT)) {
                Some(Ok(Response::Page(page))) => page.documents,
                _ => Vec::new(),
            });
        documents.map(|document| document.id).collect()
    }
}
