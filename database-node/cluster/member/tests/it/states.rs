//! Encryption of a member's stores, and notifications about its shard states.

use std::path::Path;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};

use pliantdb_cluster::applier::StateObserver;
use pliantdb_cluster::meta::MetaCommand;
use pliantdb_cluster::node::{Freshness, NodeRequest, NodeResponse};
use pliantdb_cluster_member::{Member, StartError};
use pliantdb_core::{
    Body, Expiry, GroupId, KeyAction, KeyCondition, Operation, Request, Response, WriteAction,
};
use pliantdb_storage::encryption::{EncryptionError, KeyVault};
use pliantdb_storage::internal::StateStore;
use pliantdb_storage::internal::group::GroupState;
use pliantdb_storage::{StorageError, rotate_master_key};

use crate::testbed::{Testbed, bootstrap_startup, create_database, key, wait_for_status};

/// A marker that must not appear in encrypted files.
const SECRET: &str = "nobody-reads-this-on-a-disk";

async fn set(member: &Member, group: GroupId, value: &str) {
    let action = WriteAction::ChangeKey {
        namespace: "test".parse().unwrap(),
        key: "key".parse().unwrap(),
        action: KeyAction::Set {
            value: Body::of(&value).unwrap(),
            expiry: Expiry::Never,
            condition: KeyCondition::Always,
        },
    };
    let operation = Operation::write("shop".parse().unwrap(), action, None);
    loop {
        let operation = operation.clone();
        let response = member
            .handle()
            .request_async(NodeRequest::Write { group, operation })
            .await;
        match response.unwrap() {
            NodeResponse::Written { result, .. } => return drop(result.unwrap()),
            NodeResponse::Refused(_) => tokio::time::sleep(std::time::Duration::from_millis(20)).await,
            response => panic!("{response:?}"),
        }
    }
}

async fn get(member: &Member, group: GroupId) -> String {
    let request = Request::GetKey {
        namespace: "test".parse().unwrap(),
        key: "key".parse().unwrap(),
    };
    let freshness = Freshness::Linearizable;
    loop {
        let request = request.clone();
        let read = NodeRequest::Read {
            group,
            request,
            freshness,
        };
        match member.handle().request_async(read).await.unwrap() {
            NodeResponse::Read {
                result: Ok(Response::Value(value)),
                ..
            } => return value.unwrap().as_str().to_owned(),
            NodeResponse::Refused(_) => tokio::time::sleep(std::time::Duration::from_millis(20)).await,
            response => panic!("{response:?}"),
        }
    }
}

/// The files under `directory` that contain `text`.
fn files_containing(directory: &Path, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files_containing(&path, text));
        } else {
            let bytes = std::fs::read(&path).unwrap();
            if bytes.windows(text.len()).any(|window| window == text.as_bytes()) {
                found.push(path.display().to_string());
            }
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn master_key_encrypts_log_and_state() {
    let testbed = Testbed::new();
    let start = |name: &str, key: Option<Arc<dyn KeyVault>>| {
        let mut options = testbed.options(name, bootstrap_startup());
        options.encryption = key;
        Member::start(options)
    };
    for (name, encryption) in [("plain", None), ("encrypted", Some(key(&testbed, 'a')))] {
        let is_encrypted = encryption.is_some();
        let member = start(name, encryption).await.unwrap();
        let group = create_database(&member, "shop").await;
        set(&member, group, SECRET).await;
        member.stop().await.unwrap();
        let found = files_containing(&testbed.directory(name), SECRET);
        assert_eq!(found.is_empty(), is_encrypted, "{found:?}");
    }

    let refused = start("encrypted", None).await.err();
    assert!(
        matches!(
            &refused,
            Some(StartError::Storage(StorageError::Encryption(
                EncryptionError::KeyMissing { .. }
            )))
        ),
        "{refused:?}"
    );
    let refused = start("encrypted", Some(key(&testbed, 'b'))).await.err();
    assert!(
        matches!(
            &refused,
            Some(StartError::Storage(StorageError::Encryption(
                EncryptionError::WrongKey { .. }
            )))
        ),
        "{refused:?}"
    );
    let refused = start("plain", Some(key(&testbed, 'a'))).await.err();
    assert!(
        matches!(
            &refused,
            Some(StartError::Storage(StorageError::Encryption(
                EncryptionError::NotEncrypted { .. }
            )))
        ),
        "{refused:?}"
    );
    // Rotate the master key.
    let path = testbed.directory("encrypted");
    let (old, new) = (key(&testbed, 'a'), key(&testbed, 'b'));
    rotate_master_key(&path, old.as_ref(), new.as_ref()).unwrap();
    let member = start("encrypted", Some(new)).await.unwrap();
    assert_eq!(get(&member, GroupId::new(2)).await, format!("{SECRET:?}"));
    member.stop().await.unwrap();
}

#[derive(Debug, PartialEq, Eq)]
enum WatchEvent {
    Opened(GroupId, u64),
    Closing(GroupId),
}

struct Watcher(Mutex<Sender<WatchEvent>>);

impl StateObserver<StateStore> for Watcher {
    fn opened(&mut self, state: &GroupState<StateStore>) {
        let event = WatchEvent::Opened(state.group(), state.position().index);
        self.0.get_mut().unwrap().send(event).unwrap();
    }

    fn closing(&mut self, group: GroupId) {
        self.0
            .get_mut()
            .unwrap()
            .send(WatchEvent::Closing(group))
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watcher_sees_every_state_open_and_close() {
    let testbed = Testbed::new();
    let (sender, events) = channel();
    let start_watched = |name: &str, startup| {
        let mut options = testbed.options(name, startup);
        options.watch = Box::new(Watcher(Mutex::new(sender.clone())));
        Member::start(options)
    };
    let first = start_watched("first", bootstrap_startup()).await.unwrap();
    let group = create_database(&first, "shop").await;
    set(&first, group, "one").await;
    let default = GroupId::new(1);
    assert_eq!(
        events.try_iter().collect::<Vec<_>>(),
        [WatchEvent::Opened(default, 1), WatchEvent::Opened(group, 1)]
    );
    first.stop().await.unwrap();
    assert_eq!(
        events.try_iter().collect::<Vec<_>>(),
        [WatchEvent::Closing(default), WatchEvent::Closing(group)]
    );

    let first = start_watched("first", bootstrap_startup()).await.unwrap();
    set(&first, group, "two").await;
    let opened: Vec<WatchEvent> = events.try_iter().collect();
    assert!(
        matches!(opened[..], [WatchEvent::Opened(first, _), WatchEvent::Opened(second, _)] if first == default && second == group),
        "{opened:?}"
    );

    // A joining node receives the shards as snapshots.
    let (second_sender, second_events) = channel();
    let token = first.create_join_token(std::time::Duration::from_secs(60)).await;
    let seeds = vec![first.network().local_address().to_string()];
    let token = Some(token.unwrap().0);
    let mut options = testbed.options("second", pliantdb_cluster_member::Startup::Join { seeds, token });
    options.watch = Box::new(Watcher(Mutex::new(second_sender)));
    let second = Member::start(options).await.unwrap();
    second.joined().await.unwrap();
    let is_replicated = |status: &pliantdb_cluster_member::Status| {
        let all = status.nodes.iter().all(|node| node.lag == Some(0));
        status.nodes.len() == 2 && all && status.databases.iter().all(|database| database.is_settled)
    };
    wait_for_status(&second, is_replicated).await;
    let mut opened = Vec::from_iter(second_events.try_iter().map(|event| match event {
        WatchEvent::Opened(group, index) if index > 1 => group,
        event => panic!("{event:?}"),
    }));
    opened.sort_unstable();
    assert_eq!(opened, [default, group]);

    let name = "shop".parse().unwrap();
    first.change(MetaCommand::DeleteDatabase { name }).await.unwrap();
    wait_for_status(&second, |status| status.databases.len() == 1).await;
    for events in [&events, &second_events] {
        let closing = events.recv_timeout(std::time::Duration::from_secs(10));
        assert_eq!(closing, Ok(WatchEvent::Closing(group)));
    }
    for member in [first, second] {
        member.stop().await.unwrap();
    }
    for events in [&events, &second_events] {
        assert_eq!(
            events.try_iter().collect::<Vec<_>>(),
            [WatchEvent::Closing(default)]
        );
    }
}
