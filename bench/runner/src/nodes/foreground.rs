//! A collection of large documents in PliantDB or MongoDB, and the latency of writes to it during another operation.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use load::Failure;
use serde::Deserialize;

use super::peer::LoadProgram;

const DOCUMENT_BYTES: u64 = 4096;
/// Lets the compactions and checkpoints from loading finish.
pub const WARM_UP_AFTER_FILL: Duration = Duration::from_secs(20);

/// The size of the collection, and the rate at which random documents are overwritten.
pub struct Workload<'w> {
    pub go_programs: &'w Path,
    pub mib: u64,
    pub writes_per_second: u64,
}

/// An operation that ran beside the writes.
#[derive(Debug)]
pub struct Measured<T> {
    pub result: T,
    pub seconds: f64,
    pub p99_ms: f64,
}

/// The output of `document-load -operation overwrite`.
#[derive(Deserialize)]
struct Writes {
    p99_ms: f64,
    failed: u64,
}

impl Workload<'_> {
    pub fn documents(&self) -> u64 {
        (self.mib << 20) / DOCUMENT_BYTES
    }

    pub fn client(&self, url: &str) -> LoadProgram {
        let size = DOCUMENT_BYTES.to_string();
        let documents = self.documents().to_string();
        let arguments = ["-url", url, "-size", &size, "-documents", &documents];
        LoadProgram::new(self.go_programs.join("document-load"), &arguments)
    }

    pub fn fill(&self, url: &str) -> Result<(), Failure> {
        eprintln!("loading {} MiB into {url}", self.mib);
        self.client(url).run("bulk-fill", &["-clients", "4"]).map(drop)
    }

    /// Runs `operation` once the writes have run for `warm_up`.
    pub fn measure<T>(
        &self,
        url: &str,
        warm_up: Duration,
        operation: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<Measured<T>, Failure> {
        Command::new("sync").status()?;
        let (rate, warm_up) = (
            self.writes_per_second.to_string(),
            warm_up.as_millis().to_string(),
        );
        let arguments = ["-rate", &rate, "-milliseconds", &warm_up];
        let ((result, seconds), output) = self
            .client(url)
            .run_during("overwrite", &arguments, || timed(operation))?;
        let Writes { p99_ms, failed } = serde_json::from_str(&output)?;
        if failed > 0 {
            return Err(format!("{failed} writes to {url} failed, so its latency is not comparable").into());
        }
        Ok(Measured {
            result,
            seconds,
            p99_ms,
        })
    }
}

/// Returns the result and the duration in seconds.
pub fn timed<T>(operation: impl FnOnce() -> Result<T, Failure>) -> Result<(T, f64), Failure> {
    let start = Instant::now();
    Ok((operation()?, start.elapsed().as_secs_f64()))
}
