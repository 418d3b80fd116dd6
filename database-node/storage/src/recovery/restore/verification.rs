//! A restore that discards its data.

use super::reader::{Reader, Source, check_complete, fetch_each};
use crate::encryption::KeyVault;
use crate::layout::block;
use crate::recovery::backup::BackupTarget;
use crate::recovery::parallel::{self, Meter};
use crate::recovery::{Plan, Progress, RecoveryError};

/// Downloads every object and verifies its checksum. It also decodes them, unless that needs a master key and `vault` is `None`.
pub fn verify(
    target: &BackupTarget,
    plan: &Plan,
    vault: Option<&dyn KeyVault>,
    progress: Progress<'_>,
) -> Result<(), RecoveryError> {
    check_complete(target, plan)?;
    if vault.is_none() && plan.master_key().is_some() {
        return fetch_each(target, &plan.objects().collect::<Vec<_>>(), progress, |_, _| {
            Ok(())
        });
    }
    let reader = Reader::new(Source::Target(target), plan, vault)?;
    let meter = Meter::new(progress, plan.bytes());
    reader.accounts(plan)?;
    meter.add(plan.accounts.object.size);
    for database in &plan.databases {
        let (base, entry) = (&database.base, database.base.database.entry);
        let blocks: Vec<_> = base
            .segments()
            .flat_map(|(segment, blocks)| blocks.iter().map(move |stored| (segment, stored)))
            .collect();
        parallel::map(
            parallel::threads(database.largest_block()),
            &blocks,
            |&(segment, stored)| {
                reader
                    .records(base, segment, stored)
                    .map(|_| meter.add(stored.content.size))
            },
        )?;
        reader.replay(database, &meter, |segment, _, plain| {
            block::to_batch(plain, entry.id, segment)?;
            Ok(())
        })?;
    }
    Ok(())
}
