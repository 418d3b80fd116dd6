//! The invariants of a database with several shards. Most compare the bank's history with its final change feed.
//!
//! A forced failover that loses committed entries may tear transactions, so the data is not checked after one.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_cluster::node::Event;
use pliantdb_core::{DocumentId, GroupId, Revision, Timestamp};
use pliantdb_storage::internal::group::GroupState;
use pliantdb_storage::internal::store::MemoryStore;

use super::Violation;
use crate::bank::ledger::{Audit, Ledger, Record, WriteResult};
use crate::bank::{ACCOUNT, USER, shard_map};
use crate::faults::Faults;
use crate::world::{Time, World};

type Documents = BTreeMap<DocumentId, Record>;
type Check = fn(&Ledger, &Audit) -> Result<(), String>;

/// Returns all violations. A run that did not reach its audit has already violated liveness.
pub(crate) fn check(world: &World, ledger: &Ledger) -> Vec<Violation> {
    let Some(audit) = &ledger.audit else {
        return Vec::new();
    };
    let mut results = vec![
        ("every subslot is in exactly one shard", check_slots(world)),
        (
            "a transfer ends only once it is durable",
            world.handovers.violation.clone().map_or(Ok(()), Err),
        ),
    ];
    if !has_lost_entries(world) {
        let checks: [(_, Check); 7] = [
            (
                "the feed has each committed transaction once, whole and at its own timestamp",
                check_feed,
            ),
            ("a feed follower sees no gap and no duplicate", check_follower),
            (
                "no key is lost, and no transaction is half visible",
                check_snapshots,
            ),
            ("a short read shows one timestamp", check_short_reads),
            ("a referenced document exists", check_references),
            ("unique keys stay unique", check_unique_keys),
            ("reads across shards see acknowledged writes", check_freshness),
        ];
        results.extend(checks.map(|(invariant, check)| (invariant, check(ledger, audit))));
        results.push(("all shards have the same schema", check_schemas(world)));
    }
    let violations = results.into_iter().filter_map(|(invariant, result)| {
        Some(Violation {
            invariant,
            details: result.err()?,
        })
    });
    violations.collect()
}

/// Whether a forced failover of one of the bank's groups discarded an entry that a replica had applied.
pub(crate) fn has_lost_entries(world: &World) -> bool {
    world.node_events.iter().any(|emitted| {
        matches!(emitted.event, Event::Forced { group, incarnation, fork }
            if world.bank_groups.contains(&group) && world.has_applied_beyond(group, incarnation, fork))
    })
}

/// The bank's replicas on all running hosts, whether or not the meta group wants them.
fn replicas(world: &World) -> impl Iterator<Item = (usize, &GroupState<MemoryStore>)> {
    let processes = world
        .hosts
        .iter()
        .enumerate()
        .filter_map(|(host, machine)| Some((host, machine.process.as_ref()?)));
    processes.flat_map(|(host, process)| {
        world
            .bank_groups
            .iter()
            .filter_map(move |group| Some((host, process.applier.state(*group)?)))
    })
}

pub(crate) fn has_intents(world: &World) -> bool {
    replicas(world).any(|(_, state)| state.monitor().status().locks.transactions().next().is_some())
}

fn check_slots(world: &World) -> Result<(), String> {
    let (_, meta) = Faults::meta(world).ok_or("no node has the meta state")?;
    let shards: BTreeMap<GroupId, _> = meta
        .shards()
        .filter(|(group, ..)| world.bank_groups.contains(group))
        .map(|(group, _, shard)| (group, shard.range()))
        .collect();
    let slots = shard_map(&meta).ok_or("the bank has no shard map")?.entry.slots;
    let mut indexes: Vec<u16> = shards
        .values()
        .flat_map(|range| range.start.index(slots)..range.end.index(slots))
        .collect();
    indexes.sort_unstable();
    if !indexes.into_iter().eq(0..slots.subslot_count()) {
        return Err(format!("the shard map is {shards:?}"));
    }
    match replicas(world).find(|(_, state)| shards.get(&state.group()) != Some(&state.shard().range())) {
        Some((host, state)) => Err(format!(
            "group {} has slots {:?} on host {host}, but the shard map is {shards:?}",
            state.group(),
            state.shard().range()
        )),
        None => Ok(()),
    }
}

fn check_schemas(world: &World) -> Result<(), String> {
    let views: Vec<_> = replicas(world)
        .map(|(_, state)| (state.group(), state.metadata().views.clone()))
        .collect();
    match views.windows(2).find(|pair| pair[0].1 != pair[1].1) {
        Some(pair) => Err(format!("the views differ: {pair:?}")),
        None => Ok(()),
    }
}

fn check_feed(ledger: &Ledger, audit: &Audit) -> Result<(), String> {
    let mut committed = BTreeMap::new();
    for transaction in &audit.feed {
        let ids = || transaction.changes.iter().map(|change| &change.id);
        let receipt = ids().next_back();
        let write = receipt.and_then(|receipt| ledger.writes.get(receipt));
        if !write.is_some_and(|write| write.changes.iter().map(|(id, _)| id).eq(ids())) {
            return Err(format!("{transaction:?} does not match {write:?}"));
        }
        if let Some(first) = committed.insert(receipt, transaction.timestamp) {
            return Err(format!(
                "{write:?} committed at {first:?} and at {:?}",
                transaction.timestamp
            ));
        }
    }
    for (receipt, write) in &ledger.writes {
        let found = committed.get(&Some(receipt));
        let is_consistent = match &write.result {
            WriteResult::Unknown => true,
            WriteResult::Failed => found.is_none(),
            WriteResult::Committed { at, .. } => found == Some(at),
        };
        if !is_consistent {
            return Err(format!("the feed has {write:?} at {found:?}"));
        }
    }
    Ok(())
}

fn check_follower(ledger: &Ledger, audit: &Audit) -> Result<(), String> {
    let mut expected = audit
        .feed
        .iter()
        .take_while(|transaction| transaction.timestamp <= ledger.followed_until);
    for received in ledger.followed.iter().map(Some).chain([None]) {
        let expected = expected.next();
        if received != expected {
            return Err(format!(
                "the follower received {received:?} instead of {expected:?}"
            ));
        }
    }
    Ok(())
}

/// The documents that the feed's transactions up to `at` produce.
fn replay(ledger: &Ledger, audit: &Audit, at: Timestamp, has_receipts: bool) -> Documents {
    let mut documents = Documents::new();
    for transaction in audit
        .feed
        .iter()
        .take_while(|transaction| transaction.timestamp <= at)
    {
        let Some(write) = transaction
            .changes
            .last()
            .and_then(|receipt| ledger.writes.get(&receipt.id))
        else {
            continue;
        };
        let revision = Revision::at(transaction.timestamp);
        for (id, value) in write.changes.iter().rev().skip(usize::from(!has_receipts)) {
            match *value {
                Some(value) => documents.insert(id.clone(), Record { revision, value }),
                None => documents.remove(id),
            };
        }
    }
    documents
}

fn values<'d>(documents: &'d Documents, kind: &'d str) -> impl Iterator<Item = i64> + 'd {
    documents
        .iter()
        .filter(move |(id, _)| id.as_str().starts_with(kind))
        .map(|(_, record)| record.value)
}

fn check_snapshots(ledger: &Ledger, audit: &Audit) -> Result<(), String> {
    let snapshots = ledger
        .snapshots
        .iter()
        .map(|snapshot| (snapshot.at, &snapshot.documents, false));
    for (at, documents, has_receipts) in
        snapshots.chain([(Timestamp::from_bits(u64::MAX), &audit.documents, true)])
    {
        let expected = replay(ledger, audit, at, has_receipts);
        if let Some(id) = expected
            .keys()
            .chain(documents.keys())
            .find(|id| expected.get(*id) != documents.get(*id))
        {
            return Err(format!(
                "at {at:?}, {id} is {:?} instead of {:?}",
                documents.get(id),
                expected.get(id)
            ));
        }
        let total: i64 = values(documents, ACCOUNT).sum();
        if total != 0 {
            return Err(format!("at {at:?}, the balances add up to {total}"));
        }
    }
    Ok(())
}

fn check_short_reads(ledger: &Ledger, audit: &Audit) -> Result<(), String> {
    for reads in ledger.point_reads.chunk_by(|one, other| one.at == other.at) {
        let Some(at) = reads[0].at else { continue };
        let expected = replay(ledger, audit, at, false);
        if let Some(read) = reads
            .iter()
            .find(|read| read.record.as_ref() != expected.get(&read.id))
        {
            return Err(format!("{read:?} should have seen {:?}", expected.get(&read.id)));
        }
    }
    Ok(())
}

fn check_references(ledger: &Ledger, audit: &Audit) -> Result<(), String> {
    for write in ledger.writes.values() {
        if let (Some(parent), WriteResult::Committed { at, .. }) = (&write.parent, write.result)
            && !replay(ledger, audit, at, false).contains_key(parent)
        {
            return Err(format!("{write:?} committed without its parent"));
        }
    }
    Ok(())
}

fn check_unique_keys(ledger: &Ledger, audit: &Audit) -> Result<(), String> {
    let mut keys = BTreeMap::new();
    for transaction in &audit.feed {
        let write = transaction
            .changes
            .last()
            .and_then(|receipt| ledger.writes.get(&receipt.id));
        let changes = write.into_iter().flat_map(|write| &write.changes);
        keys.extend(changes.filter(|(id, _)| id.as_str().starts_with(USER)).cloned());
        let mut seen = BTreeSet::new();
        if !keys.values().flatten().all(|key| seen.insert(*key)) {
            return Err(format!(
                "at {:?}, the users have the keys {keys:?}",
                transaction.timestamp
            ));
        }
    }
    let owned: BTreeSet<i64> = values(&audit.documents, USER).collect();
    if audit
        .free_keys
        .iter()
        .any(|(key, is_free)| *is_free == owned.contains(key))
    {
        return Err(format!(
            "the users have the keys {owned:?}, but new claims succeeded as follows: {:?}",
            audit.free_keys
        ));
    }
    Ok(())
}

fn check_freshness(ledger: &Ledger, _: &Audit) -> Result<(), String> {
    let latest_before = |began: Time, id: Option<&DocumentId>| {
        let writes = ledger
            .writes
            .values()
            .filter(|write| id.is_none_or(|id| write.changes.iter().any(|(other, _)| other == id)));
        let commits = writes.filter_map(|write| match write.result {
            WriteResult::Committed { at, acknowledged } if acknowledged < began => Some(at),
            _ => None,
        });
        commits.max()
    };
    let snapshots = ledger
        .snapshots
        .iter()
        .map(|snapshot| (snapshot.began, None, Some(snapshot.at)));
    let reads = ledger.point_reads.iter().map(|read| {
        (
            read.began,
            Some(&read.id),
            read.record.map(|record| record.revision.timestamp()),
        )
    });
    for (began, id, seen) in snapshots.chain(reads) {
        let latest = latest_before(began, id);
        if seen < latest {
            return Err(format!(
                "a read of {id:?} that began at {began} ns saw {seen:?}, but a commit at {latest:?} had been acknowledged"
            ));
        }
    }
    Ok(())
}
