//! The key layout. Stored data depends on every detail of it.
//!
//! ```text
//! database id   u32, big-endian     0 for the meta range
//! segment       u16, big-endian     stores a range of subslots, or node-local data; `segment_id` lists the ids
//! space         u8                  the kind of data:
//!
//!   0 descriptor                                         the subslots and the state of a packed segment
//!   1 documents   collection 00 id
//!   2 changes     commit timestamp u64 | number in the transaction u32
//!   3 history     reserved for before-images
//!   4 entries     view u32 | key | id; the n-th repeat of the same key and id appends 00 | n u16
//!   5 emitted     view u32 | id                          the keys that a document has in a view
//!   6 owners      view u32 | key                         the document that owns a key of a unique view
//!   7 partials    view u32 | level u8 | first entry      reduced values of runs of entries; local, rebuildable
//!   8 stale       view u32 | timestamp u64 | entry       entries that partials do not include yet; local
//!                 0 u32 | kind u8 | collection 00        a counter of documents (`counts`); local
//!                 0 u32 | 2 | view u32                   the checkpoint of a view's build (`checkpoints`); local
//!   9 values      namespace 00 key                       the key-value store
//!  10 expiries    milliseconds u64 | namespace 00 key    its expiry index
//!  11 requests    request id (16 bytes)                  the outcome of a write, for deduplication; its subslot may follow
//!  12 intents     transaction id (16 bytes)              what a prepared transaction will change in this segment;
//!                                                        a packed segment appends the subslot u16
//!  13 decisions   transaction id (16 bytes)              whether a transaction committed; in its home segment
//!  14 position    view u32                               a lazy view's position, except in segment 65,535; local
//!  15 archived    commit u64 | entry u64 | number u32    a part of a write, by timestamps, until it is archived
//!  16 archive header                                     whether and since when the segment records its writes
//!  17 restore                                            the blocks that a restore has loaded
//!
//! 0 | 1                             the applied record of the embedded database
//! 0 | 2 | name                      a database
//! 0 | 3 | group u64 | kind u8       a consensus group's record: 1 its shard, 2 its database metadata,
//!                                   3 its applied log position, 4 the marker of a snapshot installation,
//!                                   5 the snapshot being received, 6 | number u32 a chunk of that snapshot,
//!                                   7 slots that another group has released to it, 8 the tables of the snapshot
//! 0 | 4 | database id | key id u16  a wrapped data key; visible only to the encrypting store
//! 0 | 5 | database id               database metadata
//! 0 | 6                             the highest database id ever assigned
//! 0 | 7 | database id | view u32    a lazy view's position in the change log; local
//! 0 | 8 | kind u8 | name            an account: 1 a user, 2 a role, 3 an API key
//! 0 | 9 | database id               a placement filter; only in a cluster's backup, until it bootstraps a cluster
//! 0 | 10 | name                     a database name that awaits its restore; only in a seed
//! ```
//! - Names are ASCII, terminated by 00. Ids and key-value keys are UTF-8 without control characters, and extend to the
//!   end of the key. View keys are self-delimiting ([`pliantdb_core::Key`]).
//! - A record is stored in the segment that has its subslot. A document and its view entries have the subslot of its id.
//!   Lazy view entries are stored in a local segment (docs/decisions/0007-lazy-views-outside-slots.md). Before version 2
//!   of the lazy view record, they were in the document's slot.
//! - With `shardBy`, only the id up to its first colon is hashed. Unique keys that contain the field share that subslot.
//! - Any other unique key's subslot is derived from its view id followed by its bytes. A key-value pair's subslot is derived from its
//!   namespace and key. Numbers are big-endian.
//! - A write's outcome is stored in the segment of its first document or key, and moves with it to another shard. A
//!   request id starts with its timestamp.
//! - A string id never contains a byte below 0x20, which permanently reserves two extensions. A first byte below 0x20
//!   is a tag for another kind of id, which must be self-delimiting. A 0x00 after an id starts a suffix.
//!
//! As a result, a database and a collection in a segment are each one key range, and a shard is at most two.

use pliantdb_core::access::Account;
use pliantdb_core::{
    CollectionName, DatabaseName, DocumentId, GroupId, KeyName, NamespaceName, RequestId, Subslot, Timestamp,
    ViewId, WriteAction,
};

use crate::layout::catalog::{DatabaseEntry, DatabaseId, DatabaseState, StoredDatabase};
use crate::layout::partitioner::Partitioner;
use crate::layout::segment::Segment;
use crate::layout::segment_id::SegmentId;
use crate::store::KeyRange;
use crate::store::key_prefixes::{Space, collection_of};

/// The spaces whose keys start with a view id.
const VIEW_SPACES: [Space; 5] = [
    Space::Entries,
    Space::Emitted,
    Space::Owners,
    Space::Partials,
    Space::Stale,
];

/// The first and last space of each run that backups by shard and the archive contain.
const BACKED_UP: [(Space, Space); 2] = [
    (Space::Documents, Space::Owners),
    (Space::Values, Space::Expiries),
];

/// Key of the applied record.
pub(crate) const APPLIED: [u8; 5] = [0, 0, 0, 0, 1];

/// Prefix of database records.
pub(crate) const DATABASES: [u8; 5] = [0, 0, 0, 0, 2];

/// Prefix of group records.
pub(crate) const GROUPS: [u8; 5] = [0, 0, 0, 0, 3];

/// Prefix of database metadata records.
pub(crate) const METADATA: [u8; 5] = [0, 0, 0, 0, 5];

/// Key of the highest assigned database id.
pub(crate) const LAST_DATABASE: [u8; 5] = [0, 0, 0, 0, 6];

/// Prefix of lazy view positions.
pub(crate) const LAZY_VIEWS: [u8; 5] = [0, 0, 0, 0, 7];

/// Prefix of accounts, followed by one of the kinds below and the name.
pub(crate) const ACCOUNTS: [u8; 5] = [0, 0, 0, 0, 8];

/// Prefix of placement filters.
pub(crate) const FILTERS: [u8; 5] = [0, 0, 0, 0, 9];

/// Prefix of reserved database names.
pub(crate) const RESERVED: [u8; 5] = [0, 0, 0, 0, 10];

pub(crate) const USER: u8 = 1;

pub(crate) const ROLE: u8 = 2;

pub(crate) const API_KEY: u8 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum GroupRecord {
    Shard = 1,
    Metadata = 2,
    Position = 3,
    Installing = 4,
    Staged = 5,
    Chunk = 6,
    Released = 7,
    Tables = 8,
}

/// The keys that belong to no database.
pub(crate) fn meta_range() -> KeyRange {
    KeyRange::prefixed(&[0; 4])
}

/// The prefix of all records of a group.
pub(crate) fn group(group: GroupId) -> [u8; 13] {
    let mut key = [0; 13];
    key[..5].copy_from_slice(&GROUPS);
    key[5..].copy_from_slice(&group.get().to_be_bytes());
    key
}

/// The key of a group record, or the prefix of the group's chunks.
pub(crate) fn group_record(group_id: GroupId, record: GroupRecord) -> [u8; 14] {
    let mut key = [record as u8; 14];
    key[..13].copy_from_slice(&group(group_id));
    key
}

/// The key of a chunk of the snapshot that a group is receiving.
pub(crate) fn group_chunk(group_id: GroupId, number: u32) -> [u8; 18] {
    let mut key = [0; 18];
    key[..14].copy_from_slice(&group_record(group_id, GroupRecord::Chunk));
    key[14..].copy_from_slice(&number.to_be_bytes());
    key
}

/// Returns the group that a key belongs to, or `None` if the key is not a group record.
pub(crate) fn group_of(key: &[u8]) -> Option<GroupId> {
    let group = key.strip_prefix(&GROUPS)?.first_chunk()?;
    Some(GroupId::new(u64::from_be_bytes(*group)))
}

pub(crate) fn account(account: &Account) -> Vec<u8> {
    let (kind, name) = match account {
        Account::User(name) => (USER, name.as_str()),
        Account::Role(name) => (ROLE, name.as_str()),
        Account::ApiKey(name) => (API_KEY, name.as_str()),
    };
    [&ACCOUNTS[..], &[kind], name.as_bytes()].concat()
}

pub(crate) fn database(name: &DatabaseName) -> Vec<u8> {
    [&DATABASES, name.as_str().as_bytes()].concat()
}

pub(crate) fn filter(database: DatabaseId) -> Vec<u8> {
    [&FILTERS[..], &database.get().to_be_bytes()].concat()
}

pub(crate) fn metadata(database: DatabaseId) -> Vec<u8> {
    [&METADATA[..], &database.get().to_be_bytes()].concat()
}

/// The key of a lazy view's position in the change log.
pub(crate) fn lazy_view(database: DatabaseId, local: Segment, view_id: ViewId) -> Vec<u8> {
    match local {
        Segment::LOCAL => [
            &LAZY_VIEWS[..],
            &database.get().to_be_bytes(),
            &view_id.get().to_be_bytes(),
        ]
        .concat(),
        local => view(database, local, Space::Position, view_id, 0),
    }
}

/// The range of a database's lazy view positions.
pub(crate) fn lazy_views(database: DatabaseId) -> KeyRange {
    KeyRange::prefixed(&[&LAZY_VIEWS[..], &database.get().to_be_bytes()].concat())
}

/// All keys of a database except its meta records.
pub(crate) fn database_range(database: DatabaseId) -> KeyRange {
    KeyRange::prefixed(&database.get().to_be_bytes())
}

/// All keys of a segment of a database.
pub(crate) fn segment_range(database: DatabaseId, segment: Segment) -> KeyRange {
    KeyRange::prefixed(&segment_prefix(database, segment))
}

pub(crate) fn segment_prefix(database: DatabaseId, segment: Segment) -> [u8; 6] {
    id_prefix(database, segment.id())
}

/// The prefix of the segment with this id.
pub(crate) fn id_prefix(database: DatabaseId, id: SegmentId) -> [u8; 6] {
    let mut key = [0; 6];
    key[..4].copy_from_slice(&database.get().to_be_bytes());
    key[4..].copy_from_slice(&id.to_bytes());
    key
}

/// A key without its [`segment_prefix`].
pub(crate) fn relative(key: &[u8]) -> &[u8] {
    key.get(6..).unwrap_or_default()
}

/// The segment id of a key, if it belongs to this database.
pub(crate) fn segment_in(database: DatabaseId, key: &[u8]) -> Option<SegmentId> {
    let segment = key.strip_prefix(&database.get().to_be_bytes())?.first_chunk()?;
    Some(SegmentId::from_bytes(*segment))
}

/// The key of the only record in a space.
pub(crate) fn segment_record(database: DatabaseId, segment: Segment, space: Space) -> [u8; 7] {
    let mut key = [space as u8; 7];
    key[..6].copy_from_slice(&segment_prefix(database, segment));
    key
}

/// The key of a packed segment's descriptor, which precedes all its other keys.
pub(crate) fn descriptor(database: DatabaseId, segment: Segment) -> [u8; 7] {
    segment_record(database, segment, Space::Descriptor)
}

/// Whether any key of the store is a [`descriptor`].
pub(crate) fn is_descriptor(key: &[u8]) -> bool {
    key.len() == 7 && is_packed(key) && is_in(key, &[Space::Descriptor])
}

/// Whether any key of the store is in a packed segment.
pub(crate) fn is_packed(key: &[u8]) -> bool {
    match key {
        [0, 0, 0, 0, ..] => false,
        [_, _, _, _, high, low, ..] => SegmentId::from_bytes([*high, *low]).is_packed(),
        _ => false,
    }
}

fn spaces(database: DatabaseId, segment: Segment, (first, last): (Space, Space)) -> KeyRange {
    KeyRange {
        start: segment_record(database, segment, first).to_vec(),
        ..KeyRange::prefixed(&segment_record(database, segment, last))
    }
}

/// Whether a key in a segment is in one of these spaces.
pub(crate) fn is_in(key: &[u8], spaces: &[Space]) -> bool {
    spaces.iter().any(|space| key.get(6) == Some(&(*space as u8)))
}

/// The prefix of a space in a segment, with capacity for `extra_capacity` more bytes.
pub(crate) fn space(database: DatabaseId, segment: Segment, space: Space, extra_capacity: usize) -> Vec<u8> {
    let mut key = Vec::with_capacity(7 + extra_capacity);
    key.extend_from_slice(&database.get().to_be_bytes());
    key.extend_from_slice(&segment.id().to_bytes());
    key.push(space as u8);
    key
}

/// The prefix of a collection's documents in one segment.
pub(crate) fn collection(
    database: DatabaseId,
    segment: Segment,
    collection: &CollectionName,
    extra_capacity: usize,
) -> Vec<u8> {
    let name = collection.as_str().as_bytes();
    let mut key = space(
        database,
        segment,
        Space::Documents,
        name.len() + 1 + extra_capacity,
    );
    key.extend_from_slice(name);
    key.push(0);
    key
}

/// The prefix that a key shares with similar records: those of its collection, view or space in the same segment.
pub(crate) fn family(key: &[u8]) -> &[u8] {
    let has_view = is_in(key, &VIEW_SPACES);
    collection_of(key)
        .or(key.get(..if has_view { 11 } else { 7 }))
        .unwrap_or(key)
}

pub(crate) fn document(
    database: &StoredDatabase,
    in_collection: &CollectionName,
    id: &DocumentId,
) -> Vec<u8> {
    let mut key = collection(
        database.entry.id,
        database.segment_of(in_collection, id),
        in_collection,
        id.as_str().len(),
    );
    key.extend_from_slice(id.as_str().as_bytes());
    key
}

/// The key of a change: the `number`-th of the transaction committed at `timestamp`, from 0.
pub(crate) fn change(database: DatabaseId, segment: Segment, timestamp: Timestamp, number: u32) -> [u8; 19] {
    let mut key = [0; 19];
    key[..4].copy_from_slice(&database.get().to_be_bytes());
    key[4..6].copy_from_slice(&segment.id().to_bytes());
    key[6] = Space::Changes as u8;
    key[7..15].copy_from_slice(&timestamp.bits().to_be_bytes());
    key[15..].copy_from_slice(&number.to_be_bytes());
    key
}

/// The range of a segment's changes that committed before a timestamp.
pub(crate) fn changes_before(database: DatabaseId, segment: Segment, before: Timestamp) -> KeyRange {
    KeyRange {
        start: space(database, segment, Space::Changes, 0),
        end: Some(change(database, segment, before, 0).to_vec()),
    }
}

/// The prefix of a view's keys in one space of a segment.
pub(crate) fn view(
    database: DatabaseId,
    segment: Segment,
    in_space: Space,
    view: ViewId,
    extra_capacity: usize,
) -> Vec<u8> {
    let mut key = space(database, segment, in_space, 4 + extra_capacity);
    key.extend_from_slice(&view.get().to_be_bytes());
    key
}

/// All keys of a view in a segment.
pub(crate) fn view_ranges(
    database: DatabaseId,
    segment: Segment,
    view_id: ViewId,
) -> impl Iterator<Item = KeyRange> {
    let prefix = move |space| view(database, segment, space, view_id, 0);
    VIEW_SPACES
        .into_iter()
        .map(move |space| KeyRange::prefixed(&prefix(space)))
}

/// Whether a key in a segment holds replicated data, as opposed to node-local data.
pub(crate) fn is_replicated(key: &[u8]) -> bool {
    let is_local = |space: &u8| *space == Space::Partials as u8 || *space == Space::Stale as u8;
    key.get(6).is_some_and(|space| !is_local(space))
}

/// Returns the view version that a node-local key belongs to.
pub(crate) fn view_of(key: &[u8]) -> Option<(DatabaseId, ViewId)> {
    let number = |at: usize| {
        key.get(at..)?
            .first_chunk()
            .map(|bytes| u32::from_be_bytes(*bytes))
    };
    if key.starts_with(&LAZY_VIEWS) {
        Some((
            DatabaseId::from(number(LAZY_VIEWS.len())?),
            ViewId::from(number(LAZY_VIEWS.len() + 4)?),
        ))
    } else {
        Some((DatabaseId::from(number(0)?), ViewId::from(number(7)?)))
    }
}

/// The key suffix of a view entry: the view key, the document id, and a counter if the document has already emitted
/// that key.
pub(crate) fn entry(key: &[u8], id: &DocumentId, repeats: u16) -> Vec<u8> {
    let id = id.as_str().as_bytes();
    let mut entry = Vec::with_capacity(key.len() + id.len() + 3);
    entry.extend_from_slice(key);
    entry.extend_from_slice(id);
    if repeats > 0 {
        entry.push(0);
        entry.extend_from_slice(&repeats.to_be_bytes());
    }
    entry
}

/// Splits an entry into its view key and document id. Returns `None` if it is malformed.
pub(crate) fn split_entry(entry: &[u8]) -> Option<(&[u8], &[u8])> {
    let (key, id) = entry.split_at(pliantdb_core::key::encoded_length(entry)?);
    Some((
        key,
        match id {
            // An id never contains a zero byte.
            [id @ .., 0, _, _] => id,
            id => id,
        },
    ))
}

pub(crate) fn slot_of_owner(database: &DatabaseState, view_id: ViewId, key: &[u8]) -> Subslot {
    let view = database.metadata.views.iter().find(|view| view.id == view_id);
    match view.and_then(|view| pliantdb_query::shard_key_of_unique(&view.definition.name, key)) {
        Some(shard_key) => database.entry.slots.subslot_of(shard_key.as_bytes()),
        None => slot_of_unique_key(database.entry, view_id, key),
    }
}

pub(crate) fn slot_of_unique_key(database: DatabaseEntry, view_id: ViewId, key: &[u8]) -> Subslot {
    database
        .slots
        .subslot_of(&[&view_id.get().to_be_bytes(), key].concat())
}

pub(crate) fn slot_of_key(database: DatabaseEntry, namespace: &NamespaceName, key: &KeyName) -> Subslot {
    database.slots.subslot_of(&namespaced(namespace, key.as_str()))
}

/// The key that records which document owns a key of a unique view.
pub(crate) fn owner(database: &StoredDatabase, view_id: ViewId, key: &[u8]) -> Vec<u8> {
    let segment = database
        .segments
        .segment_of(slot_of_owner(database, view_id, key));
    let mut owner = view(database.entry.id, segment, Space::Owners, view_id, key.len());
    owner.extend_from_slice(key);
    owner
}

/// The key suffix of a key-value pair.
pub(crate) fn namespaced(namespace: &NamespaceName, key: &str) -> Vec<u8> {
    [namespace.as_str().as_bytes(), &[0], key.as_bytes()].concat()
}

/// The key of a value of the key-value store.
pub(crate) fn value(database: &StoredDatabase, namespace: &NamespaceName, key: &KeyName) -> Vec<u8> {
    let name = namespaced(namespace, key.as_str());
    let mut value = space(
        database.entry.id,
        database
            .segments
            .segment_of(database.entry.slots.subslot_of(&name)),
        Space::Values,
        name.len(),
    );
    value.extend_from_slice(&name);
    value
}

/// The key of a value in the expiry index.
pub(crate) fn expiry(
    database: &StoredDatabase,
    namespace: &NamespaceName,
    key: &KeyName,
    millis: u64,
) -> Vec<u8> {
    let name = namespaced(namespace, key.as_str());
    let mut expiry = space(
        database.entry.id,
        database
            .segments
            .segment_of(database.entry.slots.subslot_of(&name)),
        Space::Expiries,
        8 + name.len(),
    );
    expiry.extend_from_slice(&millis.to_be_bytes());
    expiry.extend_from_slice(&name);
    expiry
}

/// The subslot that stores a write's outcome: that of its first document or key. `None` for an empty transaction.
pub(crate) fn slot_of_request(database: &DatabaseState, write: &WriteAction) -> Option<Subslot> {
    match write {
        WriteAction::Transact(changes) => changes
            .first()
            .map(|change| database.slot_of(&change.collection, &change.id)),
        WriteAction::ChangeKey { namespace, key, .. } => Some(slot_of_key(database.entry, namespace, key)),
    }
}

/// The key of a write's outcome in this subslot.
pub(crate) fn request(database: &StoredDatabase, id: RequestId, slot: Subslot) -> Vec<u8> {
    dated(
        database.entry.id,
        database.segments.segment_of(slot),
        Space::Requests,
        id,
    )
}

/// The key of a record in a space that is ordered by request or transaction id, and therefore by time.
pub(crate) fn dated(database: DatabaseId, segment: Segment, in_space: Space, id: RequestId) -> Vec<u8> {
    let mut key = space(database, segment, in_space, 16);
    key.extend_from_slice(&id.to_bytes());
    key
}

/// Whether a key in a segment holds a document, a view entry or the owner of a unique key.
pub(crate) fn is_queried(key: &[u8]) -> bool {
    is_in(key, &[Space::Documents, Space::Entries, Space::Owners])
}

/// Whether a key in a segment is replicated, and is not a record of the archive or of a restore.
pub(crate) fn is_shard_data(key: &[u8]) -> bool {
    is_replicated(key) && !is_in(key, &[Space::Archived, Space::ArchiveHeader, Space::Restore])
}

/// Whether a key in a segment is in its [`backed_up_ranges`].
pub(crate) fn is_backed_up(key: &[u8]) -> bool {
    let mut runs = BACKED_UP
        .into_iter()
        .map(|(first, last)| (first as u8)..=(last as u8));
    key.get(6)
        .is_some_and(|space| runs.any(|run| run.contains(space)))
}

pub(crate) fn backed_up_ranges(database: DatabaseId, segment: Segment) -> [KeyRange; 2] {
    BACKED_UP.map(|run| spaces(database, segment, run))
}

/// The key of the `number`-th record that the entry at `entry` adds to the archive.
pub(crate) fn archived(
    database: DatabaseId,
    segment: Segment,
    commit: Timestamp,
    entry: Timestamp,
    number: u32,
) -> [u8; 27] {
    let mut key = [0; 27];
    key[..7].copy_from_slice(&segment_record(database, segment, Space::Archived));
    key[7..15].copy_from_slice(&commit.bits().to_be_bytes());
    key[15..23].copy_from_slice(&entry.bits().to_be_bytes());
    key[23..].copy_from_slice(&number.to_be_bytes());
    key
}

/// The range of a segment's archived writes in `after < commit <= until`.
pub(crate) fn archived_between(
    database: DatabaseId,
    segment: Segment,
    after: Timestamp,
    until: Timestamp,
) -> KeyRange {
    let past = |commit| {
        archived(
            database,
            segment,
            commit,
            Timestamp::from_bits(u64::MAX),
            u32::MAX,
        )
        .to_vec()
    };
    KeyRange {
        start: past(after),
        end: Some(past(until)),
    }
}

/// The range of a segment's outcomes whose request ids are older than `millis` since the Unix epoch.
pub(crate) fn requests_before(database: DatabaseId, segment: Segment, millis: u64) -> KeyRange {
    dated_before(database, segment, Space::Requests, millis)
}

/// The range of a segment's [`dated`] records that are older than `millis` since the Unix epoch.
pub(crate) fn dated_before(database: DatabaseId, segment: Segment, in_space: Space, millis: u64) -> KeyRange {
    let start = space(database, segment, in_space, 0);
    // The first six bytes of a request id are its timestamp.
    let [time @ .., _, _] = Timestamp::at_millis(millis).bits().to_be_bytes();
    let end = Some([&start[..], &time].concat());
    KeyRange { start, end }
}
