//! The host's disk and loopback device.

use std::path::{Path, PathBuf};
use std::process::Command;

use load::Failure;

use super::MIB;

/// Runs a command to completion and returns its output.
pub fn output(command: &mut Command) -> Result<String, Failure> {
    let output = command
        .output()
        .map_err(|error| format!("cannot start {command:?}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Requires space for `copies` times the data, and for the logs.
pub fn check_free_space(directory: &Path, bytes: u64, copies: u64) -> Result<(), Failure> {
    let table = output(Command::new("df").args(["-m", "--output=avail"]).arg(directory))?;
    let free: u64 = table
        .trim_end()
        .rsplit([' ', '\n'])
        .next()
        .unwrap_or_default()
        .parse()?;
    let needed = copies * bytes / MIB + 2048;
    if free < needed {
        let fix = "lower REBALANCE_MIB or set NODES_DIRECTORY";
        return Err(format!("the disk has {free} MiB free, and the run needs {needed} MiB; {fix}").into());
    }
    Ok(())
}

/// The allocated MiB of each directory.
pub fn disk_use(directories: &[PathBuf]) -> Result<Vec<u64>, Failure> {
    // The exit status is ignored: `du` fails if a compaction deletes a file during the scan.
    let table = String::from_utf8(Command::new("du").arg("-sm").args(directories).output()?.stdout)?;
    let rows = table.lines().filter_map(|line| line.split_once('\t'));
    rows.map(|(mib, _)| Ok(mib.parse()?)).collect()
}

/// Sets the delay of the network emulator that `e2e/bench rebalance` starts.
pub fn set_round_trip(milliseconds: u64) -> Result<(), Failure> {
    let input = std::env::var_os("REBALANCE_EMULATOR_INPUT")
        .ok_or("REBALANCE_DELAY_MS works only through e2e/bench rebalance")?;
    let rule = serde_json::json!({"from": "slow", "to": "slow", "delay_ms": milliseconds as f64 / 2.0});
    std::fs::write(input, format!("{rule}\n"))
        .map_err(|error| format!("cannot configure the network emulator: {error}").into())
}
