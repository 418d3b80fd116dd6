//! Keeps definitions that older nodes cannot read out of a cluster that may have such nodes.

use pliantdb_core::Error;
use pliantdb_query::admin::Command;
use pliantdb_query::{Definition, EXTENDED_SCHEMA_VERSION, PLAINTEXT_VERSION, SHARD_BY_VERSION};

/// Both the receiving node and the leader call this, because either may run an older release without the check.
pub(crate) async fn check_apply_version(command: &Command, version: u16) -> Result<(), Error> {
    let source = match command {
        Command::Apply { source, .. } if version < PLAINTEXT_VERSION => source.clone(),
        _ => return Ok(()),
    };
    let unsupported = tokio::task::spawn_blocking(move || {
        let definition = Definition::parse(&source).ok()?;
        if version < SHARD_BY_VERSION && definition.uses_shard_by() {
            return Some(("shardBy".to_owned(), SHARD_BY_VERSION));
        }
        if definition.uses_plaintext() {
            return Some(("plaintext".to_owned(), PLAINTEXT_VERSION));
        }
        let part = (version < EXTENDED_SCHEMA_VERSION).then(|| definition.extended_part());
        Some((part??, EXTENDED_SCHEMA_VERSION))
    });
    match unsupported.await.map_err(|_| Error::Closed)? {
        Some((part, needed)) => Err(Error::Invalid(format!(
            "{part} needs apply version {needed}; upgrade all nodes, and unset PLIANT_MAX_APPLY_VERSION"
        ))),
        None => Ok(()),
    }
}
