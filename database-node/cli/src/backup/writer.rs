//! The options that identify the writer of a backup location.

use pliantdb_storage::backup::BackupTarget;
use pliantdb_storage::internal::recovery::archive::{Time, Writer};

use super::failed;
use crate::failure::Failure;

#[derive(Debug, clap::Args)]
pub(super) struct WriterArgs {
    /// Ids of the former clusters or data directories whose place this one takes in the location; their data stays restorable
    #[arg(long, env = "PLIANT_BACKUP_REPLACES", value_name = "ID,…", value_delimiter = ',', value_parser = parse_id)]
    pub(super) replaces: Vec<String>,

    /// Set by the operator: identifies the PliantCluster and its Kubernetes cluster
    #[arg(long, env = "PLIANT_BACKUP_WRITER", hide = true)]
    writer: Option<String>,

    /// Set by the operator: when the cluster was restored
    #[arg(long, env = "PLIANT_BACKUP_RESTORED_AT", hide = true)]
    restored_at: Option<Time>,
}

fn parse_id(text: &str) -> Result<String, &'static str> {
    (text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit()))
        .then(|| text.to_ascii_lowercase())
        .ok_or("expected 32 hexadecimal digits, as `pliant-node backups` lists them")
}

impl WriterArgs {
    pub(super) fn open(&self, to: &str) -> Result<BackupTarget, Failure> {
        let writer = Writer {
            name: self.writer.clone(),
            restored_at: self.restored_at,
            replaces: self.replaces.clone(),
        };
        Ok(BackupTarget::from_env(to).map_err(failed)?.with_writer(writer))
    }
}
