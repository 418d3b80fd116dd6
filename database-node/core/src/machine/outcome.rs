//! The results of commands.

use serde::{Deserialize, Serialize};

use crate::{
    ApiKeyName, CollectionName, DEDUPLICATION_WINDOW, DatabaseName, DocumentId, KeyName, KeyOutcome,
    NamespaceName, Precondition, RequestId, Revision, RoleName, SchemaName, UserName, ViewName,
};

/// The result of a successful command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The command succeeded and has no further result.
    Done,
    /// The transaction committed, with one outcome per change.
    Transacted(Vec<ChangeOutcome>),
    /// The result of a change to a key.
    Key(KeyOutcome),
}

/// The result of one change in a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeOutcome {
    /// The document was written.
    Written {
        /// The document's ID.
        id: DocumentId,
        /// Its new revision.
        revision: Revision,
        /// Whether the document is new.
        created: bool,
    },
    /// The document was deleted.
    Deleted,
    /// The precondition held.
    Checked,
}

/// Why the database rejected a command. A rejected command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    /// The database does not exist.
    #[error("there is no database {database:?}")]
    UnknownDatabase {
        /// The database's name.
        database: DatabaseName,
    },
    /// A database with this name already exists.
    #[error("the database {database:?} already exists")]
    DatabaseExists {
        /// The database's name.
        database: DatabaseName,
    },
    /// The database has a schema with a different name.
    #[error(
        "the database {database:?} has the schema {current}, not {wanted}; open it with its own schema, or \
         use a separate database"
    )]
    OtherSchema {
        /// The database.
        database: DatabaseName,
        /// The database's schema.
        current: SchemaName,
        /// The requested schema.
        wanted: SchemaName,
    },
    /// The document to delete does not exist.
    #[error("there is no document {id:?} in the collection {collection:?}")]
    UnknownDocument {
        /// The collection.
        collection: CollectionName,
        /// The document's ID.
        id: DocumentId,
    },
    /// A document's precondition does not hold, usually because of a concurrent write.
    #[error("the document {id:?} {}", conflict(.wanted, .current))]
    PreconditionFailed {
        /// The document's ID.
        id: DocumentId,
        /// The precondition.
        wanted: Precondition,
        /// The document's current revision, if it exists.
        current: Option<Revision>,
    },
    /// The write would duplicate a key in a unique view.
    // A failed view build stores this message in replicated state. Changing it needs a new apply version.
    #[error(
        "the document {id:?} cannot have its key in the unique view {view}: the document {existing:?} of the \
         collection {collection:?} has it"
    )]
    NotUnique {
        /// The collection.
        collection: CollectionName,
        /// The view.
        view: ViewName,
        /// The document being written.
        id: DocumentId,
        /// The document that already has the key.
        existing: DocumentId,
    },
    /// A view is still being built, so a query or a write must wait for it. Retry when it is ready. The embedded database
    /// waits automatically.
    #[error("the view {view} of the collection {collection:?} is being built; retry when it is ready")]
    ViewBuilding {
        /// The collection.
        collection: CollectionName,
        /// The view.
        view: ViewName,
    },
    /// The write was prepared with an outdated schema, and lacks the entries for an eager or unique view.
    #[error(
        "the write has no entries for the current version of the view {view} of the collection \
         {collection:?}; open the database with the schema that defines that version"
    )]
    SchemaMoved {
        /// The collection.
        collection: CollectionName,
        /// The view.
        view: ViewName,
    },
    /// An increment failed, because the value is not a number or the sum is out of range.
    #[error("cannot increment the key {key:?} in the namespace {namespace:?}: {reason}")]
    NotCountable {
        /// The namespace.
        namespace: NamespaceName,
        /// The key.
        key: KeyName,
        /// The cause.
        reason: String,
    },
    /// The request ID's time is outside the [`DEDUPLICATION_WINDOW`] around the database's time. On a first attempt,
    /// the client's clock is wrong. On a retry, an earlier attempt may have been applied.
    #[error("{}", expired(*.id, *.now))]
    RequestExpired {
        /// The request ID, which contains its creation time.
        id: RequestId,
        /// The database's time, in milliseconds since the Unix epoch.
        now: u64,
    },
    /// The user does not exist.
    #[error("there is no user {user:?}")]
    UnknownUser {
        /// The user's name.
        user: UserName,
    },
    /// The role does not exist.
    #[error(
        "there is no role {role:?}; create it first, or use a built-in role: administrator, writer, reader"
    )]
    UnknownRole {
        /// The role's name.
        role: RoleName,
    },
    /// The API key does not exist.
    #[error("there is no API key {key:?}")]
    UnknownApiKey {
        /// The key's name.
        key: ApiKeyName,
    },
    /// An API key with this name already exists.
    #[error("the API key {key:?} already exists; delete it first, or choose another name")]
    ApiKeyExists {
        /// The key's name.
        key: ApiKeyName,
    },
    /// A built-in role cannot be changed or deleted.
    #[error(
        "the role {role:?} is built in and cannot be changed or deleted; create a role with another name"
    )]
    BuiltInRole {
        /// The role's name.
        role: RoleName,
    },
    /// A role cannot be deleted while it is assigned.
    #[error("cannot delete the role {role:?}, because it is assigned to {holder}; unassign it first")]
    RoleInUse {
        /// The role.
        role: RoleName,
        /// One holder of the role, such as `the user "ada"`.
        holder: String,
    },
    /// The change would leave the server without an administrator who can log in.
    #[error(
        "the user {user:?} is the last enabled administrator with a password; create another administrator first"
    )]
    LastAdministrator {
        /// The user.
        user: UserName,
    },
    /// The command addresses a document, key or view entry in a slot of another shard. Numbers from 32,768 on encode
    /// fractions of slots, which the message shows.
    // A failed view build stores this message in replicated state. Changing it needs a new apply version.
    #[error(
        "slot {} does not belong to this shard, which has the slots from {} up to, not including, {}; look up which \
         shard has it",
        crate::Subslot::from_code(*.slot),
        crate::Subslot::from_code(*.first_slot),
        crate::Subslot::from_code(*.end_slot)
    )]
    WrongShard {
        /// The slot.
        slot: u16,
        /// The first slot of the shard.
        first_slot: u16,
        /// The exclusive end of the shard's slot range.
        end_slot: u16,
    },
    /// A command for the meta group, which changes databases or accounts, was sent to a shard.
    #[error("databases, users, roles and API keys are changed in the meta group, not in a shard")]
    NotOfShard,
}

fn expired(id: RequestId, now: u64) -> String {
    let (created, window) = (id.millis(), DEDUPLICATION_WINDOW.as_secs());
    let seconds = created.abs_diff(now).div_ceil(1000);
    if seconds <= window {
        format!(
            "the request {id} is older than the shardBy of its collection; this attempt changed nothing, but an \
         earlier one may have, so read the data before you retry with a new request id"
        )
    } else if created < now {
        format!(
            "the request {id} is {seconds} s old, but requests are deduplicated only for {window} s; this \
         attempt changed nothing, but an earlier one may have, so read the data before you retry with a \
         new request id"
        )
    } else {
        format!(
            "the request {id} is dated {seconds} s in the future, and at most {window} s is allowed; nothing \
         was changed: set the client's clock, and retry with a new request id"
        )
    }
}

fn conflict(wanted: &Precondition, current: &Option<Revision>) -> String {
    match (wanted, current) {
        (Precondition::Revision(wanted), Some(current)) => {
            format!("is not at revision {wanted}: its current revision is {current}; read it again and retry")
        }
        (Precondition::Revision(wanted), None) => format!("is not at revision {wanted}: it does not exist"),
        (_, Some(current)) => format!("already exists, at revision {current}"),
        (_, None) => "does not exist".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_request_error_names_the_fix() {
        let message = |millis| {
            let (id, now) = (RequestId::new(millis, 1), 1_000_000);
            Rejection::RequestExpired { id, now }.to_string()
        };
        let old = message(699_999);
        assert!(old.contains("-7000-8000-000000000001 is 301 s old"), "{old}");
        assert!(
            old.contains("for 300 s") && old.contains("read the data before you retry"),
            "{old}"
        );
        let ahead = message(2_000_000);
        assert!(
            ahead.contains("1000 s in the future") && ahead.contains("set the client's clock"),
            "{ahead}"
        );
    }
}
