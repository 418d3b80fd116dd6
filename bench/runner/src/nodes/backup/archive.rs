//! The write rate of a saturated cluster without and with the archive, and the archive's lag meanwhile. The archiver has its
//! default settings, and shares the nodes' cores and disk.

use std::net::{SocketAddr, TcpListener};
use std::thread::sleep;
use std::time::Duration;

use jiff::Timestamp;
use load::Failure;
use load::http::Connection;
use pliantdb_testkit::poll;
use serde_json::Value;

use super::pliantdb::PliantDb;
use super::report::Results;
use super::{Servers, Setup, peak_mib, run_and_sync};
use crate::nodes::peer::{LoadProgram, Members};

const CLIENTS: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(600);

pub(super) fn measure(setup: &Setup<'_>, source: &PliantDb, results: &mut Results) -> Result<(), Failure> {
    let url = source.url()?;
    let small = LoadProgram::new(setup.workload.go_programs.join("document-load"), &["-url", &url]);
    // Inserts have 256 bytes, and replacements 4 KiB.
    let jobs = [("insert", small), ("replace", setup.workload.client(&url))];
    let milliseconds = setup.duration.as_secs() * 1000;
    for _ in 0..setup.rounds {
        let to = setup.vacant_path("archive")?;
        let mut baselines = Vec::new();
        for (operation, client) in &jobs {
            setup.settle(&source.pids())?;
            baselines.push(client.measure(operation, CLIENTS, milliseconds)?.per_second);
        }

        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let mut archiver = Members::default();
        archiver.spawn(
            source
                .pull("archive")
                .args(["--listen", &address.to_string(), "--to"])
                .arg(&to),
            &to.with_extension("log"),
        )?;
        let until = || setup.runtime.block_on(recoverable_until(address));
        poll(TIMEOUT, POLL_INTERVAL, until, Result::is_ok).unwrap_or_else(|last| last)?;
        for ((operation, client), baseline) in jobs.iter().zip(baselines) {
            setup.settle(&source.pids())?;
            let (run, lag) = with_longest_lag(until, || client.measure(operation, CLIENTS, milliseconds))?;
            let rate = run?.per_second;
            results.add(&format!("{operation}_per_s"), baseline);
            results.add(&format!("{operation}_per_s_with_archive"), rate);
            results.add(
                &format!("{operation}_archive_cost_percent"),
                100.0 * (1.0 - rate / baseline),
            );
            results.add("archive_lag_s", lag);
        }
        results.add("archive_client_peak_mib", peak_mib(archiver.pids())?);
        drop(archiver);
        run_and_sync(source.pull("archive").arg("--stop"))?;
    }
    results.add("archive_server_peak_mib", peak_mib(source.pids())?);
    setup.vacant_path("archive").map(drop)
}

/// Returns the greatest age of the newest recoverable time, in seconds, until the archive has all writes of `work`.
fn with_longest_lag<T: Send>(
    until: impl Fn() -> Result<Timestamp, Failure>,
    work: impl FnOnce() -> T + Send,
) -> Result<(T, f64), Failure> {
    std::thread::scope(|scope| {
        let worker = scope.spawn(work);
        let (mut longest, mut last_write) = (0.0_f64, Timestamp::now());
        loop {
            let (archived, now) = (until()?, Timestamp::now());
            longest = longest.max(now.duration_since(archived).as_secs_f64());
            if !worker.is_finished() {
                last_write = now + POLL_INTERVAL;
            } else if archived >= last_write || longest > TIMEOUT.as_secs_f64() {
                return Ok((worker.join().map_err(|_| "the load thread panicked")?, longest));
            }
            sleep(POLL_INTERVAL);
        }
    })
}

/// Fails after a gap, because nodes that have stopped recording would make the archive look cheap.
async fn recoverable_until(archiver: SocketAddr) -> Result<Timestamp, Failure> {
    let mut connection = Connection::open(archiver).await?;
    let status: Value = serde_json::from_slice(connection.send("GET", "/status", "").await?)?;
    match status["recoverable"]["until"].as_str() {
        Some(until) if status["lastGap"].is_null() => Ok(until.parse()?),
        _ => Err(format!("the archive has no unbroken range: {status}").into()),
    }
}
