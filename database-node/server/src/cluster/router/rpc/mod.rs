//! The requests that the servers of a cluster exchange, and their encoding.
//!
//! A request is the version, its id and its fields. A response is the version, a tag and the value or the [`Failure`].
//! Ids, tags and fields never change, because a cluster runs two versions during an upgrade.

mod recovery;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::time::Duration;

use pliantdb_cluster::node::LogPosition;
use pliantdb_cluster::routing::{Failure, RetryReason};
use pliantdb_cluster_transport::Pool;
use pliantdb_core::{
    Error, GroupId, Message, Operation, Outcome, Position, Rejection, Request, Subslot, Timestamp,
};
use pliantdb_storage::internal::DatabaseMetadata;
use pliantdb_storage::internal::recovery::protocol::WrappedKey;
use pliantdb_storage::internal::shard::{ArchiveRead, ShardRead, ShardResponse};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::execution::queue_protocol::{QueueRequest, QueueResponse};
use crate::execution::work::{RequestOptions, Served, Work};
use crate::security::login_sessions::SharedSession;
pub(crate) use recovery::{ArchiveState, FreeSpace, OpenedPart, SealedPage, ShardCursor};

const VERSION: u8 = 1;

/// A request to another node.
pub(crate) trait Rpc: Serialize + DeserializeOwned + Sync {
    const ID: u8;
    const POOL: Pool;
    /// What precedes a successful response.
    const TAG: &[u8];
    type Response: Serialize + DeserializeOwned + Send;
}

/// Declares requests as `id, pool: Name { fields } -> [tag] Response`.
macro_rules! rpcs {
    ($($(#[$doc:meta])* $id:literal, $pool:ident: $name:ident { $($field:ident: $type:ty),* } -> [$($tag:literal),*] $response:ty;)*) => {$(
        $(#[$doc])*
        #[derive(Debug, Serialize, Deserialize)]
        pub(crate) struct $name {
            $(pub(crate) $field: $type),*
        }

        impl Rpc for $name {
            const ID: u8 = $id;
            const POOL: Pool = Pool::$pool;
            const TAG: &[u8] = &[$($tag),*];
            type Response = $response;
        }
    )*};
}

rpcs! {
    /// Executes work that the sender has already authorized.
    0, Bulk: Forward { group: GroupId, work: Work, options: RequestOptions } -> [0, 0] Served;
    /// Gets a position that covers every acknowledged write, from the group's leader.
    1, ReadIndex: ReadIndex { group: GroupId } -> [1] LogPosition;
    /// Delivers a message to the node's subscribers, and counts them.
    2, Bulk: Publish { group: GroupId, message: Message } -> [2] u64;
    /// Gets the last index of the node's meta log, whether applied or not.
    3, Control: LastMetaIndex {} -> [3] u64;
    /// Waits briefly until the node has applied the meta log up to `index`, and until its stateless servers have its
    /// accounts. Returns its applied index, at once for index 0.
    4, Bulk: AwaitMeta { index: u64 } -> [3] u64;
    /// Proposes an operation that was prepared on the sender.
    5, Bulk: Propose { group: GroupId, operation: Operation } -> [7] Result<Outcome, Rejection>;
    /// Looks up a session by its token hash. Fails with [`Failure::SessionEnded`] after a logout.
    6, Control: FindSession { hash: [u8; 32] } -> [8] Option<SharedSession>;
    /// Stores a session that was created on the sender.
    7, Control: StoreSession { hash: [u8; 32], session: SharedSession } -> [2] u64;
    8, Control: EndSession { hash: [u8; 32] } -> [2] u64;
    /// Reads from a snapshot that the node holds for the sender.
    9, Bulk: ReadSnapshot { number: u64, request: Request } -> [0, 0] Served;
    10, Control: ReleaseSnapshot { number: u64 } -> [2] bool;
    /// Confirms that the sender received a snapshot's number. Returns whether the snapshot still exists.
    11, Control: HoldSnapshot { number: u64 } -> [2] bool;
    /// Notifies the node's subscribers that they missed messages, and counts them.
    12, Control: MessagesLost { group: GroupId, messages: u64 } -> [2] u64;
    /// Like [`ReadIndex`], confirmed by a majority.
    13, ReadIndex: QuorumReadIndex { group: GroupId } -> [1] LogPosition;
    // Ids 14 to 16 and tags 10 and 11 are retired, and must not be reused.
    /// Executes several encoded [`Forward`] reads, and returns their encoded responses.
    17, ShardRead: ForwardBatch { requests: Vec<ByteBuf> } -> [12] Vec<ByteBuf>;
    /// Seals a shard's part of a snapshot at `at`, holds it for at least `lifetime`, and reads from it.
    18, ShardRead: ReadShardSnapshot { number: u64, at: Timestamp, read: Option<ShardRead>, lifetime: Duration } -> [13] Option<ShardResponse>;
    19, Control: ReleaseShardSnapshot { number: u64 } -> [2] bool;
    /// Calls the task queue's broker.
    20, Bulk: Queue { request: QueueRequest } -> [14] QueueResponse;
    /// Like [`Queue`], for a request that waits for a task.
    21, LongPoll: AwaitTask { request: QueueRequest } -> [14] QueueResponse;
    /// Opens a shard's part of an export.
    22, Bulk: OpenExportPart { group: GroupId, slots: Range<Subslot>, key: Option<WrappedKey> } -> [15] OpenedPart;
    23, Bulk: SealExportPart { number: u64, at: Timestamp } -> [16] DatabaseMetadata;
    /// Reads the block after a cursor. Returns `None` if the part no longer exists.
    24, Bulk: ReadExportPart { number: u64, slot: Subslot, after: Vec<u8> } -> [17] Option<SealedPage>;
    /// Renews or ends a part's lease. Returns whether the part existed.
    25, Control: HoldExportPart { number: u64, release: bool } -> [2] bool;
    /// Reads archived writes from a shard. The inner error says why they no longer exist.
    26, Bulk: ReadArchivePart { group: GroupId, read: ArchiveRead, key: Option<WrappedKey> } -> [18] Result<SealedPage, String>;
    /// Counts the restored blocks of each segment of a shard.
    27, Bulk: LoadedBlocks { group: GroupId, slots: Range<Subslot> } -> [19] Vec<u64>;
    /// With `after`, it first waits briefly for the node's replica of that group to catch up.
    28, Bulk: MeasureSpace { after: Option<GroupId> } -> [20] FreeSpace;
    /// Returns `None` if the node has no master key.
    29, Control: GenerateBackupKey {} -> [21] Option<WrappedKey>;
    /// Returns the secret of a backup key, if the node has its master key.
    30, Control: UnwrapBackupKey { key: WrappedKey } -> [22] Option<Vec<u8>>;
    /// Lists the sessions that were logged out recently, for a node that may have missed that.
    31, Control: EndedSessions { within: Duration } -> [23] Vec<[u8; 32]>;
    /// Makes the node refuse writes to the database with this first group for a few seconds, or accept them again. This and the
    /// following are sent only from apply version 12 on.
    40, Control: FenceWrites { first: GroupId, is_fenced: bool } -> [40] ArchiveState;
    /// Gets the timestamp up to which a shard's writes are archived, if later ones are not.
    41, Bulk: ReadBacklog { group: GroupId, slots: Range<Subslot> } -> [41] Option<Timestamp>;
    /// Returns for each shard whether the node's replica has applied its whole log, and has recorded no write after the cursor.
    50, Bulk: CheckIdleShards { owner: u64, now: Timestamp, shards: Vec<ShardCursor> } -> [50] Vec<bool>;
    /// Gets the archive for which the node has recently found an idle shard, or makes the node forget it.
    51, Control: GetIdleOwner { release: bool } -> [51] Option<u64>;
}

/// The tags of failures.
const REJECTED: [u8; 2] = [0, 1];
const NOT_LEADER: u8 = 4;
const RETRYABLE: u8 = 5;
const AMBIGUOUS: u8 = 6;
const SESSION_ENDED: u8 = 9;

pub(crate) fn unknown_request(reason: &str) -> Failure {
    RetryReason::UnknownRequest(reason.to_owned()).into()
}

fn frame(tag: &[u8], value: &impl Serialize) -> Result<Vec<u8>, Error> {
    postcard::to_extend(value, [&[VERSION], tag].concat()).map_err(Error::invalid)
}

pub(crate) fn encode<R: Rpc>(request: &R) -> Result<Vec<u8>, Error> {
    frame(&[R::ID], request)
}

pub(crate) fn is<R: Rpc>(bytes: &[u8]) -> bool {
    bytes.starts_with(&[VERSION, R::ID])
}

/// The group of a [`Forward`], without decoding its work.
pub(crate) fn forwarded_group(bytes: &[u8]) -> Option<GroupId> {
    postcard::from_bytes(bytes.strip_prefix(&[VERSION, Forward::ID])?).ok()
}

/// Decodes a request. Returns `None` if it has another id or version.
pub(crate) fn decode<R: Rpc>(bytes: &[u8]) -> Option<Result<R, Failure>> {
    let fields = bytes.strip_prefix(&[VERSION, R::ID])?;
    Some(postcard::from_bytes(fields).map_err(|error| unknown_request(&error.to_string())))
}

pub(crate) fn encode_response<R: Rpc>(response: Result<R::Response, Failure>) -> Vec<u8> {
    let encoded = response.and_then(|value| Ok(frame(R::TAG, &value)?));
    encoded.unwrap_or_else(|failure| encode_failure(&failure))
}

pub(crate) fn encode_failure(failure: &Failure) -> Vec<u8> {
    let encoded = match failure {
        Failure::NotLeader(leader) => frame(&[NOT_LEADER], leader),
        Failure::Retryable(reason) => frame(&[RETRYABLE], &reason.to_string()),
        Failure::Ambiguous(reason) => frame(&[AMBIGUOUS], reason),
        Failure::SessionEnded => frame(&[SESSION_ENDED], &()),
        Failure::Rejected(error) => frame(&REJECTED, &(error, None::<Position>)),
    };
    // The receiver treats an empty response as ambiguous.
    encoded.unwrap_or_default()
}

pub(crate) fn decode_response<R: Rpc>(bytes: &[u8]) -> Result<R::Response, Failure> {
    fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Failure> {
        postcard::from_bytes(bytes).map_err(|error| {
            Failure::Ambiguous(format!("cannot decode the response of another node: {error}"))
        })
    }
    match bytes {
        [VERSION, rest @ ..] if let Some(value) = rest.strip_prefix(R::TAG) => parse(value),
        [VERSION, rest @ ..] if let Some(error) = rest.strip_prefix(&REJECTED) => {
            Err(Failure::Rejected(parse(error)?))
        }
        [VERSION, NOT_LEADER, leader @ ..] => Err(Failure::NotLeader(parse(leader)?)),
        [VERSION, RETRYABLE, reason @ ..] => Err(RetryReason::from_message(parse(reason)?).into()),
        [VERSION, AMBIGUOUS, reason @ ..] => Err(Failure::Ambiguous(parse(reason)?)),
        [VERSION, SESSION_ENDED] => Err(Failure::SessionEnded),
        _ => Err(Failure::Ambiguous(
            "another node sent an unexpected response".to_owned(),
        )),
    }
}
