//! Bank transfers. Each moves money between two accounts in one compare-and-swap transaction, so every listing of the
//! accounts must show the same total, whatever the outcome of any transfer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use load::Failure;
use load::rng::Rng;
use pliantdb_client::{AsyncRemoteDatabase, Collection, Connection, Error, Rejection, Stored, Transaction};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::Shared;
use super::remote::RemoteClient;
use crate::history::Protocol;
use crate::nemesis::progress;

/// Enough that most random pairs are in different shards, and few enough that transfers conflict.
const ACCOUNTS: usize = 32;
const OPENING_BALANCE: i64 = 1000;
const TOTAL: i64 = ACCOUNTS as i64 * OPENING_BALANCE;
/// The maximum delay between a client's operations.
const MAX_DELAY_MS: u64 = 100;
/// How long an operation on a healthy cluster is retried.
const TIMEOUT: Duration = Duration::from_secs(60);
const BACKOFF: Duration = Duration::from_millis(50);

#[derive(Debug, Serialize, Deserialize, Collection)]
#[collection(name = "accounts", id = u64)]
struct Account {
    /// May be negative.
    balance: i64,
}

/// The running clients. Each returns its number of successful operations.
pub struct Bank {
    shared: Arc<Shared>,
    writers: Vec<JoinHandle<u64>>,
    readers: Vec<JoinHandle<u64>>,
}

impl Bank {
    /// Creates the accounts, and starts one writer and one reader per node.
    ///
    /// # Errors
    /// If the accounts cannot be created.
    pub async fn start(shared: Arc<Shared>, seed: u64) -> Result<Self, Failure> {
        retry(&shared, 0, |database| {
            let account = Account {
                balance: OPENING_BALANCE,
            };
            let open = |transaction: Transaction, id| transaction.overwrite(&id, &account);
            (0..ACCOUNTS as u64)
                .fold(Transaction::new(), open)
                .apply(&database)
        })
        .await?;
        let (mut writers, mut readers) = (Vec::new(), Vec::new());
        for node in 0..shared.endpoints.len() {
            let rng = |stream| Rng::new(seed, stream + node as u64);
            writers.push(tokio::spawn(write(Arc::clone(&shared), node, rng(2000))));
            readers.push(tokio::spawn(read(Arc::clone(&shared), node, rng(3000))));
        }
        Ok(Self {
            shared,
            writers,
            readers,
        })
    }

    /// Waits until the clients have stopped, and checks the final total on every node.
    ///
    /// # Errors
    /// If a client has panicked, or a node does not return the accounts.
    pub async fn finish(self) -> Result<(), Failure> {
        let (transfers, listings) = (sum(self.writers).await?, sum(self.readers).await?);
        progress(&format!("bank: {transfers} transfers, {listings} listings"));
        if transfers == 0 || listings == 0 {
            let failure = format!(
                "bank: {transfers} transfers and {listings} listings succeeded, which proves nothing"
            );
            self.shared.recorder.failure(&failure);
        }
        for node in 0..self.shared.endpoints.len() {
            let accounts = retry(&self.shared, node, |database| list(&database)).await?;
            check(&self.shared, node, "the final listing", &accounts);
        }
        Ok(())
    }
}

async fn sum(clients: Vec<JoinHandle<u64>>) -> Result<u64, Failure> {
    let mut total = 0;
    for client in clients {
        total += client.await?;
    }
    Ok(total)
}

/// Retries an operation on one node.
async fn retry<T>(
    shared: &Shared,
    node: usize,
    operation: impl Fn(AsyncRemoteDatabase) -> pliantdb_client::Future<T>,
) -> Result<T, Failure> {
    let start = Instant::now();
    loop {
        let result = match super::remote::connect(shared, Protocol::Quic, node).await {
            Ok(database) => operation(database).await,
            Err(error) => Err(error),
        };
        match result {
            Err(_) if start.elapsed() < TIMEOUT => sleep(BACKOFF).await,
            result => return result.map_err(|error| format!("bank: {error}").into()),
        }
    }
}

async fn write(shared: Arc<Shared>, node: usize, mut rng: Rng) -> u64 {
    let mut client = RemoteClient::new(Arc::clone(&shared), Protocol::Quic, node);
    let mut transfers = 0;
    while !shared.is_ending() {
        sleep(rng.millis(0, MAX_DELAY_MS)).await;
        let Ok(database) = client.database().await else {
            continue;
        };
        match transfer(&database, &mut rng).await {
            Ok(()) => transfers += 1,
            Err(Error::Rejected(Rejection::PreconditionFailed { .. })) => {}
            Err(_) => client.next_node(),
        }
    }
    transfers
}

async fn transfer(database: &AsyncRemoteDatabase, rng: &mut Rng) -> Result<(), Error> {
    let from = rng.below(ACCOUNTS);
    let to = (from + 1 + rng.below(ACCOUNTS - 1)) % ACCOUNTS;
    let amount = 1 + rng.below(100) as i64;
    let accounts = database
        .collection::<Account>()
        .get_multiple(&[from as u64, to as u64])
        .await?;
    let Ok([mut from, mut to]) = <[_; 2]>::try_from(accounts) else {
        return Err(Error::invalid("an account is missing"));
    };
    from.contents.balance -= amount;
    to.contents.balance += amount;
    Transaction::new()
        .update(&from)
        .update(&to)
        .apply(database)
        .await
        .map(drop)
}

/// Stops at the first violation, because a lost update would repeat it in every later listing.
async fn read(shared: Arc<Shared>, node: usize, mut rng: Rng) -> u64 {
    let mut client = RemoteClient::new(Arc::clone(&shared), Protocol::WebSocket, node);
    let mut listings = 0;
    while !shared.is_ending() {
        sleep(rng.millis(0, MAX_DELAY_MS)).await;
        let Ok(database) = client.database().await else {
            continue;
        };
        let Ok(accounts) = list(&database).await else {
            client.next_node();
            continue;
        };
        listings += 1;
        if !check(&shared, client.node(), "a listing", &accounts) {
            break;
        }
    }
    listings
}

/// The accounts fit into one page, so this is a single read.
fn list(database: &AsyncRemoteDatabase) -> pliantdb_client::Future<Vec<Stored<Account>>> {
    database.collection::<Account>().list().all()
}

/// Records a failure and returns `false` if an account or money is missing or extra.
fn check(shared: &Shared, node: usize, what: &str, accounts: &[Stored<Account>]) -> bool {
    let balances: Vec<i64> = accounts.iter().map(|account| account.contents.balance).collect();
    let Some(violation) = violation(&balances) else {
        return true;
    };
    let node = shared.endpoint(node).map_or("", |endpoint| &endpoint.name);
    let seconds = Duration::from_nanos(shared.recorder.now()).as_secs_f64();
    let state = |account: &Stored<Account>| {
        format!("{}={}@{}", account.id, account.contents.balance, account.revision)
    };
    let accounts = accounts.iter().map(state).collect::<Vec<_>>().join(" ");
    shared.recorder.failure(&format!(
        "bank: {what} from {node} at {seconds:.1} s {violation}: {accounts}"
    ));
    false
}

fn violation(balances: &[i64]) -> Option<String> {
    let (count, total) = (balances.len(), balances.iter().sum::<i64>());
    (count != ACCOUNTS || total != TOTAL)
        .then(|| format!("has {count} accounts with a total of {total}, instead of {ACCOUNTS} with {TOTAL}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_half_a_transfer_and_a_missing_account() {
        let mut balances = vec![OPENING_BALANCE; ACCOUNTS];
        balances[0] -= OPENING_BALANCE;
        assert!(violation(&balances).unwrap().contains("a total of 31000"));
        balances[1] += OPENING_BALANCE;
        assert_eq!(violation(&balances), None);
        assert!(violation(&balances[1..]).unwrap().contains("31 accounts"));
    }
}
