//! A publish/subscribe subscriber over HTTP.

use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Stdio};

use crate::Database;

/// A subscription on one node, which ends on drop.
pub struct Subscription {
    curl: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Subscription {
    /// Subscribes at `address` with `token`. `path` is relative to `/v1/`.
    ///
    /// # Panics
    /// If curl cannot be started.
    pub fn open(address: &str, token: &str, path: &str) -> Self {
        let arguments = ["--no-buffer", "--max-time", "120"];
        let mut curl = Database::curl_command(address, token, &arguments, path);
        let curl = curl.stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let mut curl = curl.expect("curl");
        let lines = BufReader::new(curl.stdout.take().expect("a pipe")).lines();
        Self { curl, lines }
    }

    /// Reads until a line contains `text`.
    ///
    /// # Panics
    /// If the subscription ends first.
    #[track_caller]
    pub fn await_line(&mut self, text: &str) {
        let mut lines = self.lines.by_ref().map_while(Result::ok);
        assert!(
            lines.any(|line| line.contains(text)),
            "the subscription ended without {text}"
        );
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let _ = self.curl.kill();
        let _ = self.curl.wait();
    }
}
