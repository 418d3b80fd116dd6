//! Lets a data directory raise its format before its store gets a packed segment, by a write or by ingestion.

use pliantdb_core::sync::Mutex;

use super::RocksStore;
use crate::layout::keys;
use crate::store::{Batch, Change, StoreError};

type Callback = Box<dyn Fn() -> Result<(), StoreError> + Send>;

#[derive(Default)]
pub(super) struct FirstSegment(Mutex<Option<Callback>>);

impl FirstSegment {
    pub(super) fn before_storing(&self, batch: &Batch) -> Result<(), StoreError> {
        let mut pending = self.0.lock();
        let is_packed = |change| matches!(change, Change::Put(key, _) if keys::is_packed(key));
        if let Some(callback) = pending.as_ref()
            && batch.changes().any(is_packed)
        {
            callback()?;
            *pending = None;
        }
        Ok(())
    }
}

impl RocksStore {
    /// No key of a packed segment is stored until `callback` has succeeded once.
    pub(crate) fn on_first_segment(&self, callback: Callback) {
        *self.first_segment.0.lock() = Some(callback);
    }
}
