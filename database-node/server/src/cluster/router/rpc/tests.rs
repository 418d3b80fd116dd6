use expect_test::expect_file;
use pliantdb_core::DatabaseName;
use pliantdb_core::access::examples;
use pliantdb_core::protocol::ServerRequest;
use pliantdb_fuzzing::lines;

use pliantdb_cluster::NodeId;
use pliantdb_core::protocol::SchemaOffer;
use pliantdb_core::{RequestId, Response};

use super::*;
use crate::execution::patch::Patch;
use crate::execution::work::Output;

fn request() -> Request {
    Request::GetKey {
        namespace: "carts".parse().unwrap(),
        key: "k".parse().unwrap(),
    }
}

fn session() -> SharedSession {
    let age = serde_json::json!({"secs": 90, "nanos": 5});
    let idle = serde_json::json!({"secs": 1, "nanos": 0});
    let session = serde_json::json!({"user": "ada", "password": "hash", "age": age, "idle": idle});
    serde_json::from_value(session).unwrap()
}

fn encoded<R: Rpc>(request: R) -> Vec<u8> {
    let bytes = encode(&request).unwrap();
    assert_eq!(encode(&decode::<R>(&bytes).unwrap().unwrap()).unwrap(), bytes);
    bytes
}

fn response<R: Rpc>(response: Result<R::Response, Failure>) -> Vec<u8> {
    let bytes = encode_response::<R>(response);
    assert_eq!(encode_response::<R>(decode_response::<R>(&bytes)), bytes);
    bytes
}

fn requests() -> Vec<Vec<u8>> {
    let (group, hash, number) = (GroupId::new(7), [3; 32], 300);
    let options = RequestOptions {
        id: Some(RequestId::new(1 << 40, 1 << 70)),
        ..RequestOptions::default()
    };
    let forward = |work| encoded(Forward { group, work, options });
    let message = Message {
        topic: "news".parse().unwrap(),
        payload: pliantdb_core::Body::parse(b"[1]".to_vec()).unwrap(),
    };
    let operation = Operation::DeleteDatabase {
        name: DatabaseName::default_database(),
    };
    let (session, request) = (session(), request());
    vec![
        forward(Work::Request(request.clone())),
        encoded(ReadIndex { group }),
        encoded(Publish { group, message }),
        encoded(LastMetaIndex {}),
        encoded(AwaitMeta { index: 300 }),
        encoded(Propose { group, operation }),
        encoded(FindSession { hash }),
        encoded(StoreSession { hash, session }),
        encoded(EndSession { hash }),
        encoded(ReadSnapshot { number, request }),
        encoded(ReleaseSnapshot { number }),
        encoded(HoldSnapshot { number }),
        forward(Work::Define(offer())),
        forward(Work::Schema),
        forward(Work::Snapshot),
        encoded(MessagesLost { group, messages: 300 }),
        encoded(QuorumReadIndex { group }),
        forward(Work::Collections),
        forward(Work::Patch(Patch {
            collection: "users".parse().unwrap(),
            id: "ada".parse().unwrap(),
            body: pliantdb_core::Body::parse(b"{}".to_vec()).unwrap(),
            precondition: pliantdb_core::Precondition::Exists,
            max_size: 300,
        })),
        encoded(ForwardBatch {
            requests: vec![forward(Work::Schema).into()],
        }),
        encoded(ReadShardSnapshot {
            number: 300,
            at: Timestamp::default(),
            read: None,
            lifetime: Duration::from_secs(2),
        }),
        encoded(ReleaseShardSnapshot { number: 300 }),
    ]
}

fn offer() -> SchemaOffer {
    SchemaOffer {
        name: "shop".parse().unwrap(),
        views: Vec::new(),
    }
}

fn responses() -> Vec<Vec<u8>> {
    let node = NodeId::new(2);
    let position = Position {
        group: GroupId::new(7),
        incarnation: [1, 0, 0, 0],
        term: 4,
        index: 300,
    };
    let rejection = Rejection::UnknownDatabase {
        database: DatabaseName::default_database(),
    };
    let read_index = LogPosition {
        incarnation: pliantdb_cluster::Incarnation::FIRST,
        term: 4,
        index: 300,
    };
    let output = |output| response::<Forward>(Ok((output, None)));
    let failed = |failure| response::<Forward>(Err(failure));
    vec![
        response::<Forward>(Ok((Output::Response(Response::Count(1)), Some(position)))),
        response::<ReadIndex>(Ok(read_index)),
        response::<HoldSnapshot>(Ok(true)),
        response::<AwaitMeta>(Ok(300)),
        failed(Failure::NotLeader(Some(node))),
        failed(Failure::retryable("later".to_owned())),
        failed(Failure::Ambiguous("unknown".to_owned())),
        response::<Propose>(Ok(Err(rejection))),
        response::<FindSession>(Ok(Some(session()))),
        response::<FindSession>(Err(Failure::SessionEnded)),
        output(Output::Defined),
        output(Output::Schema(Some(offer()))),
        output(Output::Snapshot(node, 300)),
        failed(Failure::Rejected(Error::Busy)),
        output(Output::Collections(vec!["users".parse().unwrap()])),
        response::<ForwardBatch>(Ok(vec![output(Output::Defined).into()])),
        response::<ReadShardSnapshot>(Ok(None)),
    ]
}

/// A cluster runs two versions during a rolling upgrade.
#[test]
fn encoding_is_stable() {
    expect_file!["recorded/requests.txt"].assert_eq(&lines(requests()));
    expect_file!["recorded/responses.txt"].assert_eq(&lines(responses()));
}

#[test]
fn every_request_round_trips() {
    let mut requests = 0;
    for (command, _) in examples::table() {
        let ServerRequest::Request { request, .. } = command else {
            continue;
        };
        let (group, work, options) = (
            GroupId::new(7),
            Work::Request(request.clone()),
            RequestOptions::default(),
        );
        let read = decode::<Forward>(&encoded(Forward { group, work, options }))
            .unwrap()
            .unwrap();
        assert!(matches!(read.work, Work::Request(read) if read == request));
        requests += 1;
    }
    assert!(requests > 15);
    assert!(decode::<Forward>(&[]).is_none() && decode::<Forward>(&[9, 0]).is_none());
    assert!(matches!(
        decode::<Forward>(&[1, 0, 7, 99]).unwrap().unwrap_err(),
        Failure::Retryable(RetryReason::UnknownRequest(_))
    ));
}

#[test]
fn retry_reasons_are_encoded_as_their_messages() {
    for (reason, message) in [
        (
            RetryReason::ShardMoved,
            "the database's shards are being split or merged",
        ),
        (
            RetryReason::Unbatchable,
            "a transaction across shards cannot be part of a batch",
        ),
        (
            RetryReason::UnknownRequest("id 99".to_owned()),
            "this version of pliant-node does not know what another asks: id 99",
        ),
        (RetryReason::Other("later".to_owned()), "later"),
    ] {
        let encoded = frame(&[RETRYABLE], &message).unwrap();
        assert_eq!(encode_failure(&reason.clone().into()), encoded);
        assert_eq!(
            decode_response::<FindSession>(&encoded).err(),
            Some(reason.into())
        );
    }
}
