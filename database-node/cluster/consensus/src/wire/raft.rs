//! The wire form of Raft messages. The `raft` crate's protobuf types are built from these after validation, and are
//! never parsed from the network.

use bytes::Bytes;
use pliantdb_core::GroupId;
use raft::eraftpb::{self, EntryType, MessageType};
use serde::{Deserialize, Serialize};

use crate::ids::{EntryId, Incarnation, ReplicaId};
use crate::membership::Members;
use crate::timing::Instant;

/// A message between two replicas of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftMessage {
    pub group: GroupId,
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// The sender.
    pub from: ReplicaId,
    /// The receiver.
    pub to: ReplicaId,
    /// The sender's term; in a pre-vote, the term that it would campaign in.
    pub term: u64,
    /// From a leader: a new stamp. To a leader: the latest stamp that the sender has received in this term.
    pub stamp: Option<LeaseStamp>,
    /// The message itself.
    pub body: Body,
}

/// A leader's timestamp. A follower echoes it to confirm that it still followed that leader at that time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseStamp {
    /// When the leader sent it, by the leader's own clock.
    pub sent_at: Instant,
    /// The leader's commit index.
    pub committed: u64,
    /// To a leader: the follower's send time, by its own clock. From a leader with a valid lease: the latest such time
    /// that it has received, which bounds the follower's staleness.
    pub follower_sent_at: Option<Instant>,
}

/// The type and contents of a Raft message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// Raft's `AppendEntries`.
    Append {
        /// The entry before the new ones.
        previous: EntryId,
        /// The new entries, which are contiguous.
        entries: Vec<WireEntry>,
        /// The leader's commit index.
        commit: u64,
    },
    AppendResponse {
        /// The last matching index, or the rejected index.
        index: u64,
        /// The sender's commit index.
        commit: u64,
        /// Set if the logs do not match.
        rejected: Option<Rejected>,
    },
    /// Raft's `RequestVote`.
    Vote {
        is_pre_vote: bool,
        /// The candidate's last log entry.
        last: EntryId,
        /// The last committed entry that the candidate knows of.
        committed: EntryId,
        /// Whether the election is part of a leadership transfer.
        is_transfer: bool,
    },
    VoteResponse {
        /// Whether the request was a pre-vote.
        is_pre_vote: bool,
        /// Whether the vote is granted.
        is_granted: bool,
        /// The last committed entry that the sender knows of; set only if the vote is rejected.
        committed: EntryId,
    },
    /// A leader's heartbeat.
    Heartbeat {
        /// The index up to which the receiver may commit.
        commit: u64,
    },
    HeartbeatResponse {
        /// The sender's commit index.
        commit: u64,
    },
    /// Offers a snapshot to a replica that needs entries which the leader has compacted.
    Snapshot {
        /// The id by which to fetch it.
        snapshot: u128,
        /// The snapshot's last entry.
        at: EntryId,
        /// The members as of that entry.
        members: Members,
    },
    /// Tells the target of a leadership transfer to campaign immediately.
    TimeoutNow,
}

/// A follower's hint at where its log may match the leader's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejected {
    /// The highest index that may match.
    pub hint: u64,
    /// The term of the follower's entry at that index.
    pub hint_term: u64,
    /// If not 0, requests a snapshot with at least this index.
    pub request_snapshot: u64,
}

/// An entry of a group's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireEntry {
    /// The entry's term. Its index is implied by its position.
    pub term: u64,
    /// Whether it changes the members of the group.
    pub is_membership: bool,
    /// An encoded [`crate::wire::payload::Payload`]; empty for the first entry of a leader.
    #[serde(with = "pliantdb_storage::internal::recovery::shared_bytes")]
    pub payload: Bytes,
}

impl WireEntry {
    pub(crate) fn from_raft(entry: eraftpb::Entry) -> Self {
        let is_membership = entry.get_entry_type() != EntryType::EntryNormal;
        Self {
            term: entry.term,
            is_membership,
            payload: if is_membership {
                // The `raft` crate needs `data` only for a check on the leader. The payload is in `context`.
                entry.context
            } else {
                entry.data
            },
        }
    }

    pub(crate) fn into_raft(self, index: u64) -> eraftpb::Entry {
        let mut entry = eraftpb::Entry {
            term: self.term,
            index,
            ..eraftpb::Entry::default()
        };
        if self.is_membership {
            entry.set_entry_type(EntryType::EntryConfChangeV2);
            entry.context = self.payload;
        } else {
            entry.data = self.payload;
        }
        entry
    }
}

/// The context that the `raft` crate sets on the vote requests of a leadership transfer.
const TRANSFER: &[u8] = b"CampaignTransfer";

impl RaftMessage {
    /// Converts a message of the `raft` crate; `None` for its local message types.
    pub(crate) fn from_raft(
        group: GroupId,
        incarnation: Incarnation,
        stamp: Option<LeaseStamp>,
        mut message: eraftpb::Message,
    ) -> Option<Self> {
        let point = |index, term| EntryId { index, term };
        let kind = message.get_msg_type();
        let body = match kind {
            MessageType::MsgAppend => Body::Append {
                previous: point(message.index, message.log_term),
                entries: message
                    .take_entries()
                    .into_iter()
                    .map(WireEntry::from_raft)
                    .collect(),
                commit: message.commit,
            },
            MessageType::MsgAppendResponse => Body::AppendResponse {
                index: message.index,
                commit: message.commit,
                rejected: (message.reject || message.request_snapshot != 0).then_some(Rejected {
                    hint: message.reject_hint,
                    hint_term: message.log_term,
                    request_snapshot: message.request_snapshot,
                }),
            },
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => Body::Vote {
                is_pre_vote: kind == MessageType::MsgRequestPreVote,
                last: point(message.index, message.log_term),
                committed: point(message.commit, message.commit_term),
                is_transfer: message.context.as_ref() == TRANSFER,
            },
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                Body::VoteResponse {
                    is_pre_vote: kind == MessageType::MsgRequestPreVoteResponse,
                    is_granted: !message.reject,
                    committed: point(message.commit, message.commit_term),
                }
            }
            MessageType::MsgHeartbeat => Body::Heartbeat {
                commit: message.commit,
            },
            MessageType::MsgHeartbeatResponse => Body::HeartbeatResponse {
                commit: message.commit,
            },
            MessageType::MsgSnapshot => {
                let snapshot = message.get_snapshot();
                let metadata = snapshot.get_metadata();
                Body::Snapshot {
                    snapshot: u128::from_be_bytes(snapshot.get_data().try_into().ok()?),
                    at: point(metadata.index, metadata.term),
                    members: Members::from_raft(metadata.get_conf_state()),
                }
            }
            MessageType::MsgTimeoutNow => Body::TimeoutNow,
            _ => return None,
        };
        Some(Self {
            group,
            incarnation,
            from: ReplicaId::from_raft(message.from),
            to: ReplicaId::from_raft(message.to),
            term: message.term,
            stamp,
            body,
        })
    }

    /// Merges `next` into this message, or returns it if the two cannot be merged. Appends merge if they are contiguous
    /// and fit in `max_bytes`. Successful append responses merge if `next` is not behind.
    ///
    /// Merging is safe: one append has the same effect as the two in sequence, and a later response of the same term
    /// implies the earlier one. The later stamp is kept.
    pub fn merge(&mut self, next: Self, max_bytes: u64) -> Option<Self> {
        let route = |message: &Self| {
            (
                message.group,
                message.incarnation,
                message.from,
                message.to,
                message.term,
            )
        };
        if route(self) != route(&next) {
            return Some(next);
        }
        match (&mut self.body, &next.body) {
            (
                Body::Append {
                    previous,
                    entries,
                    commit,
                },
                Body::Append {
                    previous: next_previous,
                    entries: next_entries,
                    commit: next_commit,
                },
            ) => {
                let last = EntryId {
                    index: previous.index + entries.len() as u64,
                    term: entries.last().map_or(previous.term, |entry| entry.term),
                };
                let bytes = |entries: &[WireEntry]| -> usize {
                    entries.iter().map(|entry| entry.payload.len()).sum()
                };
                let fits = || (bytes(entries) + bytes(next_entries)) as u64 <= max_bytes;
                if last != *next_previous || next_commit < commit || !fits() {
                    return Some(next);
                }
                let Body::Append {
                    entries: next_entries,
                    commit: next_commit,
                    ..
                } = next.body
                else {
                    return Some(next);
                };
                entries.extend(next_entries);
                *commit = next_commit;
            }
            (
                Body::AppendResponse {
                    index,
                    commit,
                    rejected: None,
                },
                Body::AppendResponse {
                    index: next_index,
                    commit: next_commit,
                    rejected: None,
                },
            ) if next_index >= index && next_commit >= commit => {
                (*index, *commit) = (*next_index, *next_commit);
            }
            _ => return Some(next),
        }
        self.stamp = next.stamp.or(self.stamp);
        None
    }

    /// Converts the message for the `raft` crate.
    pub(crate) fn into_raft(self) -> eraftpb::Message {
        let mut message = eraftpb::Message {
            from: self.from.to_raft(),
            to: self.to.to_raft(),
            term: self.term,
            ..eraftpb::Message::default()
        };
        let kind = match self.body {
            Body::Append {
                previous,
                entries,
                commit,
            } => {
                (message.index, message.log_term, message.commit) = (previous.index, previous.term, commit);
                let indexes = previous.index + 1..;
                let entries = indexes.zip(entries).map(|(index, entry)| entry.into_raft(index));
                message.entries = entries.collect::<Vec<_>>().into();
                MessageType::MsgAppend
            }
            Body::AppendResponse {
                index,
                commit,
                rejected,
            } => {
                (message.index, message.commit) = (index, commit);
                if let Some(rejected) = rejected {
                    message.reject = true;
                    (message.reject_hint, message.log_term) = (rejected.hint, rejected.hint_term);
                    message.request_snapshot = rejected.request_snapshot;
                }
                MessageType::MsgAppendResponse
            }
            Body::Vote {
                is_pre_vote,
                last,
                committed,
                is_transfer,
            } => {
                (message.index, message.log_term) = (last.index, last.term);
                (message.commit, message.commit_term) = (committed.index, committed.term);
                if is_transfer {
                    message.context = TRANSFER.into();
                }
                if is_pre_vote {
                    MessageType::MsgRequestPreVote
                } else {
                    MessageType::MsgRequestVote
                }
            }
            Body::VoteResponse {
                is_pre_vote,
                is_granted,
                committed,
            } => {
                message.reject = !is_granted;
                (message.commit, message.commit_term) = (committed.index, committed.term);
                if is_pre_vote {
                    MessageType::MsgRequestPreVoteResponse
                } else {
                    MessageType::MsgRequestVoteResponse
                }
            }
            Body::Heartbeat { commit } => {
                message.commit = commit;
                MessageType::MsgHeartbeat
            }
            Body::HeartbeatResponse { commit } => {
                message.commit = commit;
                MessageType::MsgHeartbeatResponse
            }
            Body::Snapshot {
                snapshot,
                at,
                members,
            } => {
                message.set_snapshot(raft_snapshot(snapshot, at, &members));
                MessageType::MsgSnapshot
            }
            Body::TimeoutNow => MessageType::MsgTimeoutNow,
        };
        message.set_msg_type(kind);
        message
    }
}

/// The `raft` crate's form of a snapshot, whose data is only the snapshot id.
pub(crate) fn raft_snapshot(snapshot: u128, at: EntryId, members: &Members) -> eraftpb::Snapshot {
    let mut converted = eraftpb::Snapshot {
        data: snapshot.to_be_bytes().to_vec().into(),
        ..eraftpb::Snapshot::default()
    };
    let metadata = converted.mut_metadata();
    (metadata.index, metadata.term) = (at.index, at.term);
    metadata.set_conf_state(members.to_raft());
    converted
}
