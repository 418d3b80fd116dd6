//! The threads that read and write snapshot data, and those that read ahead of apply.
//!
//! They have normal priority, because the budget already paces them. On busy processors, a lower one would hold a move far below
//! its announced rate, and a repair below its floor.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Weak};
use std::thread::{self, Scope};

use pliantdb_cluster::applier::BulkJob;
use pliantdb_core::sync::Mutex;

use super::Work;

/// One for each move that a node sends or receives by default.
pub(super) const THREADS: usize = 4;

/// The threads end when the result is dropped. Sending fails if none of them could start.
pub(super) fn start<'s>(
    scope: &'s Scope<'s, '_>,
    results: &'s Weak<Sender<Work>>,
    name: &str,
    threads: usize,
) -> Sender<BulkJob> {
    let (sender, jobs) = channel::<BulkJob>();
    let jobs = Arc::new(Mutex::new(jobs));
    for _ in 0..threads {
        let jobs = Arc::clone(&jobs);
        let next = move || jobs.lock().recv();
        let _ = thread::Builder::new()
            .name(name.to_owned())
            .spawn_scoped(scope, move || {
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

#[cfg(test)]
mod tests {
    use rustix::process::getpriority_process;

    use super::*;

    #[test]
    fn jobs_run_at_the_priority_of_the_node() {
        let (results, (report, priority)) = (Weak::new(), channel());
        let run = Box::new(move || {
            report.send(getpriority_process(None)).unwrap();
            None
        });
        thread::scope(|scope| {
            start(scope, &results, "test", 1)
                .send(BulkJob { blocks: None, run })
                .unwrap();
        });
        assert_eq!(priority.recv().unwrap(), getpriority_process(None));
    }
}
