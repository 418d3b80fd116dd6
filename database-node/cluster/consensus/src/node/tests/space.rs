//! Behaviour when a disk is nearly full.

use super::*;

fn write(text: &str) -> NodeRequest {
    let change = DocumentChange {
        collection: collection(),
        id: document(),
        precondition: Precondition::None,
        action: DocumentAction::Put {
            body: Body::parse(text.to_owned().into_bytes()).unwrap(),
            emitted: Vec::new(),
        },
    };
    let action = WriteAction::Transact(vec![change]);
    let operation = Operation::write("database-0".parse().unwrap(), action, None);
    let group = GROUP;
    NodeRequest::Write { group, operation }
}

#[test]
fn leader_low_on_space_serves_reads_and_rejects_writes() {
    let mut cluster = Cluster::quiescent(1, 1, false);
    let written = cluster.call(0, write("1"));
    assert!(
        matches!(written, Some(NodeResponse::Written { result: Ok(_), .. })),
        "{written:?}"
    );

    cluster.step(0, Input::Space(FreeSpaceLevel::Low));
    assert_eq!(
        cluster.call(0, write("2")),
        Some(NodeResponse::Refused(Refusal::DiskFull))
    );
    for freshness in [Freshness::Linearizable, Freshness::Quorum] {
        let response = cluster.read(0, freshness);
        let Some(NodeResponse::Read {
            result: Ok(Response::Documents(found)),
            ..
        }) = response
        else {
            panic!("{response:?}");
        };
        assert_eq!(found.first().map(|document| document.body.as_str()), Some("1"));
    }
    // Meta commands still succeed.
    let (name, slots) = ("other".parse().unwrap(), SlotCount::try_from(4).unwrap());
    cluster.change(MetaCommand::CreateDatabase { name, slots });

    cluster.step(0, Input::Space(FreeSpaceLevel::Sufficient));
    let written = cluster.call(0, write("3"));
    assert!(
        matches!(written, Some(NodeResponse::Written { result: Ok(_), .. })),
        "{written:?}"
    );
}

fn delete() -> NodeRequest {
    let change = DocumentChange {
        collection: collection(),
        id: document(),
        precondition: Precondition::None,
        action: DocumentAction::Delete,
    };
    let operation = Operation::write(
        "database-0".parse().unwrap(),
        WriteAction::Transact(vec![change]),
        None,
    );
    let group = GROUP;
    NodeRequest::Write { group, operation }
}

#[test]
fn low_space_allows_deletes_and_compacts_logs() {
    let mut cluster = Cluster::quiescent(2, 1, false);
    for text in ["1", "2", "3"] {
        let written = cluster.call(0, write(text));
        assert!(
            matches!(written, Some(NodeResponse::Written { result: Ok(_), .. })),
            "{written:?}"
        );
    }
    let log_len = |cluster: &Cluster| {
        let (node, _) = cluster.hosts[0].process.as_ref().unwrap();
        node.groups[&GROUP].log().len()
    };
    assert!(log_len(&cluster) >= 3);
    cluster.step(0, Input::Space(FreeSpaceLevel::Exhausted));
    assert_eq!(
        cluster.call(0, delete()),
        Some(NodeResponse::Refused(Refusal::DiskFull))
    );
    cluster.step(0, Input::Space(FreeSpaceLevel::Low));
    let deleted = cluster.call(0, delete());
    assert!(
        matches!(deleted, Some(NodeResponse::Written { result: Ok(_), .. })),
        "{deleted:?}"
    );
    // The other replica is up to date, so the whole log can be compacted.
    cluster.step(0, Input::Space(FreeSpaceLevel::Low));
    assert_eq!(log_len(&cluster), 0);
    cluster.step(0, Input::Space(FreeSpaceLevel::Sufficient));
    let written = cluster.call(0, write("4"));
    assert!(
        matches!(written, Some(NodeResponse::Written { result: Ok(_), .. })),
        "{written:?}"
    );
    assert_eq!(
        cluster.hosts[1].process.as_ref().unwrap().0.groups[&GROUP].last(),
        {
            let (node, _) = cluster.hosts[0].process.as_ref().unwrap();
            node.groups[&GROUP].last()
        }
    );
}
