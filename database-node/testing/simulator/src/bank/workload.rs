//! The bank's clients.

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_cluster::routing::Failure;
use pliantdb_core::{
    Body, ChangeOutcome, ChangesPage, CollectionName, DocumentAction, DocumentChange, DocumentId, Emitted,
    Error, FeedStart, Listing, Operation, Outcome, Precondition, Rejection, Request, RequestId, Response,
    Timestamp, ViewDefinition, ViewEntry, ViewId, ViewPolicy, WriteAction,
};

use super::executor::{Context, join_all};
use super::ledger::{Audit, PointRead, Record, Snapshot, Write, WriteResult, unique_key};
use super::{ACCOUNT, NAME, USER, name};
use crate::world::{MS, SECOND, Time};

const ACCOUNTS: u64 = 10;
const NOTES: u64 = 4;
const USERS: u64 = 6;
const UNIQUE_KEYS: u64 = 5;
/// Enough documents to reach every slot.
const PROBES: u64 = 128;
const NOTE: &str = "note";
pub(crate) const RECEIPT: &str = "receipt";
/// How long a client waits for a node before it retries on another.
const CLIENT_TIMEOUT: Time = 4 * SECOND;
const WRITE_ATTEMPTS: usize = 4;

/// The new value of a document, or `None` to delete it.
type Change = (DocumentId, Precondition, Option<i64>);

fn id(kind: &str, number: u64) -> DocumentId {
    name(&format!("{kind}-{number}"))
}

/// Each kind of document has its own collection.
pub(super) fn collection_of(id: &DocumentId) -> CollectionName {
    name(id.as_str().split('-').next().unwrap_or_default())
}

#[allow(clippy::expect_used, reason = "the body is valid JSON")]
fn document_change((id, precondition, value): Change) -> DocumentChange {
    let collection = collection_of(&id);
    let action = value.map_or(DocumentAction::Delete, |value| {
        let entries = vec![ViewEntry {
            key: unique_key(value),
            value: Vec::new(),
        }];
        DocumentAction::Put {
            body: Body::parse(format!("[{value}]").into_bytes()).expect("valid JSON"),
            emitted: Vec::from_iter((collection.as_str() == USER).then_some(Emitted {
                view: ViewId::FIRST,
                entries,
            })),
        }
    });
    DocumentChange {
        collection,
        id,
        precondition,
        action,
    }
}

fn transaction(changes: Vec<Change>, parent: Option<DocumentId>, request: RequestId) -> Operation {
    let mut changes: Vec<_> = changes.into_iter().map(document_change).collect();
    if let Some(id) = parent {
        let check = DocumentChange {
            collection: collection_of(&id),
            id,
            precondition: Precondition::Exists,
            action: DocumentAction::Check,
        };
        changes.insert(1, check);
    }
    Operation::write(name(NAME), WriteAction::Transact(changes), Some(request))
}

/// The unique view of the users, and a lazy view whose version makes each schema change visible.
fn schema(version: u64) -> Operation {
    let view = |collection, version, policy| ViewDefinition {
        collection: name(collection),
        name: name("by-value"),
        version,
        policy,
        reduces: false,
    };
    Operation::DefineSchema {
        database: name(NAME),
        schema: name(NAME),
        views: vec![
            view(USER, 1, ViewPolicy::Unique),
            view(NOTE, version, ViewPolicy::Lazy),
        ],
    }
}

pub(crate) fn list(collection: &str) -> Request {
    Request::List {
        collection: name(collection),
        listing: Listing {
            limit: 100_000,
            ..Listing::default()
        },
    }
}

fn changes(from: FeedStart, limit: usize) -> Request {
    Request::Changes {
        from,
        limit,
        wait: Duration::ZERO,
    }
}

/// Collects the documents and the feed page among the responses.
fn unpack(responses: Vec<Response>) -> (BTreeMap<DocumentId, Record>, Option<ChangesPage>) {
    let (mut documents, mut feed) = (BTreeMap::new(), None);
    for response in responses {
        match response {
            Response::Page(page) => documents.extend(
                page.documents
                    .iter()
                    .map(|document| (document.id.clone(), Record::from(document))),
            ),
            Response::Changes(page) => feed = Some(page),
            _ => {}
        }
    }
    (documents, feed)
}

impl Context {
    async fn on_any_host<T: 'static, F: Future<Output = Result<T, Failure>> + 'static>(
        &self,
        work: impl FnOnce(Self) -> F,
    ) -> Result<T, Failure> {
        self.sleep(MS).await;
        let host = self.random(0..self.world(|world| world.hosts.len() as u64));
        let process = self
            .process_on(host as usize)
            .ok_or_else(|| Failure::retryable("the host is down".to_owned()))?;
        self.call(process, CLIENT_TIMEOUT, work).await
    }

    fn request_id(&self) -> RequestId {
        RequestId::new(
            self.world(|world| world.true_wall_ms()),
            self.random(0..u64::MAX).into(),
        )
    }

    /// Waits for a think time, and returns whether the workload is still running.
    async fn think(&self, mean: Time) -> bool {
        self.sleep(self.random(0..2 * mean)).await;
        !self.state(|state| state.is_stopped)
    }

    /// Retries a write until it commits or is rejected.
    async fn write_persistently(&self, operation: Operation) -> Result<Outcome, Error> {
        loop {
            match self.on_any_host(|node| node.write(operation.clone(), 0)).await {
                Ok(outcome) => return Ok(outcome),
                Err(Failure::Rejected(error)) => return Err(error),
                Err(_) => self.sleep(100 * MS).await,
            }
        }
    }

    pub(super) async fn define_schema(self) {
        let build = Operation::BuildView {
            database: name(NAME),
            view: ViewId::FIRST,
            documents: Vec::new(),
            is_last: true,
        };
        if self.write_persistently(schema(1)).await.is_ok() && self.write_persistently(build).await.is_ok() {
            self.state(|state| state.is_defined = true);
        }
    }

    pub(super) async fn run_writer(self) {
        while self.think(600 * MS).await {
            let pair = |kind, count| {
                let first = self.random(0..count);
                [id(kind, first), id(kind, (first + self.random(1..count)) % count)]
            };
            let blind = |id, value: u64| (id, Precondition::None, Some(value as i64));
            let changes = match self.random(0..100) {
                0..40 => match self.prepare_transfer(pair(ACCOUNT, ACCOUNTS)).await {
                    Ok(changes) => changes,
                    Err(_) => continue,
                },
                40..65 => pair(NOTE, NOTES)
                    .map(|note| blind(note, self.random(0..1 << 40)))
                    .to_vec(),
                65..75 => vec![blind(id(NOTE, self.random(0..NOTES)), self.random(0..1 << 40))],
                75..80 => Vec::new(),
                80..93 => vec![blind(
                    id(USER, self.random(0..USERS)),
                    self.random(0..UNIQUE_KEYS),
                )],
                93..98 => vec![(id(USER, self.random(0..USERS)), Precondition::None, None)],
                _ => {
                    let (operation, subslot) = (schema(self.random(1..1 << 20)), self.random(0..256) as u16);
                    // The audit compares the schemas of the shards, whatever the result.
                    let _ = self.on_any_host(|node| node.write(operation, subslot)).await;
                    continue;
                }
            };
            self.commit(changes).await;
        }
        self.state(|state| state.writers -= 1);
    }

    async fn prepare_transfer(&self, accounts: [DocumentId; 2]) -> Result<Vec<Change>, Failure> {
        let (began, amount) = (self.now(), self.random(1..100) as i64);
        let records = join_all(
            accounts
                .iter()
                .map(|id| self.on_any_host(|node| node.get(collection_of(id), id.clone()))),
        )
        .await;
        let changes =
            accounts
                .into_iter()
                .zip(records)
                .zip([-amount, amount])
                .map(|((id, record), amount)| {
                    let record = record?;
                    self.state(|state| {
                        state.ledger.point_reads.push(PointRead {
                            began,
                            id: id.clone(),
                            record,
                            at: None,
                        });
                    });
                    let precondition = record.map_or(Precondition::Absent, |record| {
                        Precondition::Revision(record.revision)
                    });
                    Ok((
                        id,
                        precondition,
                        Some(record.map_or(0, |record| record.value) + amount),
                    ))
                });
        changes.collect()
    }

    /// Adds a receipt to the changes, commits them under one request id, and records the result.
    async fn commit(&self, mut changes: Vec<Change>) {
        let receipt = id(RECEIPT, self.state(|state| state.ledger.writes.len() as u64));
        changes.push((receipt.clone(), Precondition::None, Some(0)));
        let mut write = Write {
            changes: changes
                .iter()
                .map(|(id, _, value)| (id.clone(), *value))
                .collect(),
            parent: (changes.len() > 1
                && collection_of(&changes[0].0).as_str() == NOTE
                && self.random(0..2) == 0)
                .then(|| id(USER, self.random(0..USERS))),
            result: WriteResult::Unknown,
        };
        self.state(|state| state.ledger.writes.insert(receipt.clone(), write.clone()));
        let operation = transaction(changes, write.parent.clone(), self.request_id());
        write.result = WriteResult::Failed;
        for _ in 0..WRITE_ATTEMPTS {
            match self.on_any_host(|node| node.write(operation.clone(), 0)).await {
                Ok(outcome) => {
                    let at = if let Outcome::Transacted(outcomes) = &outcome
                        && let Some(ChangeOutcome::Written { revision, .. }) = outcomes.last()
                    {
                        revision.timestamp()
                    } else {
                        Timestamp::ZERO
                    };
                    write.result = WriteResult::Committed {
                        at,
                        acknowledged: self.now(),
                    };
                    break;
                }
                Err(Failure::Rejected(_)) => break,
                Err(Failure::Ambiguous(_)) => write.result = WriteResult::Unknown,
                Err(_) => {}
            }
        }
        // A late retry must find the outcome, wherever repacks and splits have moved it.
        if matches!(write.result, WriteResult::Committed { .. }) && self.random(0..12) == 0 {
            self.spawn(None, self.random(0..10 * SECOND), |client| async move {
                let _ = client.on_any_host(|node| node.write(operation, 0)).await;
            });
        }
        self.log(|| format!("{write:?}"));
        self.state(|state| state.ledger.writes.insert(receipt, write));
    }

    pub(super) async fn run_reader(self) {
        while self.think(700 * MS).await {
            let (began, requests) = (self.now(), [ACCOUNT, NOTE, USER].map(list).to_vec());
            if let Ok((at, responses)) = self.on_any_host(|node| node.read_snapshot(requests)).await {
                self.state(|state| {
                    state.ledger.snapshots.push(Snapshot {
                        began,
                        at,
                        documents: unpack(responses).0,
                    });
                });
            }
        }
    }

    pub(super) async fn run_short_reader(self) {
        while self.think(300 * MS).await {
            let kinds = [
                (NOTE, NOTES),
                (ACCOUNT, ACCOUNTS),
                (NOTE, NOTES),
                (ACCOUNT, ACCOUNTS),
            ];
            let (began, ids) = (
                self.now(),
                kinds.map(|(kind, count)| id(kind, self.random(0..count))),
            );
            if let Ok((at, records)) = self.on_any_host(|node| node.read_in_steps(ids.to_vec())).await {
                let reads = ids.into_iter().zip(records).map(|(id, record)| PointRead {
                    began,
                    id,
                    record,
                    at: Some(at),
                });
                self.state(|state| state.ledger.point_reads.extend(reads));
            }
        }
    }

    pub(super) async fn run_follower(self) {
        let mut from = FeedStart::Oldest;
        while self.think(500 * MS).await {
            let request = changes(from.clone(), self.random(2..30) as usize);
            let result = self.on_any_host(|node| node.read_snapshot(vec![request])).await;
            if let Some(page) = result.ok().and_then(|(_, responses)| unpack(responses).1) {
                self.state(|state| {
                    state.ledger.followed.extend(page.transactions);
                    state.ledger.followed_until = page.next.after();
                });
                from = FeedStart::After(page.next);
            }
        }
    }

    /// Reads everything, tries to claim each unique key, and writes to every slot.
    pub(super) async fn audit(self) {
        let (documents, feed) = loop {
            let mut requests = [ACCOUNT, NOTE, USER, RECEIPT].map(list).to_vec();
            requests.push(changes(FeedStart::Oldest, 100_000));
            match self.on_any_host(|node| node.read_snapshot(requests)).await {
                Ok((_, responses)) => break unpack(responses),
                Err(failure) => self.log(|| format!("the audit's snapshot failed: {failure}")),
            }
            self.sleep(100 * MS).await;
        };
        let mut free_keys = BTreeMap::new();
        for key in 0..UNIQUE_KEYS {
            let claim = vec![(id(USER, USERS + key), Precondition::None, Some(key as i64))];
            match self
                .write_persistently(transaction(claim, None, self.request_id()))
                .await
            {
                Ok(_) => free_keys.insert(key as i64, true),
                Err(Error::Rejected(Rejection::NotUnique { .. })) => free_keys.insert(key as i64, false),
                Err(error) => return self.log(|| format!("the audit's claim failed: {error}")),
            };
        }
        let everywhere = (0..PROBES).map(|number| (id("probe", number), Precondition::None, Some(0)));
        if self
            .write_persistently(transaction(everywhere.collect(), None, self.request_id()))
            .await
            .is_ok()
        {
            let feed = feed.map(|page| page.transactions).unwrap_or_default();
            self.state(|state| {
                state.ledger.audit = Some(Audit {
                    feed,
                    documents,
                    free_keys,
                });
            });
        }
    }
}
