//! Keeps definitions that older nodes cannot read out of a cluster that may have such nodes.

use pliantdb_core::Error;
use pliantdb_query::admin::Command;
use pliantdb_query::{Definition, PLAINTEXT_VERSION};

/// Both the receiving node and the leader call this, because either may run an older release without the check.
pub(crate) async fn check_apply_version(command: &Command, version: u16) -> Result<(), Error> {
    let source = match command {
        Command::Apply { source, .. } if version < PLAINTEXT_VERSION => source.clone(),
        _ => return Ok(()),
    };
    let parsing = tokio::task::spawn_blocking(move || {
        Definition::parse(&source).is_ok_and(|definition| definition.uses_plaintext())
    });
    if parsing.await.map_err(|_| Error::Closed)? {
        return Err(Error::Invalid(format!(
            "plaintext needs apply version {PLAINTEXT_VERSION}; upgrade all nodes, and unset PLIANT_MAX_APPLY_VERSION"
        )));
    }
    Ok(())
}
