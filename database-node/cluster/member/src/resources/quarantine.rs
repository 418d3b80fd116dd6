//! Deletes the state stores that could not be opened, once they can no longer be the last copy of anything.

use std::path::PathBuf;
use std::time::Duration;

use pliantdb_cluster::Node;
use pliantdb_cluster_driver::Handle;
use pliantdb_storage::internal::StateStore;

use crate::changes::inspect;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// It does not wait for the end of the rebuild, which may need the disk space.
pub(crate) async fn release_quarantine(handle: Handle<StateStore>, directory: PathBuf) {
    while !inspect(&handle, Node::has_good_copies).await.unwrap_or(false) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let path = directory.display();
    match tokio::fs::remove_dir_all(&directory).await {
        Ok(()) => tracing::info!(%path, "deleted the damaged state store"),
        Err(error) => tracing::warn!(%path, %error, "cannot delete the damaged state store"),
    }
}
