//! Applies the commands of restores.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::access::Accounts;
use pliantdb_core::{DatabaseName, GroupId, Subslot};
use pliantdb_storage::internal::DatabaseEntry;
use pliantdb_storage::internal::recovery::divides;

use super::{NewRestore, Restore, RestoreCommand, RestorePhase};
use crate::ids::{EntryId, NodeId};
use crate::meta::{Layout, Meta, MetaRejection, Mode, Policy};

type Applied = Result<(), MetaRejection>;

impl Meta {
    pub(in crate::meta) fn apply_restore(&mut self, command: &RestoreCommand) -> Applied {
        match command {
            RestoreCommand::Reserve { name, policy } => {
                self.check_restore_name(name)?;
                self.set_policy(name, policy, false)?;
                self.reserve(name).has_rule = true;
            }
            RestoreCommand::Begin { restore, voters } => {
                let layout = match voters.len() {
                    1 => Layout::single(restore.slots),
                    shards => Layout::new(Some(shards as u64), Some(restore.slots.get().into()))
                        .map_err(|error| MetaRejection::Invalid(error.to_string()))?,
                };
                self.begin_restore(restore, voters, &layout.whole_boundaries(), false)?;
            }
            RestoreCommand::BeginAt {
                restore,
                voters,
                boundaries,
                is_packed,
            } => {
                self.begin_restore(restore, voters, boundaries, *is_packed)?;
            }
            RestoreCommand::Publish {
                name,
                lineage,
                completed_at,
            } => self.publish(name, *lineage, completed_at)?,
            RestoreCommand::Cancel { name } => {
                if self.is_replaceable(name) {
                    self.delete_database(name)?;
                }
            }
            RestoreCommand::AddAccounts(accounts) => self.add_accounts(accounts),
        }
        Ok(())
    }

    pub(crate) fn reserve(&mut self, name: &DatabaseName) -> &mut Restore {
        self.recovery.restores.entry(name.clone()).or_default()
    }

    /// Whether a name belongs to a restore that no client has written to.
    fn is_replaceable(&self, name: &DatabaseName) -> bool {
        self.restore(name)
            .is_some_and(|restore| matches!(restore.phase, RestorePhase::Reserved | RestorePhase::Loading))
    }

    /// Checks that a new restore under this name overwrites no database.
    ///
    /// # Errors
    /// [`MetaRejection::DatabaseExists`].
    pub fn check_restore_name(&self, name: &DatabaseName) -> Applied {
        if self.database(name).is_some() && !self.is_replaceable(name) {
            return Err(MetaRejection::DatabaseExists(name.clone()));
        }
        Ok(())
    }

    fn outdated(&self) -> MetaRejection {
        MetaRejection::Outdated {
            as_of: self.epoch,
            now: self.epoch,
        }
    }

    fn begin_restore(
        &mut self,
        new: &NewRestore,
        voters: &[BTreeSet<NodeId>],
        boundaries: &[Subslot],
        is_packed: bool,
    ) -> Applied {
        let (name, policy, fingerprint) = (&new.name, &new.policy, Some(new.fingerprint));
        if self
            .restore(name)
            .is_some_and(|restore| restore.fingerprint == fingerprint)
        {
            return Ok(());
        }
        self.check_restore_name(name)?;
        self.refuse_during_switch()?;
        let has_rule = self.has_own_rule(name);
        if !self.fits_cluster(policy, voters)
            || (has_rule && self.policy(name).rule.unpacked() != policy.rule)
        {
            return Err(self.outdated());
        }
        if boundaries.len() != voters.len() + 1
            || !divides(boundaries, &new.slots.subslots(), new.slots)
            || !boundaries.iter().all(|boundary| is_packed || boundary.is_whole())
        {
            return Err(MetaRejection::Invalid(format!(
                "the boundaries {boundaries:?} do not divide database {name} into {} shards",
                voters.len()
            )));
        }
        let entry = DatabaseEntry {
            id: self.next_database_id()?,
            slots: new.slots,
        };
        let is_seeded = self.restore(name).is_some_and(|restore| restore.is_seeded);
        if self.is_replaceable(name) {
            self.delete_database(name)?;
        }
        self.rebalancing.policies.remove(name);
        if *policy != Policy::default() {
            self.rebalancing.policies.insert(name.clone(), policy.clone());
        }
        if self.mode == Mode::Quorum {
            self.add_database(name, entry, boundaries, voters);
        } else {
            self.add_database(name, entry, boundaries, &[]);
            // The supervisor withholds these learners, which only works if they do not start as members.
            if let Some(record) = self.groups.get_mut(&GroupId::new(self.last_group))
                && policy.rule.filter.is_some()
            {
                record
                    .initial_members
                    .learners
                    .retain(|replica| policy.allows(replica.node()));
            }
        }
        if is_packed {
            self.start_packed(name);
        }
        self.set_minimum(name, new.minimum_shards);
        self.resharding
            .maximums
            .extend(new.maximum_shards.map(|maximum| (name.clone(), maximum)));
        *self.reserve(name) = Restore {
            phase: RestorePhase::Loading,
            fingerprint,
            bytes: new.bytes,
            has_rule,
            is_seeded,
            completed_at: BTreeMap::new(),
        };
        Ok(())
    }

    /// Whether voters that were chosen earlier still suit the mode and the nodes.
    fn fits_cluster(&self, policy: &Policy, voters: &[BTreeSet<NodeId>]) -> bool {
        match self.mode {
            Mode::OneLeader { leader } => voters == [BTreeSet::from([leader])],
            Mode::Quorum => {
                let candidates: BTreeSet<NodeId> = self.candidates(policy).collect();
                let count = usize::from(self.replicas_under(policy));
                voters
                    .iter()
                    .all(|voters| voters.len() == count && voters.is_subset(&candidates))
            }
        }
    }

    fn publish(
        &mut self,
        name: &DatabaseName,
        lineage: u64,
        completed_at: &BTreeMap<GroupId, EntryId>,
    ) -> Applied {
        // A restore that has replaced this one has other groups.
        let groups = self.shards_of(name).map(|(group, ..)| group);
        if !groups.eq(completed_at.keys().copied())
            || completed_at.is_empty()
            || self.lineage(name) != lineage
        {
            return Err(self.outdated());
        }
        if self.is_restoring(name) {
            let restore = self.reserve(name);
            restore.phase = RestorePhase::Served;
            restore.completed_at.clone_from(completed_at);
        }
        Ok(())
    }

    fn add_accounts(&mut self, restored: &Accounts) {
        let accounts = &mut self.accounts;
        for (name, _) in restored.roles() {
            if accounts.custom_role(&name).is_none()
                && let Some(permissions) = restored.custom_role(&name)
            {
                accounts.insert_role(name, permissions.to_vec());
            }
        }
        for (name, user) in restored.users() {
            if accounts.user(name).is_none() {
                accounts.insert_user(name.clone(), user.clone());
            }
        }
        for (name, key) in restored.keys() {
            if accounts.key(name).is_none() && accounts.key_by_hash(&key.hash).is_none() {
                accounts.insert_key(name.clone(), key.clone());
            }
        }
    }

    /// Records that a group continues, from the current epoch, with a log that ends at `fork`.
    pub(in crate::meta) fn record_failover(&mut self, group: GroupId, fork: EntryId) {
        let shard = self.groups.get(&group).and_then(|record| record.shard.as_ref());
        let Some(shard) = shard.filter(|_| self.has_recovery()) else {
            return;
        };
        self.recovery.failovers.insert(shard.database.clone(), self.epoch);
        if let Some(restore) = self.recovery.restores.get_mut(&shard.database)
            && restore
                .completed_at
                .get(&group)
                .is_some_and(|at| fork.index < at.index || fork.term < at.term)
        {
            restore.phase = RestorePhase::Truncated;
        }
    }

    pub(in crate::meta) fn record_rule(&mut self, name: &DatabaseName) {
        if let Some(restore) = self.recovery.restores.get_mut(name) {
            restore.has_rule = true;
        }
    }

    pub(in crate::meta) fn forget_recovery(&mut self, name: &DatabaseName) {
        self.recovery.restores.remove(name);
        self.recovery.failovers.remove(name);
    }

    /// The switch would wait for the shards to merge, and block other switches and restores meanwhile.
    pub(in crate::meta) fn refuse_one_leader_during_restore(&self) -> Applied {
        match self.sharded_databases().find(|name| self.is_restoring(name)) {
            Some(name) if self.mode == Mode::Quorum => Err(MetaRejection::Invalid(format!(
                "database {name} is being restored with several shards, which one-leader mode must merge; wait for the \
                 restore, or delete the database"
            ))),
            _ => Ok(()),
        }
    }
}
