//! Restoring into a running cluster.

use pliantdb_core::{DatabaseName, Subslot};

use super::loads;
use super::reader::{Reader, Source, check_complete};
use crate::encryption::KeyVault;
use crate::layout::block;
use crate::recovery::backup::BackupTarget;
use crate::recovery::parallel::{self, Meter};
use crate::recovery::protocol::{BeginRestore, Describe, FinishRestore, Load, RestoreAccounts, RestoreState};
use crate::recovery::{
    Client, DatabasePlan, Plan, Progress, RecoveryError, SegmentLayout, StoredBlock, sealing,
};

/// Creates and loads the plan's databases. Each is served once it is complete. Repeating the call resumes it.
/// Returns `false` if an earlier call has restored them all.
///
/// # Errors
/// Nothing is created if an object is missing or has the wrong size, the key is wrong, or a name is taken. A block with a wrong
/// checksum is found while it is loaded, and its database then stays hidden.
pub fn restore_into(
    client: Client<'_>,
    target: &BackupTarget,
    plan: &Plan,
    vault: Option<&dyn KeyVault>,
    with_accounts: bool,
    progress: Progress<'_>,
) -> Result<bool, RecoveryError> {
    check_complete(target, plan)?;
    let reader = Reader::new(Source::Target(target), plan, vault)?;
    let accounts = with_accounts.then(|| reader.accounts(plan)).transpose()?;
    parallel::map(parallel::threads(0), &plan.databases, |database| {
        reader.metadata(&database.base).map(drop)
    })?;
    let unfinished = begin_all(client, plan)?;
    let (total, has_work) = (plan.bytes(), !unfinished.is_empty());
    let mut before = total
        - unfinished
            .iter()
            .map(|(database, _)| database.bytes())
            .sum::<u64>();
    for (database, state) in unfinished {
        let mut first = Some(state);
        client.restarting("restore", database.name(), || {
            let state = first.take().map_or_else(|| begin(client, plan, database), Ok)?;
            let overall = |done: u64, _: u64| progress(before + done, total);
            let meter = Meter::new(&overall, total);
            Loader {
                client,
                reader: &reader,
                database,
                layout: database.base.layout(),
                state,
                meter: &meter,
            }
            .run()
        })?;
        before += database.bytes();
    }
    // Last, because a cluster's first accounts can change what this client is allowed to do.
    if let Some(accounts) = accounts {
        client.call(None, &RestoreAccounts {}, &sealing::encode_accounts(&accounts)?)?;
    }
    progress(total, total);
    Ok(has_work)
}

/// Reserves all names, and returns the databases that remain to be loaded.
fn begin_all<'p>(
    client: Client<'_>,
    plan: &'p Plan,
) -> Result<Vec<(&'p DatabasePlan, RestoreState)>, RecoveryError> {
    let (cluster, _) = client.call(None, &Describe::default(), &[])?;
    let (mut served, new): (Vec<&DatabasePlan>, Vec<&DatabasePlan>) =
        plan.databases.iter().partition(|database| {
            cluster
                .databases
                .iter()
                .any(|existing| existing.name == *database.name())
        });
    // Every cluster starts with this database, so an unused one must not block the others.
    served.retain(|database| plan.databases.len() == 1 || !is_unused_default(database));
    let mut unfinished = Vec::new();
    // A served name is refused unless this restore created it, so a conflict ends the restore before it creates anything.
    for database in served.into_iter().chain(new) {
        let state = begin(client, plan, database)?;
        if !state.is_finished {
            unfinished.push((database, state));
        }
    }
    Ok(unfinished)
}

fn is_unused_default(database: &DatabasePlan) -> bool {
    *database.name() == DatabaseName::default_database()
        && database.writes.is_empty()
        && database.base.slots.iter().all(Vec::is_empty)
}

fn begin(client: Client<'_>, plan: &Plan, database: &DatabasePlan) -> Result<RestoreState, RecoveryError> {
    let source = &database.base.database;
    let request = BeginRestore {
        name: source.name.clone(),
        fingerprint: loads::fingerprint(&plan.cluster, database),
        slots: source.entry.slots,
        layout: database.base.layout(),
        shards: u16::try_from(source.shards.len()).unwrap_or(u16::MAX),
        policy: source.policy.clone(),
        // Archived writes may only overwrite each other, so counting them could refuse a database that fits.
        bytes: database.base.objects().map(|object| object.size).sum(),
    };
    Ok(client.call(None, &request, &[])?.0)
}

/// One attempt to send the loads that a database lacks.
struct Loader<'a> {
    client: Client<'a>,
    reader: &'a Reader<'a>,
    database: &'a DatabasePlan,
    layout: SegmentLayout,
    state: RestoreState,
    meter: &'a Meter<'a>,
}

impl Loader<'_> {
    fn run(self) -> Result<(), RecoveryError> {
        if self.state.is_finished {
            return Ok(());
        }
        let mut sequences = Vec::new();
        for (segment, blocks) in self.database.base.segments() {
            let numbered: Vec<_> = (0_u64..).zip(loads::base_loads(blocks)).collect();
            // Only an original segment needs its base loads in order.
            let length = if segment.is_packed() { 1 } else { usize::MAX };
            sequences.extend(
                numbered
                    .chunks(length)
                    .map(|loads| (segment.range().start, loads.to_vec())),
            );
        }
        let sequences = parallel::interleave(&self.state.shards, sequences, |(slot, _)| *slot);
        let threads = parallel::threads(self.database.largest_block());
        parallel::map_cancellable(threads, &sequences, |(slot, loads), is_cancelled| {
            loads
                .iter()
                .take_while(|_| !is_cancelled())
                .try_for_each(|(number, blocks)| self.load_base(*slot, *number, blocks))
        })?;
        let replayed = self
            .reader
            .replay(self.database, self.meter, |segment, number, plain| {
                self.load(segment.range().start, number, false, || {
                    Ok(block::compress(plain)?)
                })
            })?;
        let request = FinishRestore {
            database: self.state.database,
            layout: self.layout,
            blocks: replayed.loads,
            at: self.database.until,
        };
        self.client
            .call(None, &request, &sealing::encode_metadata(&replayed.metadata)?)?;
        Ok(())
    }

    fn load_base(&self, slot: Subslot, number: u64, blocks: &[StoredBlock]) -> Result<(), RecoveryError> {
        let base = &self.database.base;
        self.load(slot, number, true, || {
            let mut parts = blocks.iter().map(|stored| {
                self.reader
                    .compressed(&stored.content.in_folder(&base.folder), base.key.as_ref())
            });
            let mut joined = parts.next().transpose()?.unwrap_or_default();
            for part in parts {
                let part = part?;
                joined.reserve_exact(part.len());
                joined.extend_from_slice(&part);
            }
            Ok(joined)
        })?;
        self.meter
            .add(blocks.iter().map(|stored| stored.content.size).sum());
        Ok(())
    }

    /// Sends a load unless an earlier attempt has.
    fn load(
        &self,
        slot: Subslot,
        number: u64,
        is_base: bool,
        compressed: impl FnOnce() -> Result<Vec<u8>, RecoveryError>,
    ) -> Result<(), RecoveryError> {
        let loaded = self
            .layout
            .find(slot)
            .and_then(|(index, _)| self.state.loaded.get(index));
        if loaded.is_none_or(|loaded| number >= *loaded) {
            let request = Load {
                database: self.state.database,
                slot,
                number,
                is_base,
            };
            self.client.call(
                parallel::node_of(&self.state.shards, slot),
                &request,
                &compressed()?,
            )?;
        }
        Ok(())
    }
}
