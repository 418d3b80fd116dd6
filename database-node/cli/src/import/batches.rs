//! Groups records into batches on a thread of its own, so that parsing overlaps with writing.

use std::ops::Range;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use aws_lc_rs::digest;
use pliantdb_import::{Document, Reader, Record};

use super::state::{Reject, State};

/// A batch is closed at this size, which is well below a server's message limit.
const MAX_BATCH_BYTES: usize = 2 << 20;

/// Where a record is in the file, and in [`Batch::text`].
pub(super) struct Origin {
    pub(super) line: u64,
    offset: u64,
    text: Range<usize>,
}

/// Consecutive records of the file.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) documents: Vec<(Origin, Document)>,
    /// The records that could not be converted, with the reason.
    pub(super) rejected: Vec<(Origin, String)>,
    /// The bytes of all records, kept for the rejects file.
    text: Vec<u8>,
    document_bytes: usize,
    /// The offset after the last record.
    pub(super) end: u64,
    /// The digest of all records up to `end`.
    pub(super) digest: String,
}

impl Batch {
    fn add(&mut self, record: &Record, converted: Result<Document, String>) {
        let start = self.text.len();
        self.text.extend_from_slice(&record.bytes);
        let origin = Origin {
            line: record.line,
            offset: record.offset,
            text: start..self.text.len(),
        };
        match converted {
            Ok(document) => {
                self.document_bytes += document.id.as_str().len() + document.body.as_str().len();
                self.documents.push((origin, document));
            }
            Err(reason) => self.rejected.push((origin, reason)),
        }
    }

    fn is_full(&self, limit: usize) -> bool {
        self.documents.len().max(self.rejected.len()) >= limit
            || self.document_bytes.max(self.text.len()) >= MAX_BATCH_BYTES
    }

    pub(super) fn reject<'b>(&'b self, origin: &Origin, reason: &'b str) -> Reject<'b> {
        Reject {
            line: origin.line,
            offset: origin.offset,
            reason,
            text: String::from_utf8_lossy(&self.text[origin.text.clone()]),
        }
    }
}

/// Why reading stopped before the end of the file.
pub(super) enum Stop {
    /// The part that an earlier run imported has changed.
    Changed,
    Unreadable(pliantdb_import::Error),
}

/// The records read so far, as the resume file identifies them.
struct Position {
    /// `None` without `--resume`.
    hash: Option<digest::Context>,
    end: u64,
}

impl Position {
    fn add(&mut self, record: &Record) {
        if let Some(hash) = &mut self.hash {
            hash.update(&record.bytes);
            // The bytes exclude the line end.
            hash.update(&record.end.to_be_bytes());
        }
        self.end = record.end;
    }

    fn digest(&self) -> String {
        let Some(hash) = &self.hash else {
            return String::new();
        };
        let digest = hash.clone().finish();
        digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

/// Returns the reader when the file has been read to its end.
pub(super) type ReaderThread = JoinHandle<Result<Reader, Stop>>;

/// Starts reading, after the part that `resumed` covers. The thread stays one batch ahead of the receiver, and ends
/// when the receiver is dropped.
pub(super) fn start(
    mut reader: Reader,
    limit: usize,
    resumed: Option<State>,
) -> std::io::Result<(Receiver<Batch>, ReaderThread)> {
    let (sender, receiver) = sync_channel(0);
    let thread = thread::Builder::new().name("reader".to_owned()).spawn(move || {
        let mut position = Position {
            hash: resumed.is_some().then(|| digest::Context::new(&digest::SHA256)),
            end: 0,
        };
        if let Some(state) = resumed.filter(|state| state.offset > 0) {
            while position.end < state.offset && reader.advance().map_err(Stop::Unreadable)? {
                position.add(reader.record());
            }
            if position.end != state.offset || position.digest() != state.digest {
                return Err(Stop::Changed);
            }
        }
        read(&mut reader, position, limit, &sender).map_err(Stop::Unreadable)?;
        Ok(reader)
    })?;
    Ok((receiver, thread))
}

fn read(
    reader: &mut Reader,
    mut position: Position,
    limit: usize,
    sender: &SyncSender<Batch>,
) -> Result<(), pliantdb_import::Error> {
    let mut batch = Batch::default();
    loop {
        let advanced = reader.advance();
        let has_record = matches!(advanced, Ok(true));
        if has_record {
            position.add(reader.record());
            if let Some(converted) = reader.document().transpose() {
                batch.add(reader.record(), converted);
            }
            if !batch.is_full(limit) {
                continue;
            }
        }
        (batch.end, batch.digest) = (position.end, position.digest());
        if sender.send(std::mem::take(&mut batch)).is_err() || !has_record {
            return advanced.map(drop);
        }
    }
}
