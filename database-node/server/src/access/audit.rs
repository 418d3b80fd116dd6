//! The audit log: logins, denied requests, and changes to databases, users, roles and API keys. It never contains a
//! request body or a secret.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use pliantdb_core::DatabaseName;
use pliantdb_core::protocol::{AccountsRequest, ServerRequest};
use pliantdb_core::sync::{Mutex, MutexGuard};
use serde::Serialize;

use crate::backup_destination;

/// The audit log cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot write the audit log {} (auditLog): {reason}", .path.display())]
pub struct AuditError {
    /// The path of the audit log.
    pub path: PathBuf,
    /// The underlying error.
    pub reason: std::io::Error,
}

/// Writes entries to the log with the target `audit`, and to the audit file if one is configured.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    file: Option<Mutex<AuditFile>>,
}

#[derive(Debug)]
struct AuditFile {
    path: PathBuf,
    file: File,
    is_failing: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Outcome {
    /// Authorized and successful.
    Allowed,
    Denied,
    /// Authorized, but the operation failed.
    Failed,
}

#[derive(Debug, Serialize)]
pub(crate) struct Entry<'a> {
    pub(crate) caller: &'a str,
    pub(crate) peer: SocketAddr,
    /// For example "login".
    pub(crate) action: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) database: Option<&'a str>,
    /// The affected object, such as "user ada", or the missing permission.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) resource: Option<&'a str>,
    pub(crate) result: Outcome,
    /// The error, if the action failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<&'a str>,
}

/// An operation that must be audited.
pub(crate) struct AuditedAction {
    pub(crate) action: &'static str,
    pub(crate) database: Option<DatabaseName>,
    pub(crate) resource: Option<String>,
}

impl AuditedAction {
    /// Returns `None` unless the request changes databases, users, roles or API keys, or takes a backup.
    pub(crate) fn of(request: &ServerRequest) -> Option<Self> {
        let database = |action, name: &DatabaseName| Self {
            action,
            database: Some(name.clone()),
            resource: None,
        };
        let account = |action, resource: String| Self {
            action,
            database: None,
            resource: Some(resource),
        };
        Some(match request {
            ServerRequest::CreateDatabase { name, .. } => database("create database", name),
            ServerRequest::OpenDatabase {
                name,
                schema: Some(_),
            } => database("define schema", name),
            ServerRequest::DeleteDatabase { name } => database("delete database", name),
            ServerRequest::Accounts(request) => match request {
                AccountsRequest::LogOut => account("logout", "session".to_owned()),
                AccountsRequest::ChangePassword { .. } => account("change password", "own".to_owned()),
                AccountsRequest::SetUser { name, .. } => account("set user", format!("user {name}")),
                AccountsRequest::DeleteUser { name } => account("delete user", format!("user {name}")),
                AccountsRequest::SetRole { name, .. } => account("set role", format!("role {name}")),
                AccountsRequest::DeleteRole { name } => account("delete role", format!("role {name}")),
                AccountsRequest::CreateApiKey { name, .. } => account("create key", format!("key {name}")),
                AccountsRequest::DeleteApiKey { name } => account("delete key", format!("key {name}")),
                AccountsRequest::WhoAmI
                | AccountsRequest::Users
                | AccountsRequest::Roles
                | AccountsRequest::ApiKeys => {
                    return None;
                }
            },
            ServerRequest::Backup { to } => account("backup", backup_destination::redact(to)),
            ServerRequest::Databases
            | ServerRequest::Nodes { .. }
            | ServerRequest::OpenDatabase { schema: None, .. }
            | ServerRequest::Request { .. }
            | ServerRequest::RequestAt { .. }
            | ServerRequest::Subscribe { .. }
            | ServerRequest::Snapshot { .. } => return None,
        })
    }
}

#[derive(Serialize)]
struct Line<'a> {
    time: jiff::Timestamp,
    #[serde(flatten)]
    entry: &'a Entry<'a>,
}

impl Audit {
    /// Opens the file for appending. A new file is accessible to its owner only.
    pub(crate) fn open(path: Option<&Path>) -> Result<Self, AuditError> {
        let open = |path: &Path| {
            let file = append(path).map_err(|reason| AuditError {
                path: path.to_owned(),
                reason,
            })?;
            Ok(Mutex::new(AuditFile {
                path: path.to_owned(),
                file,
                is_failing: false,
            }))
        };
        Ok(Self {
            file: path.map(open).transpose()?,
        })
    }

    pub(crate) fn has_file(&self) -> bool {
        self.file.is_some()
    }

    /// Reopens the file, for example after log rotation.
    pub(crate) fn reopen(&self) {
        if let Some(file) = &self.file {
            lock(file).reopen();
        }
    }

    pub(crate) fn record(&self, entry: &Entry<'_>) {
        let Entry {
            caller,
            peer,
            action,
            database,
            resource,
            result,
            reason,
        } = entry;
        tracing::info!(target: "audit", caller, %peer, action, database, resource, ?result, reason);
        let Some(file) = &self.file else { return };
        let line = Line {
            time: jiff::Timestamp::now(),
            entry,
        };
        match serde_json::to_vec(&line) {
            Ok(mut line) => {
                line.push(b'\n');
                lock(file).write(&line);
            }
            Err(error) => tracing::error!(%error, "Failed to serialize an audit log entry"),
        }
    }
}

impl AuditFile {
    /// Uses one write per line, so that lines are not torn.
    fn write(&mut self, line: &[u8]) {
        if !self.is_in_place() {
            self.reopen();
        }
        let written = self.file.write_all(line);
        if let Err(error) = &written
            && !self.is_failing
        {
            tracing::error!(%error, path = %self.path.display(), "Failed to write the audit log");
        }
        self.is_failing = written.is_err();
    }

    /// Whether the path still refers to the open file.
    fn is_in_place(&self) -> bool {
        let id =
            |found: std::io::Result<std::fs::Metadata>| found.ok().map(|found| (found.dev(), found.ino()));
        id(std::fs::metadata(&self.path)) == id(self.file.metadata())
    }

    fn reopen(&mut self) {
        match append(&self.path) {
            Ok(file) => self.file = file,
            Err(error) => {
                tracing::error!(%error, path = %self.path.display(), "Failed to reopen the audit log; continuing with the previous file");
            }
        }
    }
}

fn append(path: &Path) -> std::io::Result<File> {
    OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path)
}

fn lock(file: &Mutex<AuditFile>) -> MutexGuard<'_, AuditFile> {
    file.lock()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(action: &str) -> Entry<'_> {
        Entry {
            caller: "ada",
            peer: ([127, 0, 0, 1], 7).into(),
            action,
            database: Some("shop"),
            resource: None,
            result: Outcome::Denied,
            reason: None,
        }
    }

    #[test]
    fn follows_log_rotation() {
        let folder = tempfile::tempdir().unwrap();
        let (path, old) = (folder.path().join("audit"), folder.path().join("audit.1"));
        let audit = Audit::open(Some(&path)).unwrap();
        audit.record(&entry("login"));
        std::fs::rename(&path, &old).unwrap();
        audit.record(&entry("logout"));
        audit.reopen();
        audit.record(&entry("again"));
        let lines = |path: &Path| {
            let text = std::fs::read_to_string(path).unwrap();
            text.lines()
                .map(|line| serde_json::from_str(line).unwrap())
                .collect::<Vec<serde_json::Value>>()
        };
        let (before, after) = (lines(&old), lines(&path));
        assert_eq!((before.len(), after.len()), (1, 2));
        assert_eq!(
            (&before[0]["action"], &before[0]["result"]),
            (&"login".into(), &"denied".into())
        );
        assert_eq!(before[0]["peer"], "127.0.0.1:7");
        assert!(before[0]["time"].as_str().unwrap().ends_with('Z') && before[0].get("reason").is_none());
        let refused = Audit::open(Some(folder.path())).unwrap_err().to_string();
        assert!(refused.contains("auditLog"), "{refused}");
    }
}
