//! Runs `pliant-node` commands against one backup location.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Child;

use jiff::Timestamp;
use pliantdb_conformance::ports::reserved_address;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::{NamedTempFile, TempDir};

use super::data::{Contents, MIDWAY, contents};
use super::gate::Gate;
use super::{between_writes, get, wait_for};
use crate::cluster::nodes::ProcessCluster;
use crate::node::command;

pub(super) struct Store {
    pub(super) location: String,
    pub(super) environment: Vec<(&'static str, String)>,
    root: TempDir,
}

impl Store {
    pub(super) fn directory() -> Self {
        let root = tempfile::tempdir().unwrap();
        let location = root.path().join("store").display().to_string();
        fs::create_dir(&location).unwrap();
        Self {
            location,
            environment: Vec::new(),
            root,
        }
    }

    /// A temporary path outside the location.
    pub(super) fn scratch(&self, name: &str) -> String {
        self.root.path().join(name).display().to_string()
    }

    pub(super) fn spawn(&self, arguments: &[&str], more: &[&str]) -> Process {
        let [output, messages] = [(); 2].map(|()| NamedTempFile::new().unwrap());
        let mut command = command();
        command
            .arg("--output=json")
            .args(arguments)
            .args(more)
            .envs(self.environment.clone());
        command
            .stdout(output.reopen().unwrap())
            .stderr(messages.reopen().unwrap());
        Process {
            child: command.spawn().unwrap(),
            output,
            messages,
        }
    }

    pub(super) fn backup(&self, urls: &str, options: &[&str]) -> Process {
        self.spawn(&["backup", "--pull", urls, "--to", &self.location], options)
    }

    pub(super) fn restore(&self, options: &[&str]) -> Process {
        self.spawn(&["restore", "--from", &self.location], options)
    }

    /// Restores the database `shop` under the name `copy`.
    pub(super) fn restore_copy(&self, urls: &str, options: &[&str]) -> Process {
        self.restore(&[&["--into", urls, "--database", "shop", "--as", "copy"], options].concat())
    }

    /// Restores `shop` beside itself, reads the copy, and deletes it.
    #[track_caller]
    pub(super) fn restored(&self, cluster: &ProcessCluster, options: &[&str]) -> Contents {
        self.restore_copy(&cluster.urls(), options).succeeds();
        let restored = contents(cluster.http(), "copy");
        cluster.delete("copy");
        restored
    }

    #[track_caller]
    pub(super) fn restored_at(&self, cluster: &ProcessCluster, time: Timestamp) -> Contents {
        self.restored(cluster, &["--time", &time.to_string()])
    }

    #[track_caller]
    pub(super) fn prune(&self) -> Value {
        self.spawn(&["prune", "--from", &self.location], &["--keep", "1"])
            .succeeds()
    }

    /// What `pliant-node backups` reports about the only archive.
    #[track_caller]
    pub(super) fn ranges(&self) -> Value {
        self.spawn(&["backups", "--from", &self.location], &[]).succeeds()["archives"][0].take()
    }

    /// Returns when the present is recoverable.
    pub(super) fn archive(&self, urls: &str, options: &[&str]) -> Archiver {
        let archiver = self.spawn_archiver(urls, options);
        archiver.catch_up();
        archiver
    }

    pub(super) fn spawn_archiver(&self, urls: &str, options: &[&str]) -> Archiver {
        let address = reserved_address();
        let listen = format!("--listen={address}");
        let process = self.spawn(
            &[
                "archive",
                "--pull",
                urls,
                "--to",
                &self.location,
                "--interval=1s",
                &listen,
            ],
            options,
        );
        Archiver { process, address }
    }

    /// The files below a folder of a local location, the largest last.
    pub(super) fn objects(&self, folder: &str) -> Vec<PathBuf> {
        let (mut files, mut pending) = (Vec::new(), vec![Path::new(&self.location).join(folder)]);
        while let Some(path) = pending.pop() {
            match fs::read_dir(&path) {
                Ok(entries) => pending.extend(entries.map(|entry| entry.unwrap().path())),
                Err(_) => files.extend(path.metadata().ok().map(|metadata| (metadata.len(), path))),
            }
        }
        files.sort();
        files.into_iter().map(|(_, path)| path).collect()
    }
}

/// Dropping this kills the process.
#[must_use]
pub(super) struct Process {
    child: Child,
    output: NamedTempFile,
    messages: NamedTempFile,
}

impl Process {
    /// Starts a transfer, and returns when the gate holds it.
    #[track_caller]
    pub(super) fn held_at(gate: &Gate, start: impl FnOnce() -> Self) -> Self {
        gate.close_after(MIDWAY);
        let mut process = start();
        let (_, exit) = wait_for(
            || (gate.is_closed(), process.child.try_wait().unwrap()),
            |(is_closed, exit)| *is_closed || exit.is_some(),
        );
        assert_eq!(exit, None, "the transfer was not held");
        process
    }

    #[track_caller]
    pub(super) fn exit_code(&mut self) -> Option<i32> {
        wait_for(|| self.child.try_wait().unwrap(), Option::is_some)
            .unwrap()
            .code()
    }

    /// Returns the report.
    #[track_caller]
    pub(super) fn succeeds(mut self) -> Value {
        assert_eq!(self.exit_code(), Some(0));
        let output = fs::read_to_string(&self.output).unwrap();
        serde_json::from_str(output.lines().next_back().unwrap_or("null")).unwrap()
    }

    /// Returns the messages, which must contain `expected`.
    #[track_caller]
    pub(super) fn fails(mut self, expected: &str) -> String {
        // A panic exits with 101.
        let code = self.exit_code();
        assert!(matches!(code, Some(1..100)), "{code:?}");
        let messages = fs::read_to_string(&self.messages).unwrap();
        assert!(messages.contains(expected), "the error lacks {expected:?}");
        messages
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let _ = self
                .messages
                .reopen()
                .and_then(|mut messages| std::io::copy(&mut messages, &mut std::io::stderr()));
        }
    }
}

pub(super) struct Archiver {
    process: Process,
    pub(super) address: SocketAddr,
}

impl Archiver {
    pub(super) fn status(&self) -> Value {
        get(self.address, "/status")
    }

    /// Returns a recoverable time that follows every write so far.
    #[track_caller]
    pub(super) fn catch_up(&self) -> Timestamp {
        let now = between_writes();
        let until = |status: &Value| parse_time(&status["recoverable"]["until"]);
        let status = wait_for(|| self.status(), |status| until(status) >= Some(now));
        wait_for(between_writes, |now| Some(*now) > until(&status));
        until(&status).unwrap()
    }

    /// Sends SIGTERM. The nodes keep recording.
    #[track_caller]
    pub(super) fn terminate(self) {
        kill_process(Pid::from_child(&self.process.child), Signal::TERM).unwrap();
        self.process.succeeds();
    }
}

pub(super) fn parse_time(value: &Value) -> Option<Timestamp> {
    value.as_str().map(|time| time.parse().unwrap())
}
