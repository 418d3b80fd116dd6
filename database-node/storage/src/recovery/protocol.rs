//! The requests of backups, restores and the archive: `POST /admin/v1/recovery/NAME` on any node of a cluster.
//!
//! A body is the length of a JSON message as a little-endian u32, that message, and a binary payload, which may be empty. Every
//! request can be repeated. Requests name subslots and never shards, so splits, merges, moves and repacks do not affect them.

use std::ops::Range;

use pliantdb_core::{DatabaseName, SlotCount, Subslot, Timestamp};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::SegmentLayout;
pub use crate::encryption::backup_key::WrappedKey;
use crate::layout::catalog::{DatabaseEntry, DatabaseId};
pub use crate::layout::reserved::Policy;

pub trait Request: Serialize + DeserializeOwned {
    const NAME: &'static str;
    type Response: Serialize + DeserializeOwned;
}

macro_rules! requests {
    ($($name:literal: $request:ty => $response:ty,)*) => {$(
        impl Request for $request {
            const NAME: &'static str = $name;
            type Response = $response;
        }
    )*};
}

requests! {
    "describe": Describe => Description,
    "open-export": OpenExport => Export,
    "read-export": ReadExport => ExportPage,
    "hold-export": HoldExport => (),
    "start-archive": StartArchive => Timestamp,
    "read-archive": ReadArchive => ArchivePage,
    "find-idle": FindIdle => Vec<DatabaseId>,
    "trim-archive": TrimArchive => (),
    "stop-archive": StopArchive => (),
    "poll-deletions": PollDeletions => bool,
    "begin-restore": BeginRestore => RestoreState,
    "load": Load => (),
    "finish-restore": FinishRestore => (),
    "restore-accounts": RestoreAccounts => (),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CallError {
    /// Status 503 or 429, or no response. The caller repeats the request after a backoff.
    #[error("{0}")]
    Unavailable(String),
    /// Status 410: the export, the database or the archived writes no longer exist.
    #[error("{0}")]
    Gone(String),
    /// Status 404 or 501: a standalone node, or a node that lacks the request.
    #[error("{0}")]
    Unsupported(String),
    /// Any other status.
    #[error("{0}")]
    Refused(String),
}

/// A blocking connection to a cluster, for concurrent use.
pub trait Transport: Sync {
    /// Sends a body to the node with the name `preferred` if it is known and reachable, and otherwise to any node.
    fn send(&self, preferred: Option<&str>, name: &str, body: Vec<u8>) -> Result<Vec<u8>, CallError>;
}

/// Returns the response and its payload.
pub fn call<R: Request>(
    transport: &dyn Transport,
    preferred: Option<&str>,
    request: &R,
    payload: &[u8],
) -> Result<(R::Response, Vec<u8>), CallError> {
    decode(transport.send(preferred, R::NAME, encode(request, payload)?)?)
}

pub fn encode(message: &impl Serialize, payload: &[u8]) -> Result<Vec<u8>, CallError> {
    let json = serde_json::to_vec(message).map_err(malformed)?;
    let length = u32::try_from(json.len()).map_err(malformed)?;
    Ok([&length.to_le_bytes()[..], &json, payload].concat())
}

pub fn decode<T: DeserializeOwned>(mut body: Vec<u8>) -> Result<(T, Vec<u8>), CallError> {
    let json = body
        .split_first_chunk()
        .and_then(|(length, rest)| rest.get(..u32::from_le_bytes(*length) as usize))
        .ok_or_else(|| malformed("it is truncated"))?;
    let (message, length) = (serde_json::from_slice(json).map_err(malformed)?, json.len());
    body.drain(..4 + length);
    Ok((message, body))
}

fn malformed(reason: impl std::fmt::Display) -> CallError {
    CallError::Refused(format!("the recovery message is malformed: {reason}"))
}

/// A linearizable read of the cluster's metadata. The response's payload is the sealed accounts.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Describe {
    /// The key of earlier objects. The node keeps it if it can unwrap it, so that unchanged data yields the same objects.
    pub key: Option<WrappedKey>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The cluster id, as a backup's origin records it.
    pub cluster: String,
    /// The name of the responding node.
    pub node: String,
    /// That node's clock.
    pub now: Timestamp,
    /// The key to pass with later requests. `None` if the node is not encrypted.
    pub key: Option<WrappedKey>,
    /// The highest database id ever assigned.
    pub last_database: u32,
    /// Without those that are being restored.
    pub databases: Vec<DatabaseDescription>,
    /// The databases that the cluster lacks until their restore has finished.
    pub missing: Vec<DatabaseName>,
    /// The names of the nodes without a master key. Releases up to 0.1.2 report none.
    #[serde(default)]
    pub unencrypted_nodes: Vec<String>,
}

impl Description {
    /// The state of an incomplete cluster must not become the latest one in a store.
    pub(super) fn check_complete(&self) -> Result<(), CallError> {
        self.missing.first().map_or(Ok(()), |name| Err(CallError::Refused(format!(
"the cluster lacks database {name} until its restore has finished; run `pliant-node restore --into`, or delete the database"
))))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseDescription {
    pub name: DatabaseName,
    pub entry: DatabaseEntry,
    /// Differs after every forced failover that may have lost writes of this database.
    pub lineage: u64,
    /// The shards and their leaders.
    pub shards: Vec<Location>,
    pub policy: Policy,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    pub slots: Range<Subslot>,
    /// The name of the node that serves these slots without forwarding.
    pub node: String,
}

/// Takes a snapshot of all shards at one timestamp, with every acknowledged write. The response's payload is the sealed
/// database metadata.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OpenExport {
    pub database: DatabaseId,
    pub key: Option<WrappedKey>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Export {
    /// Opaque, and valid on every node.
    pub id: String,
    /// Not earlier than the response to a preceding [`StartArchive`].
    pub at: Timestamp,
    /// The lineage both before and after the snapshot was taken.
    pub lineage: u64,
    pub parts: Vec<Location>,
    /// The segments in the snapshot.
    pub layout: SegmentLayout,
    /// An estimate of the uncompressed size, for progress.
    pub bytes: u64,
}

/// The response's payload is one sealed block of sorted puts, or empty if the segment has no further record.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReadExport {
    pub id: String,
    /// The segment's first subslot.
    pub slot: Subslot,
    /// Empty at first, and then the previous page's `next`.
    pub after: Vec<u8>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ExportPage {
    pub next: Option<Vec<u8>>,
    /// The block's uncompressed size.
    pub bytes: u64,
}

/// Keeps all parts of an export for another minute, or releases them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HoldExport {
    pub id: String,
    pub release: bool,
}

/// Makes every segment record its writes. All writes after the returned timestamp are recorded. It is refused while another
/// `owner` has trimmed or sent [`FindIdle`] within the last five minutes, and otherwise replaces the previous timeline.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StartArchive {
    pub database: DatabaseId,
    /// Identifies the destination.
    pub owner: u64,
    /// Identifies an unbroken sequence of writes.
    pub timeline: u64,
    /// Recording stops when the database's untrimmed records exceed this size. Nodes lower it to fit their disks.
    pub max_bytes: u64,
}

/// Reads the writes in `after < timestamp <= until`, once no other can commit in that range. The response's payload is one sealed
/// list of writes, or empty. The pages list each subslot's writes in timestamp order. Fails with [`CallError::Gone`] if any is
/// missing, or if the timeline or the lineage differs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReadArchive {
    pub database: DatabaseId,
    pub timeline: u64,
    pub lineage: u64,
    /// Need not be the slots of one shard.
    pub slots: Range<Subslot>,
    pub after: Timestamp,
    pub until: Timestamp,
    /// Empty at first, and then the previous page's `next`.
    pub cursor: Vec<u8>,
    pub key: Option<WrappedKey>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ArchivePage {
    pub next: Option<Vec<u8>>,
}

/// Returns the databases that have no acknowledged write after their cursor, without appending to any log or waking any shard.
/// It promises nothing about later writes: one can still get a timestamp before `now`, so the next read starts at the same cursor.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FindIdle {
    pub owner: u64,
    /// The time of an earlier [`Description`].
    pub now: Timestamp,
    pub cursors: Vec<ArchiveCursor>,
}

/// Where the next [`ReadArchive`] of a database starts.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ArchiveCursor {
    pub database: DatabaseId,
    pub timeline: u64,
    pub lineage: u64,
    pub after: Timestamp,
}

/// Deletes the records up to and including `until`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TrimArchive {
    pub database: DatabaseId,
    pub timeline: u64,
    pub until: Timestamp,
}

/// Ends the recording of all databases, and deletes their records.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StopArchive {}

/// Returns whether the deletion of a database waits for the archiver, which then starts its next round at once.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PollDeletions {
    /// The databases that have a base. For a few seconds, deleting any other waits for one. `None` if the archiver is failing.
    pub recoverable: Option<Vec<DatabaseId>>,
}

/// Creates a database that is not served yet, or resumes the restore with the same fingerprint. It replaces an unfinished restore
/// with another fingerprint, and is refused if any other database has the name.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BeginRestore {
    pub name: DatabaseName,
    /// Identifies the sequence of blocks: their source, database and time.
    pub fingerprint: u64,
    pub slots: SlotCount,
    /// A shard gets whole segments.
    pub layout: SegmentLayout,
    /// The source's shard count. The cluster uses what its mode and nodes allow.
    pub shards: u16,
    /// Applies unless the cluster already has a policy for the name.
    pub policy: Policy,
    /// The stored size of the blocks, to check the free space.
    pub bytes: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RestoreState {
    pub database: DatabaseId,
    /// The shards and their leaders.
    pub shards: Vec<Location>,
    /// The number of the first block that each segment lacks.
    pub loaded: Vec<u64>,
    /// Whether this restore has finished, so that the database is served.
    pub is_finished: bool,
}

/// The payload is a compressed, unencrypted block. A block that was loaded before is ignored. Fails with [`CallError::Gone`] if an
/// earlier one is missing, after which the caller resumes with [`BeginRestore`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Load {
    pub database: DatabaseId,
    /// The segment's first subslot.
    pub slot: Subslot,
    /// The block's number in its segment, from 0.
    pub number: u64,
    /// Whether it has only sorted puts, which follow those of the previous block. A packed segment takes these in any order.
    pub is_base: bool,
}

/// Starts to serve the database, if every segment has all its blocks. The payload is the encoded database metadata.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FinishRestore {
    pub database: DatabaseId,
    pub layout: SegmentLayout,
    /// The number of blocks of each segment.
    pub blocks: Vec<u64>,
    /// New writes get later timestamps.
    pub at: Timestamp,
}

/// Adds the users, roles and API keys whose names are unused. The payload is the encoded accounts.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RestoreAccounts {}
