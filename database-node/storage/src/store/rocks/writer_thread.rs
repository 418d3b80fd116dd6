//! Compresses and writes a table on a thread of its own.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use crate::store::{Batch, StoreError, TableWriter};

/// Beyond this many unwritten batches, the caller waits.
const QUEUE_LENGTH: usize = 4;

enum Request {
    Append(Batch),
    Finish(u128),
}

type Outcome = Result<(), StoreError>;

/// A failed append is reported by a later call.
pub(super) struct WriterThread {
    /// `None` once the last request was sent.
    sender: Option<SyncSender<Request>>,
    thread: Option<JoinHandle<Outcome>>,
    /// The bytes of keys and values that still fit.
    remaining: usize,
}

impl WriterThread {
    pub(super) fn start(mut writer: Box<dyn TableWriter>, file_bytes: usize) -> Result<Self, StoreError> {
        let (sender, queue) = sync_channel(QUEUE_LENGTH);
        let write = move || {
            for request in queue {
                match request {
                    Request::Append(puts) => writer.append(&puts)?,
                    Request::Finish(name) => return writer.finish(name),
                }
            }
            Err(stopped())
        };
        let thread = thread::Builder::new()
            .name("table-writer".to_owned())
            .spawn(write)
            .map_err(|error| StoreError::Engine(format!("cannot start a table writer: {error}")))?;
        Ok(Self {
            sender: Some(sender),
            thread: Some(thread),
            remaining: file_bytes,
        })
    }

    fn join(&mut self) -> Outcome {
        self.sender = None;
        self.thread
            .take()
            .ok_or_else(stopped)?
            .join()
            .map_err(|_| stopped())?
    }
}

fn stopped() -> StoreError {
    StoreError::Engine("the table writer has failed".to_owned())
}

impl TableWriter for WriterThread {
    fn append(&mut self, puts: &Batch) -> Result<(), StoreError> {
        self.remaining = self.remaining.saturating_sub(puts.size());
        match &self.sender {
            Some(sender) if sender.send(Request::Append(puts.clone())).is_ok() => Ok(()),
            _ => self.join().and(Err(stopped())),
        }
    }

    fn is_full(&self) -> bool {
        self.remaining == 0
    }

    fn begin_finish(&mut self, name: u128) {
        // If the thread has ended, joining it reports why.
        let _ = self
            .sender
            .take()
            .map(|sender| sender.send(Request::Finish(name)));
    }

    fn finish(mut self: Box<Self>, name: u128) -> Result<(), StoreError> {
        self.begin_finish(name);
        self.join()
    }
}

impl Drop for WriterThread {
    /// The owner's next table has the same path.
    fn drop(&mut self) {
        let _ = self.join();
    }
}

#[cfg(test)]
mod tests {
    use crate::resources::memory::MemoryPlan;
    use crate::store::{Batch, OrderedStore, RocksStore, TableId, Tables};

    #[test]
    fn table_has_all_batches_or_cannot_be_finished() {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::create_state(directory.path(), MemoryPlan::for_limit(0)).unwrap();
        let write = |keys: Vec<u8>| {
            let mut writer = store.create_in_background(1).unwrap();
            for key in keys {
                let mut puts = Batch::default();
                puts.put([key], "value");
                let _ = writer.append(&puts);
            }
            writer
        };
        // The keys are out of order at the end, and long before it.
        assert!(write(vec![201, 200]).finish(1).is_err());
        assert!(write((100..200).rev().collect()).finish(1).is_err());
        drop(write((100..200).collect()));

        write((0..100).collect()).finish(1).unwrap();
        store.ingest(&[TableId { owner: 1, name: 1 }]).unwrap();
        let stored = (0..=u8::MAX).filter(|key| store.get(&[*key], |_| ()).unwrap().is_some());
        assert!(stored.eq(0..100));
    }
}
