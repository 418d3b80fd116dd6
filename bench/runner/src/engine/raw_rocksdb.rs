//! Raw RocksDB with PliantDB's store options and the same group commit: clients send writes to one thread, which syncs
//! all pending writes as one batch.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use load::clients::{Run, tasks, threads};
use load::job::{Job, serve};
use load::{Failure, loaded_id, next_random, text};
use pliantdb_storage::internal::memory;
use pliantdb_storage::internal::memory::MemoryPlan;
use pliantdb_storage::internal::store::RocksStore;
use rocksdb::{Cache, DB, Env, Options, WriteBatch, WriteOptions};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

/// The maximum number of writes per batch, as in PliantDB's writer.
const MAX_BATCH: usize = 1024;
/// The key prefix of a PliantDB document: database, slot, space, collection.
const PREFIX: &[u8] = b"\0\0\0\x01\0\x06\x01plain\0";

struct Request {
    key: Vec<u8>,
    value: Vec<u8>,
    done: Notifier,
}

/// Notifies the client that waits for a write.
enum Notifier {
    Thread(SyncSender<()>),
    Task(oneshot::Sender<()>),
}

struct Contender {
    db: Arc<DB>,
    queue: SyncSender<Request>,
    /// The next insert's number, starting far above those of the loaded documents.
    next: Arc<AtomicU64>,
    runtime: Option<Runtime>,
}

/// `api` is `async` or `blocking`.
pub fn run(directory: &str, api: &str) -> Result<(), Failure> {
    let db = Arc::new(open(Path::new(directory))?);
    let (queue, requests) = sync_channel(pliantdb_storage::internal::QUEUE_CAPACITY);
    let writer = std::thread::spawn({
        let db = Arc::clone(&db);
        move || commit(&db, &requests)
    });
    let contender = Contender {
        db,
        queue,
        next: Arc::new(AtomicU64::new(1 << 40)),
        runtime: (api == "async").then(Runtime::new).transpose()?,
    };
    let mut loaded = 0;
    serve(|job| match job {
        Job::Load { documents } => {
            loaded = documents;
            contender.load(documents).map(|()| None)
        }
        Job::Insert {
            clients,
            milliseconds,
        } => contender.insert(clients, milliseconds).map(Some),
        Job::Get {
            clients,
            milliseconds,
        } => contender.get(clients, milliseconds, loaded).map(Some),
        Job::LoadView { .. } | Job::View { .. } | Job::Reduce { .. } => Err("RocksDB has no views".into()),
    })?;
    drop(contender);
    writer.join().map_err(|_| "the writer panicked")?
}

/// Opens RocksDB with the options file that PliantDB's store writes, and a cache of the same size.
fn open(directory: &Path) -> Result<DB, Failure> {
    let plan = MemoryPlan::for_limit(memory::limit());
    std::fs::create_dir_all(directory)?;
    drop(RocksStore::create(directory, plan)?);
    remove_insert_hint(directory)?;
    let cache = Cache::new_hyper_clock_cache(plan.cache, 0);
    let (mut options, families) = Options::load_latest(directory, Env::new()?, false, cache)?;
    options.set_error_if_exists(false);
    Ok(DB::open_cf_descriptors(&options, directory, families)?)
}

/// Removes the memtable insert hint. It speeds up ascending keys, but slows down the random keys used here.
fn remove_insert_hint(directory: &Path) -> Result<(), Failure> {
    for file in std::fs::read_dir(directory)? {
        let file = file?;
        if file.file_name().to_string_lossy().starts_with("OPTIONS-") {
            let options = std::fs::read_to_string(file.path())?;
            let is_kept = |line: &&str| {
                !line
                    .trim_start()
                    .starts_with("memtable_insert_with_hint_prefix_extractor=")
            };
            let kept: Vec<&str> = options.lines().filter(is_kept).collect();
            std::fs::write(file.path(), kept.join("\n") + "\n")?;
        }
    }
    Ok(())
}

/// The group commit loop.
fn commit(db: &DB, requests: &Receiver<Request>) -> Result<(), Failure> {
    let mut synced = WriteOptions::default();
    synced.set_sync(true);
    while let Ok(first) = requests.recv() {
        let mut batch = WriteBatch::default();
        let mut waiting = Vec::new();
        for Request { key, value, done } in
            std::iter::once(first).chain(requests.try_iter().take(MAX_BATCH - 1))
        {
            batch.put(key, value);
            waiting.push(done);
        }
        db.write_opt(batch, &synced)?;
        for done in waiting {
            // Fails only if the client is gone.
            match done {
                Notifier::Thread(done) => drop(done.send(())),
                Notifier::Task(done) => drop(done.send(())),
            }
        }
    }
    Ok(())
}

fn key(number: u64) -> Vec<u8> {
    [PREFIX, loaded_id(number).as_bytes()].concat()
}

impl Contender {
    fn load(&self, documents: u64) -> Result<(), Failure> {
        let mut batch = WriteBatch::default();
        for number in 0..documents {
            batch.put(key(number), text(number, 256));
            if batch.len() == MAX_BATCH || number + 1 == documents {
                self.db.write(std::mem::take(&mut batch))?;
            }
        }
        Ok(self.db.flush()?)
    }

    fn insert(&self, clients: usize, milliseconds: u64) -> Result<Run, Failure> {
        let time = Duration::from_millis(milliseconds);
        match &self.runtime {
            Some(runtime) => runtime.block_on(tasks(clients, time, |client| {
                let (queue, next, value) = (
                    self.queue.clone(),
                    Arc::clone(&self.next),
                    text(client as u64, 256),
                );
                move || {
                    let (done, ack) = oneshot::channel();
                    let request = Request {
                        key: key(next.fetch_add(1, Ordering::Relaxed)),
                        value: value.as_bytes().to_vec(),
                        done: Notifier::Task(done),
                    };
                    let sent = queue.try_send(request);
                    async move {
                        sent.map_err(|_| "the queue is full")?;
                        Ok(ack.await?)
                    }
                }
            })),
            None => threads(clients, time, |client| {
                let value = text(client as u64, 256);
                let (done, acks) = sync_channel(1);
                move || {
                    let done = Notifier::Thread(done.clone());
                    let request = Request {
                        key: key(self.next.fetch_add(1, Ordering::Relaxed)),
                        value: value.as_bytes().to_vec(),
                        done,
                    };
                    self.queue
                        .send(request)
                        .map_err(|_| "the writer thread has exited")?;
                    Ok(acks.recv()?)
                }
            }),
        }
    }

    fn get(&self, clients: usize, milliseconds: u64, loaded: u64) -> Result<Run, Failure> {
        let time = Duration::from_millis(milliseconds);
        match &self.runtime {
            Some(runtime) => runtime.block_on(tasks(clients, time, |client| {
                let (db, mut state) = (Arc::clone(&self.db), client as u64);
                move || {
                    let found = read(&db, next_random(&mut state) % loaded);
                    async move { found }
                }
            })),
            None => threads(clients, time, |client| {
                let mut state = client as u64;
                move || read(&self.db, next_random(&mut state) % loaded)
            }),
        }
    }
}

fn read(db: &DB, number: u64) -> Result<(), Failure> {
    // `get` copies the value, as reading a document does.
    db.get(key(number))?.ok_or("a loaded document is missing")?;
    Ok(())
}
