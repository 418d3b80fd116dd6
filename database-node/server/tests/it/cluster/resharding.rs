//! An application keeps working, and finds its data whole, while its database is split and merged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use pliantdb_cluster::meta::{MetaCommand, ReshardCommand};
use pliantdb_core::{
    Api, Collection, Connection, Consistency, DocumentId, Emit, Error, FeedStart, Map, Reduce, Rejection,
    Schema, StorageConnection, TakeSnapshot, Transaction, View,
};
use pliantdb_server::config::Settings;
use pliantdb_server::{LocalDatabase, Server};
use pliantdb_storage::backup::{BackupTarget, restore};
use pliantdb_storage::check::check;
use pliantdb_storage::{Database, Storage};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::nodes::{EmbeddedCluster, embed_cluster, is_settled};
use crate::node::{command, succeed};

const TIMEOUT: Duration = Duration::from_secs(120);
const ACCOUNTS: u64 = 40;
const TOTAL: i64 = ACCOUNTS as i64 * 100;

#[derive(Schema)]
#[schema(name = "bank", collections = [Account])]
struct Bank;

#[derive(Debug, Clone, Serialize, Deserialize, Collection)]
#[collection(name = "accounts", views = [LazyBalance, EagerBalance, ByOwner])]
struct Account {
    owner: String,
    balance: i64,
}

macro_rules! balance_view {
    ($view:ident) => {
        impl Map for $view {
            fn map(_: &DocumentId, account: &Account, emit: &mut Emit<Self>) {
                emit.entry(account.balance, account.balance);
            }
        }

        impl Reduce for $view {
            fn reduce(balances: &[i64]) -> i64 {
                balances.iter().sum()
            }
        }
    };
}

#[derive(View)]
#[view(collection = Account, name = "lazy", key = i64, value = i64, reduce)]
struct LazyBalance;
balance_view!(LazyBalance);

#[derive(View)]
#[view(collection = Account, name = "eager", key = i64, value = i64, reduce, policy = eager)]
struct EagerBalance;
balance_view!(EagerBalance);

#[derive(View)]
#[view(collection = Account, name = "by-owner", key = String, value = (), policy = unique)]
struct ByOwner;

impl Map for ByOwner {
    fn map(_: &DocumentId, account: &Account, emit: &mut Emit<Self>) {
        emit.entry(account.owner.clone(), ());
    }
}

/// Sums the balances several times, so that it often outlives the replica that it started on.
#[derive(Debug, Serialize, Deserialize, Api)]
#[api(name = "audit", response = Vec<i64>, error = String)]
struct Audit {}

fn audit(database: &Database, _: Audit) -> Result<Vec<i64>, String> {
    let total = |_| {
        database
            .collection::<Account>()
            .list()
            .all()
            .map(|all| all.iter().map(|account| account.contents.balance).sum())
    };
    (0..5)
        .map(total)
        .collect::<Result<_, _>>()
        .map_err(|error| error.to_string())
}

fn id(number: u64) -> DocumentId {
    format!("account-{}", number % ACCOUNTS).parse().unwrap()
}

/// Three nodes in quorum mode, with a database `bank` of one shard.
async fn start() -> EmbeddedCluster {
    let root = tempfile::tempdir().unwrap();
    let backups = root.path().join("backups");
    let cluster = embed_cluster(root, 3, "Automatic", move |mut inputs| {
        inputs.backup_destinations = Some(vec![backups.display().to_string()]);
        Server::builder(Settings::load(inputs, None).unwrap())
            .schema::<Bank>()
            .api(audit)
    });
    let bank = cluster.nodes[0]
        .databases()
        .create_database::<Bank>("bank")
        .await
        .unwrap();
    for number in 0..ACCOUNTS {
        let account = Account {
            owner: format!("owner-{number}"),
            balance: 100,
        };
        bank.collection::<Account>()
            .insert_as(&id(number), account)
            .await
            .unwrap();
    }
    wait_for_shards(&cluster, 1);
    cluster
}

fn meta(cluster: &EmbeddedCluster) -> Arc<pliantdb_cluster::Meta> {
    cluster.nodes[0].member().unwrap().meta().unwrap()
}

/// The admin API waits until the shard is idle, because the planner may be moving its leadership.
fn split(cluster: &EmbeddedCluster, at: u16, shards: usize) {
    cluster.admin(
        "POST",
        "/databases/bank/shards/split?wait=false",
        &json!({"at": at}),
    );
    wait_for_shards(cluster, shards);
}

async fn set_minimum(cluster: &EmbeddedCluster, shards: u16) {
    let command = MetaCommand::Reshard(ReshardCommand::SetMinimum {
        database: "bank".parse().unwrap(),
        shards,
    });
    cluster.nodes[0].member().unwrap().change(command).await.unwrap();
    wait_for_shards(cluster, shards.into());
}

fn wait_for_shards(cluster: &EmbeddedCluster, shards: usize) {
    cluster.until(|status| {
        let meta = meta(cluster);
        status["settled"] == status["groups"]
            && meta.resharding().transfers.is_empty()
            && meta.shards_of(&"bank".parse().unwrap()).count() == shards
    });
}

async fn open_bank(cluster: &EmbeddedCluster, node: usize) -> LocalDatabase {
    cluster.nodes[node]
        .databases()
        .database::<Bank>("bank")
        .await
        .unwrap()
}

/// Backs up, restores, and returns the total of the restored accounts.
async fn backed_up_total(cluster: &EmbeddedCluster, name: &str) -> i64 {
    let (node, backups, restored) = (&cluster.nodes[1], cluster.path("backups"), cluster.path(name));
    let server = format!(
        "pliant://{}?fingerprint={}",
        node.quic_address(),
        node.fingerprint()
    );
    let total = move || {
        succeed(
            command()
                .args(["backup", "--server", &server, "--to"])
                .arg(&backups),
        );
        restore(
            &BackupTarget::open(backups.to_str().unwrap(), []).unwrap(),
            None,
            &restored,
        )
        .unwrap();
        let report = check(&restored, None).unwrap();
        assert!(report.is_sound(), "{report:?}");
        let bank = Storage::open(&restored)
            .unwrap()
            .database::<Bank>("bank")
            .unwrap();
        let total = audit(&bank, Audit {}).unwrap()[0];
        assert_eq!(
            [
                bank.view::<LazyBalance>().reduce(),
                bank.view::<EagerBalance>().reduce()
            ],
            [Ok(total), Ok(total)]
        );
        total
    };
    tokio::task::spawn_blocking(total).await.unwrap()
}

/// Clients on every node. Any error other than a failed precondition fails the test.
struct Load {
    is_stopped: Arc<AtomicBool>,
    transfers: Arc<AtomicU64>,
    tasks: Vec<JoinHandle<()>>,
    feed: JoinHandle<u64>,
}

/// Moves money, and swaps the owners, so that every transfer releases and claims unique keys.
async fn transfer(bank: &LocalDatabase, round: u64) -> bool {
    let ids = [id(round * 7), id(round * 7 + 1 + round % (ACCOUNTS - 1))];
    let [mut from, mut to]: [_; 2] = bank
        .collection::<Account>()
        .get_multiple(&ids)
        .await
        .unwrap()
        .try_into()
        .unwrap();
    (from.contents.balance, to.contents.balance) = (from.contents.balance - 3, to.contents.balance + 3);
    let mut parked = from.clone();
    parked.contents.owner = format!("parked-{}", from.id);
    std::mem::swap(&mut from.contents.owner, &mut to.contents.owner);
    let transaction = Transaction::new()
        .update(&parked)
        .update(&to)
        .overwrite(&from.id, &from.contents);
    match transaction.apply(bank).await {
        Err(Error::Rejected(Rejection::PreconditionFailed { .. })) => false,
        result => result.map(|_| true).unwrap(),
    }
}

async fn assert_totals(bank: &LocalDatabase) {
    let accounts = bank.collection::<Account>().list().all().await.unwrap();
    assert_eq!(
        accounts
            .iter()
            .map(|account| account.contents.balance)
            .sum::<i64>(),
        TOTAL
    );
    assert_eq!(bank.view::<EagerBalance>().reduce().await.unwrap(), TOTAL);
    let owners = bank.view::<ByOwner>().query().await.unwrap();
    assert_eq!(
        owners.iter().map(|row| &row.key).collect::<BTreeSet<_>>().len() as u64,
        ACCOUNTS
    );
    let snapshot = bank.snapshot().await.unwrap();
    assert_eq!(snapshot.view::<LazyBalance>().reduce().await.unwrap(), TOTAL);
    assert_eq!(bank.call(&Audit {}).await.unwrap().unwrap(), [TOTAL; 5]);
}

impl Load {
    async fn start(cluster: &EmbeddedCluster) -> Self {
        let (is_stopped, transfers) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let first = open_bank(cluster, 0).await;
        let mut cursor = first
            .changes(FeedStart::Now, 1, Duration::ZERO)
            .await
            .unwrap()
            .next;
        let mut tasks = Vec::new();
        for node in 0..3 {
            let (bank, other) = (
                open_bank(cluster, node).await,
                open_bank(cluster, (node + 1) % 3).await,
            );
            let (is_stopped, transfers) = (Arc::clone(&is_stopped), Arc::clone(&transfers));
            tasks.push(tokio::spawn(async move {
                let (key, mut count) = (format!("counter-{node}"), 0_u64);
                while !is_stopped.load(Ordering::SeqCst) {
                    count += 1;
                    transfers.fetch_add(
                        transfer(&bank, count * 3 + node as u64).await.into(),
                        Ordering::SeqCst,
                    );
                    // Each increment counts once, and another node shows it to a read at its position.
                    bank.key_value("counts").increment(&key, 1).await.unwrap();
                    let other = other.with_consistency(Consistency::AtLeast(bank.position().unwrap()));
                    assert_eq!(
                        other.key_value("counts").get::<u64>(&key).await.unwrap(),
                        Some(count)
                    );
                    if count % 4 == 0 {
                        assert_totals(&bank).await;
                    }
                }
            }));
        }
        let feed = tokio::spawn(async move {
            let (mut count, mut last) = (0, None);
            loop {
                let page = first
                    .changes(FeedStart::After(cursor), 7, Duration::from_secs(1))
                    .await
                    .unwrap();
                cursor = page.next;
                for transaction in page.transactions {
                    assert!(last.replace(transaction.timestamp) < Some(transaction.timestamp));
                    match transaction.changes.as_slice() {
                        [first, _, third] if first.id == third.id => count += 1,
                        [_] => return count,
                        changes => panic!("not a whole transfer: {changes:?}"),
                    }
                }
            }
        });
        Self {
            is_stopped,
            transfers,
            tasks,
            feed,
        }
    }

    /// Waits for more transfers, so that each layout gets some.
    async fn progress(&self) {
        let (target, began) = (self.transfers.load(Ordering::SeqCst) + 12, Instant::now());
        while self.transfers.load(Ordering::SeqCst) < target {
            assert!(
                began.elapsed() < TIMEOUT && !self.tasks.iter().any(JoinHandle::is_finished),
                "the clients have stopped"
            );
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn finish(self, bank: &LocalDatabase) {
        self.progress().await;
        self.is_stopped.store(true, Ordering::SeqCst);
        for task in self.tasks {
            task.await.unwrap();
        }
        // A single change ends the feed's reader.
        bank.collection::<Account>().modify(&id(0), |_| {}).await.unwrap();
        assert_eq!(self.feed.await.unwrap(), self.transfers.load(Ordering::SeqCst));
        assert_totals(bank).await;
        assert_eq!(bank.view::<LazyBalance>().reduce().await.unwrap(), TOTAL);
        for number in 0..ACCOUNTS {
            let duplicate = Account {
                owner: format!("owner-{number}"),
                balance: 0,
            };
            let inserted = bank.collection::<Account>().insert(duplicate).await;
            assert!(
                matches!(inserted, Err(Error::Rejected(Rejection::NotUnique { .. }))),
                "{inserted:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_splits_and_the_switch_to_one_leader_lose_nothing() {
    let cluster = start().await;
    let bank = open_bank(&cluster, 2).await;
    let names: Vec<String> = (0..32).map(|number| format!("key-{number:02}")).collect();
    for name in &names {
        bank.key_value("kept")
            .set_for(name, &1, Duration::from_secs(3600))
            .await
            .unwrap();
        bank.key_value("expiring")
            .set_for(name, &1, Duration::from_secs(4))
            .await
            .unwrap();
    }
    let load = Load::start(&cluster).await;
    for (at, shards) in [(8, 2), (4, 3)] {
        split(&cluster, at, shards);
        load.progress().await;
    }
    assert_eq!(backed_up_total(&cluster, "sharded").await, TOTAL);

    cluster.admin("PUT", "/mode", &json!({"mode": "OneLeader", "leader": "node-1"}));
    cluster.until(|status| status["mode"] == "OneLeader" && is_settled(status));
    assert_eq!(meta(&cluster).sharded_databases().count(), 0);
    load.finish(&bank).await;
    assert_eq!(backed_up_total(&cluster, "merged").await, TOTAL);

    let kept = bank.key_value("kept").list().all::<u64>().await.unwrap();
    assert_eq!(
        kept.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>(),
        names
    );
    let began = Instant::now();
    while !bank
        .key_value("expiring")
        .list()
        .all::<u64>()
        .await
        .unwrap()
        .is_empty()
    {
        assert!(began.elapsed() < TIMEOUT);
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn planner_splits_spreads_and_merges_under_load() {
    let mut cluster = start().await;
    for _ in 0..2 {
        cluster.add_node();
    }
    let load = Load::start(&cluster).await;
    set_minimum(&cluster, 8).await;
    cluster.until(|_| {
        let (meta, mut held) = (meta(&cluster), BTreeMap::<_, usize>::new());
        for node in meta.shards().flat_map(|(_, record, _)| &record.voters) {
            *held.entry(*node).or_default() += 1;
        }
        held.len() == 5 && meta.rebalancing().plan.is_none()
    });
    load.progress().await;
    assert_eq!(backed_up_total(&cluster, "spread").await, TOTAL);
    set_minimum(&cluster, 2).await;
    load.finish(&open_bank(&cluster, 4).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_backup_of_shards_uploads_no_unchanged_block() {
    const BYTES: u64 = 256 << 10;
    let cluster = start().await;
    split(&cluster, 8, 2);
    let bank = open_bank(&cluster, 0).await;
    for key in 0..BYTES / 4096 {
        let noise: Vec<u64> = (0..512).map(|_| rand::random()).collect();
        bank.key_value("noise")
            .set(&key.to_string(), &noise)
            .await
            .unwrap();
    }
    let mut sizes = Vec::new();
    for round in 0..2 {
        assert_eq!(backed_up_total(&cluster, &format!("round-{round}")).await, TOTAL);
        let files = std::fs::read_dir(cluster.path("backups/files")).unwrap();
        sizes.push(
            files
                .map(|file| file.unwrap().metadata().unwrap().len())
                .sum::<u64>(),
        );
    }
    assert!(sizes[0] > BYTES && sizes[1] - sizes[0] < BYTES / 10, "{sizes:?}");
}
