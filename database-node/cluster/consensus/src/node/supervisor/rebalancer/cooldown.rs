//! Pauses between the planned splits and merges of a database.
//!
//! Each handover restarts the reads that span all shards. An unbroken series would starve those that take longer than one split.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::DatabaseName;

use crate::meta::{Meta, TRANSFERS_PER_BURST, TransferPhase, transfer_cooldown};
use crate::timing::Instant;

/// Each database's transfers since its last pause, and when the next pause would end.
#[derive(Default)]
pub(super) struct Cooldowns(BTreeMap<DatabaseName, (BTreeSet<u64>, Instant)>);

impl Cooldowns {
    pub(super) fn observe(&mut self, meta: &Meta, now: Instant) {
        for (id, transfer) in &meta.resharding().transfers {
            let shard = meta
                .group(transfer.donor)
                .and_then(|record| record.shard.as_ref());
            if let Some(shard) = shard.filter(|_| transfer.phase != TransferPhase::Settling) {
                let (transfers, end) = self.0.entry(shard.database.clone()).or_default();
                transfers.insert(*id);
                *end = now.after(transfer_cooldown(meta.shards_of(&shard.database).count()));
            }
        }
        self.0.retain(|_, (_, end)| now < *end);
    }

    pub(super) fn is_active(&self, database: &DatabaseName) -> bool {
        self.0
            .get(database)
            .is_some_and(|(transfers, _)| transfers.len() >= TRANSFERS_PER_BURST)
    }
}
