//! Round-trip tests of the wire format, and of the conversion to and from the `raft` crate's messages.

use ::raft::eraftpb;
use ::raft::eraftpb::MessageType;
use expect_test::expect_file;
use pliantdb_fuzzing::{Input, RUNS, bytes, lines};

use super::raft::{Body, LeaseStamp, Rejected, WireEntry, raft_snapshot};
use super::*;
use crate::ids::Epoch;
use crate::membership::{Members, MembershipChange};
use crate::wire::payload::Payload;

fn replica(node: u32) -> ReplicaId {
    ReplicaId::new(NodeId::new(node), 2)
}

fn point(index: u64, term: u64) -> EntryId {
    EntryId { index, term }
}

fn members() -> Members {
    Members {
        voters: [1, 2, 3].map(replica).into(),
        learners: [4].map(replica).into(),
        outgoing: [1, 5].map(replica).into(),
        learners_next: [5].map(replica).into(),
    }
}

fn entries() -> Vec<WireEntry> {
    let change = Payload::Membership {
        epoch: Epoch::default().next(),
        change: MembershipChange::EnterJoint {
            voters: members().voters,
        },
    };
    let entry = |term, is_membership, payload: Vec<u8>| WireEntry {
        term,
        is_membership,
        payload: payload.into(),
    };
    vec![
        entry(2, false, Vec::new()),
        entry(2, false, Payload::Command(vec![1, 2, 3]).encode()),
        entry(3, true, change.encode()),
    ]
}

/// Every Raft message type, with each combination of optional fields.
fn bodies() -> Vec<Body> {
    let mut bodies = vec![
        Body::Append {
            previous: point(7, 2),
            entries: entries(),
            commit: 6,
        },
        Body::Append {
            previous: point(7, 2),
            entries: Vec::new(),
            commit: 9,
        },
        Body::Heartbeat { commit: 5 },
        Body::HeartbeatResponse { commit: 5 },
        Body::Snapshot {
            snapshot: u128::MAX - 3,
            at: point(11, 4),
            members: members(),
        },
        Body::TimeoutNow,
    ];
    let rejected = Rejected {
        hint: 3,
        hint_term: 1,
        request_snapshot: 0,
    };
    let snapshot = Rejected {
        request_snapshot: 12,
        ..rejected
    };
    for rejected in [None, Some(rejected), Some(snapshot)] {
        bodies.push(Body::AppendResponse {
            index: 9,
            commit: 4,
            rejected,
        });
    }
    for is_pre_vote in [false, true] {
        for yes in [false, true] {
            bodies.push(Body::Vote {
                is_pre_vote,
                last: point(9, 3),
                committed: point(8, 3),
                is_transfer: yes,
            });
            bodies.push(Body::VoteResponse {
                is_pre_vote,
                is_granted: yes,
                committed: point(8, 3),
            });
        }
    }
    bodies
}

fn message(body: Body) -> RaftMessage {
    RaftMessage {
        group: GroupId::new(3),
        incarnation: Incarnation::FIRST.next(NodeId::new(2)),
        from: replica(1),
        to: replica(2),
        term: 5,
        stamp: Some(LeaseStamp {
            sent_at: Instant::from_nanos(77),
            committed: 4,
            follower_sent_at: Some(Instant::from_nanos(78)),
        }),
        body,
    }
}

fn node_heartbeat() -> NodeHeartbeat {
    NodeHeartbeat {
        process: u64::MAX,
        lost_leaderships: 3,
    }
}

fn config() -> GroupConfig {
    GroupConfig {
        incarnation: Incarnation::FIRST,
        members: members(),
        epoch: Epoch::default().next(),
        changed_at: 8,
    }
}

/// Every node message type.
fn messages() -> Vec<Message> {
    let fetch = Fetch {
        group: GroupId::new(3),
        to: replica(2),
        snapshot: 1 << 90,
        number: 2,
        after: vec![0, 255],
    };
    let chunk = |chunk| {
        Message::Chunk(FetchedChunk {
            group: GroupId::new(3),
            snapshot: 1 << 90,
            number: 2,
            chunk,
        })
    };
    let report = ReplicaReport {
        group: GroupId::new(3),
        replica: replica(2),
        incarnation: Incarnation::FIRST,
        term: 4,
        role: Role::Learner,
        last: point(9, 3),
        applied: 8,
        config: config(),
        is_installing: true,
        fork: Some(point(7, 2)),
        is_superseded: false,
        halted: Some("the disk is gone".to_owned()),
    };
    let mut messages: Vec<Message> = bodies()
        .into_iter()
        .map(|body| Message::Raft(message(body)))
        .collect();
    messages.extend([
        Message::Fetch(fetch),
        chunk(None),
        chunk(Some(ChunkData {
            bytes: vec![1; 300],
            next: Some(vec![9]),
        })),
        chunk(Some(ChunkData {
            bytes: Vec::new(),
            next: None,
        })),
        Message::Report(Report {
            sent_at: Instant::from_nanos(u64::MAX),
            process: 1 << 63,
            meta_applied: 12,
            apply_version: 3,
            replicas: vec![report],
        }),
        Message::ReportAck(ReportAck {
            sent_at: Instant::from_nanos(1),
            term: 9,
            meta_committed: 12,
            grants_lease: false,
            needs_full_report: true,
        }),
        Message::Reconfigure {
            group: GroupId::new(3),
            incarnation: Incarnation::FIRST,
            desired: DesiredMembership {
                epoch: Epoch::default().next(),
                voters: members().voters,
                learners: members().learners,
                leader: replica(1),
            },
        },
        Message::Join(Join {
            name: "node-3".to_owned(),
            token: 1 << 100,
            attributes: BTreeMap::from([("zone".to_owned(), "a".to_owned())]),
            apply_version: 1,
        }),
        Message::Joined {
            cluster: 7,
            node: Ok(NodeId::new(4)),
        },
        Message::Joined {
            cluster: 7,
            node: Err("the name is taken".to_owned()),
        },
        Message::Quiesce(Quiesce {
            group: GroupId::new(3),
            incarnation: Incarnation::FIRST,
            from: replica(1),
            to: replica(2),
            term: 5,
            last: point(9, 3),
            sent_at: Instant::from_nanos(77),
            heartbeat: node_heartbeat(),
        }),
        Message::NodeHeartbeat(node_heartbeat()),
        Message::Wake {
            group: GroupId::new(3),
            incarnation: Incarnation::FIRST,
            from: replica(2),
            to: replica(1),
        },
        Message::ShuttingDown,
        Message::AwaitsPromotion {
            remaining: Duration::from_millis(9_500),
        },
        Message::FetchUpTo {
            fetch: Fetch {
                group: GroupId::new(1),
                to: replica(2),
                snapshot: 9,
                number: 3,
                after: b"key".to_vec(),
            },
            bytes: 4096,
        },
        Message::Usage(UsageReport {
            free_bytes: Some(1 << 30),
            sizes: vec![(GroupId::new(1), 300)],
            transfers: vec![(GroupId::new(2), 200)],
            bytes_per_second: 100,
        }),
        Message::Load(LoadReport {
            millicores: 500,
            used_millicores: 200,
            demand: vec![(
                "shop".parse().unwrap(),
                Demand {
                    reads: 1,
                    lookups: 2,
                    scans: 3,
                    query_micros: 4,
                    writes: 5,
                    changes: 6,
                    spanning_changes: 7,
                    computed_changes: 8,
                },
            )],
        }),
        Message::Resources(ResourceReport {
            disk: Disk {
                size_bytes: 3,
                usable_bytes: 2,
                used_bytes: 1,
            },
            millicores: 500,
            used_millicores: 200,
            repeats: vec![Repeats {
                database: "shop".parse().unwrap(),
                compared: 5,
                repeated: 4,
            }],
        }),
    ]);
    messages
}

fn envelope(messages: Vec<Message>) -> Envelope {
    Envelope {
        cluster: 1 << 120,
        from: Peer::Node(NodeId::new(1)),
        to: Peer::Joiner(5),
        messages,
    }
}

#[test]
fn envelopes_round_trip() {
    for message in messages() {
        let sent = envelope(vec![message]);
        assert_eq!(Envelope::decode(&sent.encode().unwrap()), Ok(sent));
    }
    let sent = envelope(messages());
    assert_eq!(Envelope::decode(&sent.encode().unwrap()), Ok(sent));
}

/// Nodes of two releases share a cluster during an upgrade.
#[test]
fn wire_encoding_is_stable() {
    let sent = messages()
        .into_iter()
        .map(|message| envelope(vec![message]).encode());
    expect_file!["recorded.txt"].assert_eq(&lines(sent.map(Result::unwrap)));
}

#[test]
fn other_wire_versions_are_rejected() {
    let mut bytes = envelope(Vec::new()).encode().unwrap();
    bytes[0] = WIRE_VERSION + 1;
    assert_eq!(
        Envelope::decode(&bytes),
        Err(WireError::Version {
            found: WIRE_VERSION + 1
        })
    );
    assert!(matches!(Envelope::decode(&[]), Err(WireError::Malformed(_))));
    assert!(matches!(
        Envelope::decode(&[WIRE_VERSION]),
        Err(WireError::Malformed(_))
    ));
}

#[test]
fn wire_messages_round_trip_through_raft_types() {
    for body in bodies() {
        let sent = message(body);
        let (group, incarnation, stamp) = (sent.group, sent.incarnation, sent.stamp);
        let raft_message = sent.clone().into_raft();
        assert_eq!(
            RaftMessage::from_raft(group, incarnation, stamp, raft_message),
            Some(sent)
        );
    }
}

/// A message with the fields that the `raft` crate always sets.
fn raw_message(kind: MessageType) -> eraftpb::Message {
    let mut message = eraftpb::Message {
        from: replica(1).to_raft(),
        to: replica(2).to_raft(),
        term: 5,
        ..eraftpb::Message::default()
    };
    message.set_msg_type(kind);
    message
}

/// The messages are built field by field as in raft 0.7.0 (`raft.rs`).
#[test]
fn raft_messages_round_trip_through_wire_types() {
    let mut append = raw_message(MessageType::MsgAppend);
    (append.index, append.log_term, append.commit) = (7, 2, 6);
    let raft_entries = entries()
        .into_iter()
        .zip(8..)
        .map(|(entry, index)| entry.into_raft(index));
    append.entries = raft_entries.collect::<Vec<_>>().into();

    let mut appended = raw_message(MessageType::MsgAppendResponse);
    (appended.index, appended.commit) = (9, 4);
    let mut rejected = appended.clone();
    (rejected.reject, rejected.reject_hint, rejected.log_term) = (true, 3, 1);
    let mut requested = rejected.clone();
    requested.request_snapshot = 12;

    let mut vote = raw_message(MessageType::MsgRequestVote);
    (vote.index, vote.log_term, vote.commit, vote.commit_term) = (9, 3, 8, 3);
    let mut transfer = vote.clone();
    transfer.context = b"CampaignTransfer".to_vec().into();
    let mut pre_vote = vote.clone();
    pre_vote.set_msg_type(MessageType::MsgRequestPreVote);

    let granted = raw_message(MessageType::MsgRequestVoteResponse);
    let mut denied = granted.clone();
    (denied.reject, denied.commit, denied.commit_term) = (true, 8, 3);
    let mut pre_denied = denied.clone();
    pre_denied.set_msg_type(MessageType::MsgRequestPreVoteResponse);

    let mut heartbeat = raw_message(MessageType::MsgHeartbeat);
    heartbeat.commit = 5;
    let mut response = raw_message(MessageType::MsgHeartbeatResponse);
    response.commit = 5;

    let mut snapshot = raw_message(MessageType::MsgSnapshot);
    snapshot.set_snapshot(raft_snapshot(17, point(11, 4), &members()));
    let timeout = raw_message(MessageType::MsgTimeoutNow);

    for sent in [
        append, appended, rejected, requested, vote, transfer, pre_vote, granted, denied, pre_denied,
        heartbeat, response, snapshot, timeout,
    ] {
        let ours = RaftMessage::from_raft(GroupId::new(1), Incarnation::FIRST, None, sent.clone()).unwrap();
        assert_eq!(ours.into_raft(), sent);
    }
}

#[test]
fn local_raft_messages_are_not_sent() {
    for kind in [
        MessageType::MsgHup,
        MessageType::MsgBeat,
        MessageType::MsgPropose,
        MessageType::MsgUnreachable,
        MessageType::MsgSnapStatus,
        MessageType::MsgCheckQuorum,
        MessageType::MsgTransferLeader,
        MessageType::MsgReadIndex,
        MessageType::MsgReadIndexResp,
    ] {
        let message = raw_message(kind);
        assert_eq!(
            RaftMessage::from_raft(GroupId::new(1), Incarnation::FIRST, None, message),
            None,
            "{kind:?}"
        );
    }
}

/// An append with one entry per element of `terms`.
fn append(previous: EntryId, terms: &[u64], commit: u64) -> RaftMessage {
    let entry = |term| WireEntry {
        term,
        is_membership: false,
        payload: vec![0; 10].into(),
    };
    message(Body::Append {
        previous,
        entries: terms.iter().copied().map(entry).collect(),
        commit,
    })
}

fn appended(index: u64, commit: u64) -> RaftMessage {
    message(Body::AppendResponse {
        index,
        commit,
        rejected: None,
    })
}

#[test]
fn contiguous_appends_are_merged() {
    let mut first = append(point(7, 2), &[2, 3], 6);
    let mut next = append(point(9, 3), &[3], 8);
    next.stamp = Some(LeaseStamp {
        sent_at: Instant::from_nanos(99),
        committed: 8,
        follower_sent_at: None,
    });
    let stamp = next.stamp;
    assert_eq!(first.merge(next, 30), None);
    let mut both = append(point(7, 2), &[2, 3, 3], 8);
    both.stamp = stamp;
    assert_eq!(first, both);
    // An empty append that only carries the commit index merges too.
    let mut commit_only = append(point(10, 3), &[], 10);
    commit_only.stamp = stamp;
    assert_eq!(first.merge(commit_only, 30), None);
    both.body = append(point(7, 2), &[2, 3, 3], 10).body;
    assert_eq!(first, both);
}

#[test]
fn incompatible_messages_are_not_merged() {
    let first = || append(point(7, 2), &[2, 3], 6);
    let mut of_another_term = append(point(9, 3), &[3], 8);
    of_another_term.term += 1;
    let mut to_another = append(point(9, 3), &[3], 8);
    to_another.to = replica(3);
    for next in [
        append(point(10, 3), &[3], 8),
        append(point(9, 2), &[3], 8),
        append(point(8, 2), &[3], 8),
        append(point(9, 3), &[3], 5),
        append(point(9, 3), &[3, 3], 8),
        of_another_term,
        to_another,
        message(Body::Heartbeat { commit: 8 }),
        appended(9, 8),
    ] {
        let mut before = first();
        assert_eq!(before.merge(next.clone(), 30), Some(next));
        assert_eq!(before, first());
    }
}

#[test]
fn later_append_response_replaces_earlier_one() {
    let mut first = appended(7, 5);
    assert_eq!(first.merge(appended(9, 6), 30), None);
    assert_eq!(first, appended(9, 6));
    let rejected = message(Body::AppendResponse {
        index: 12,
        commit: 6,
        rejected: Some(Rejected {
            hint: 3,
            hint_term: 1,
            request_snapshot: 0,
        }),
    });
    for next in [appended(8, 6), appended(10, 5), rejected] {
        assert_eq!(first.merge(next.clone(), 30), Some(next));
        assert_eq!(first, appended(9, 6));
    }
}

#[test]
fn fuzz_envelopes() {
    let seeds: Vec<Vec<u8>> = messages()
        .into_iter()
        .map(|message| envelope(vec![message]).encode().unwrap())
        .collect();
    bolero::check!()
        .with_iterations(RUNS)
        .with_type::<Input>()
        .for_each(|input| {
            let bytes = bytes(input, &seeds);
            if let Ok(found) = Envelope::decode(&bytes) {
                assert_eq!(Envelope::decode(&found.encode().unwrap()).as_ref(), Ok(&found));
                for message in found.messages {
                    if let Message::Raft(message) = message {
                        let _ = message.into_raft();
                    }
                }
            }
        });
}
