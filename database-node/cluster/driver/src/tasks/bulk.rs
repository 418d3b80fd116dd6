//! The threads that read and write snapshot data.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Weak};
use std::thread::{self, Scope};

use pliantdb_cluster::applier::BulkJob;
use pliantdb_core::sync::Mutex;

use super::Work;
use crate::background::lower_thread_priority;

/// One for each move that a node sends or receives by default.
const THREADS: usize = 4;

/// The threads end when the result is dropped. Sending fails if none of them could start.
pub(super) fn start<'s>(scope: &'s Scope<'s, '_>, results: &'s Weak<Sender<Work>>) -> Sender<BulkJob> {
    let (sender, jobs) = channel::<BulkJob>();
    let jobs = Arc::new(Mutex::new(jobs));
    for _ in 0..THREADS {
        let jobs = Arc::clone(&jobs);
        let next = move || jobs.lock().recv();
        let _ = thread::Builder::new()
            .name("node-bulk".to_owned())
            .spawn_scoped(scope, move || {
                lower_thread_priority();
                while let Ok(job) = next() {
                    let work = catch_unwind(AssertUnwindSafe(job.run))
                        .map_or(Work::Panicked, |done| Work::Finished(job.blocks, done));
                    if results
                        .upgrade()
                        .is_none_or(|results| results.send(work).is_err())
                    {
                        return;
                    }
                }
            });
    }
    sender
}
