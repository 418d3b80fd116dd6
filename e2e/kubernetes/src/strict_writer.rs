//! A client without retries, which notices every failed request.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::command::run;
use crate::database::Database;

/// The time between two requests.
const INTERVAL: Duration = Duration::from_millis(20);

/// Writes through the Service, on a new connection each time, until it is finished or dropped.
#[derive(Debug)]
pub struct StrictWriter {
    stop: mpsc::Sender<()>,
    /// Returns the number of requests, and the errors of those that failed.
    thread: JoinHandle<(usize, Vec<String>)>,
}

impl StrictWriter {
    /// Starts writing to a database.
    pub fn start(database: &Database<'_>) -> Self {
        let (address, token) = (database.address(), database.token());
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let (mut requests, mut failures) = (0, Vec::new());
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                requests += 1;
                let put = ["-X", "PUT", "--json", &requests.to_string()];
                let response = run(&mut Database::curl_command(
                    &address,
                    &token,
                    &put,
                    "default/strict/counter",
                ));
                if !response.success {
                    let now = jiff::Timestamp::now();
                    failures.push(format!("{now}: {} {}", response.stderr.trim(), response.stdout));
                }
            }
            (requests, failures)
        });
        Self { stop, thread }
    }

    /// Stops writing, and returns the number of requests.
    ///
    /// # Panics
    /// When a request failed, or none was sent.
    #[track_caller]
    pub fn finish(self) -> usize {
        drop(self.stop);
        let (requests, failures) = self.thread.join().expect("the writer does not panic");
        assert!(requests > 0, "no request was sent");
        assert!(
            failures.is_empty(),
            "{} of {requests} requests failed: {failures:#?}",
            failures.len()
        );
        requests
    }
}
