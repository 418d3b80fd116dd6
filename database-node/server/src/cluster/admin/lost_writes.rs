//! Lists and discards the unreplicated writes that a forced failover left on this node.

use jiff::Timestamp;
use pliantdb_cluster::log::{InvalidLostWriteId, LostWriteId};
use pliantdb_core::admin::{LostChange, LostWrite, LostWrites};
use pliantdb_core::{
    Body, Command, DocumentAction, DocumentChange, Expiry, KeyAction, KeyCondition, KeyName, NamespaceName,
    Precondition, WriteAction,
};
use pliantdb_query::ScanCheck;
use serde_json::value::RawValue;

use super::Cluster;
use super::changes::{AdminError, invalid};

impl Cluster {
    /// Returns a page of lost writes, starting after a position.
    pub(crate) async fn lost_writes(&self, after: Option<&str>) -> Result<LostWrites, AdminError> {
        let after = after.map(|after| parse_position("after", after)).transpose()?;
        let lost = self.member().lost_writes(after).await.map_err(storage_error)?;
        let writes = lost
            .into_iter()
            .flat_map(|(at, command)| to_lost_writes(at, command));
        Ok(LostWrites {
            writes: writes.collect(),
        })
    }

    /// Discards the lost writes of one incarnation of a shard, up to a position.
    pub(crate) async fn forget_lost_writes(&self, until: &str) -> Result<(), AdminError> {
        let until = parse_position("until", until)?;
        self.member()
            .delete_lost_writes(until)
            .await
            .map_err(storage_error)
    }
}

fn parse_position(field: &'static str, text: &str) -> Result<LostWriteId, AdminError> {
    text.parse()
        .map_err(|error: InvalidLostWriteId| invalid(field, text, error.to_string()))
}

fn storage_error(error: impl std::fmt::Display) -> AdminError {
    tracing::error!(%error, "Failed to access the lost writes");
    AdminError::Unavailable("cannot access the lost writes; see the server log for details".to_owned())
}

/// Converts a command to its admin API representation.
fn to_lost_writes(at: LostWriteId, command: Command) -> Vec<LostWrite> {
    // Only writes are retained.
    let Some((database, write)) = command.operation.into_write() else {
        return Vec::new();
    };
    let changes: Vec<_> = match write {
        WriteAction::Transact(changes) => changes.into_iter().filter_map(document).collect(),
        WriteAction::ChangeKey {
            namespace,
            key,
            action,
        } => self::key(namespace, key, action).into_iter().collect(),
    };
    let millis = i64::try_from(command.timestamp.millis()).unwrap_or(i64::MAX);
    let time = Timestamp::from_millisecond(millis).unwrap_or(Timestamp::MAX);
    let write = |(condition, change)| LostWrite {
        place: at.to_string(),
        database: database.clone(),
        time: time.to_string(),
        condition,
        change,
    };
    changes.into_iter().map(write).collect()
}

fn document(change: DocumentChange) -> Option<(Option<String>, LostChange)> {
    let (collection, id) = (change.collection, change.id);
    let condition = match change.precondition {
        Precondition::None => None,
        Precondition::Absent => Some("there is no such document".to_owned()),
        Precondition::Exists => Some("there is such a document".to_owned()),
        Precondition::Revision(revision) => Some(format!("its revision is {revision}")),
    };
    let change = match change.action {
        _ if ScanCheck::is_collection(&collection) => return None,
        DocumentAction::Put { body, .. } | DocumentAction::Create { body, .. } => LostChange::Document {
            collection,
            id,
            contents: raw(&body)?,
        },
        DocumentAction::Delete => LostChange::DeletedDocument { collection, id },
        DocumentAction::Check => return None,
    };
    Some((condition, change))
}

fn key(namespace: NamespaceName, key: KeyName, action: KeyAction) -> Option<(Option<String>, LostChange)> {
    let (condition, change) = match action {
        KeyAction::Set {
            value,
            expiry,
            condition,
        } => {
            let change = LostChange::Key {
                namespace,
                key,
                value: raw(&value)?,
                seconds: seconds(expiry),
            };
            (condition, change)
        }
        KeyAction::Delete { condition } => (condition, LostChange::DeletedKey { namespace, key }),
        KeyAction::Increment { by } => {
            let by = raw(&by.to_json())?;
            (KeyCondition::Always, LostChange::Increment { namespace, key, by })
        }
        KeyAction::Expire { expiry } => {
            let seconds = seconds(expiry);
            let change = LostChange::Expiry {
                namespace,
                key,
                seconds,
            };
            (KeyCondition::Always, change)
        }
    };
    let condition = match condition {
        KeyCondition::Always => None,
        KeyCondition::Present => Some("there is a value".to_owned()),
        KeyCondition::Vacant => Some("there is no value".to_owned()),
        KeyCondition::Equals(value) => Some(format!("the value is {}", value.as_str())),
    };
    Some((condition, change))
}

fn seconds(expiry: Expiry) -> Option<f64> {
    match expiry {
        Expiry::After(duration) => Some(duration.as_secs_f64()),
        Expiry::Never | Expiry::Keep => None,
    }
}

/// Puts a body on one line. It was validated when it was written.
fn raw(body: &Body) -> Option<Box<RawValue>> {
    // In JSON, raw line breaks only occur between tokens.
    RawValue::from_string(body.as_str().replace(['\n', '\r'], " ")).ok()
}
