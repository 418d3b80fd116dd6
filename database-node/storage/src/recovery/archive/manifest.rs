//! The entries of an archive's log.

use std::ops::Range;

use pliantdb_core::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::planning::index::Index;
use crate::encryption::backup_key::WrappedKey;
use crate::recovery::backup::checksum::Hasher;
use crate::recovery::{Object, RecoveryError};

/// The newest format that this build reads. Format 2 adds the idle periods of timelines.
pub(super) const FORMAT: u32 = 2;

/// The oldest format that can hold an index. A release that ignored idle periods would take an earlier time for the latest.
pub(super) fn format_of(index: &Index) -> u32 {
    if index.timelines().any(|timeline| timeline.idle_until.is_some()) {
        FORMAT
    } else {
        1
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub format: u32,
    pub number: u64,
    /// The state after this manifest.
    pub index: Index,
    /// Sealed with the index's key.
    pub accounts: Object,
    /// The descriptions of the databases, as JSON.
    pub descriptions: Object,
    /// Those with writes, in order.
    pub chunks: Vec<Chunk>,
}

/// The writes of one database in `after < timestamp <= until`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Chunk {
    pub timeline: u64,
    pub after: Timestamp,
    pub until: Timestamp,
    pub key: Option<WrappedKey>,
    pub objects: Vec<Object>,
}

#[derive(Serialize, Deserialize)]
struct Envelope<'a> {
    sha256: String,
    #[serde(borrow)]
    #[serde(rename = "segment")]
    manifest: &'a RawValue,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum DecodeError {
    Damaged(String),
    Newer(u32),
}

impl From<serde_json::Error> for DecodeError {
    fn from(error: serde_json::Error) -> Self {
        Self::Damaged(error.to_string())
    }
}

impl Manifest {
    pub(crate) fn encode(&self) -> serde_json::Result<Vec<u8>> {
        let manifest = serde_json::value::to_raw_value(self)?;
        serde_json::to_vec(&Envelope {
            sha256: Hasher::sha256().hash(manifest.get().as_bytes()),
            manifest: &manifest,
        })
    }

    pub(crate) fn decode(number: u64, bytes: &[u8]) -> Result<Self, DecodeError> {
        #[derive(Deserialize)]
        struct AnyFormat {
            format: u32,
        }
        let envelope: Envelope<'_> = serde_json::from_slice(bytes)?;
        let json = envelope.manifest.get();
        if Hasher::sha256().hash(json.as_bytes()) != envelope.sha256 {
            return Err(DecodeError::Damaged("its checksum does not match".to_owned()));
        }
        let AnyFormat { format } = serde_json::from_str(json)?;
        if format > FORMAT {
            return Err(DecodeError::Newer(format));
        }
        let manifest: Self = serde_json::from_str(json)?;
        if manifest.number != number {
            return Err(DecodeError::Damaged(format!(
                "it has the number {}",
                manifest.number
            )));
        }
        Ok(manifest)
    }

    /// The numbers of the unpruned manifests, if this is the head.
    pub(crate) fn retained(&self) -> Range<u64> {
        self.index.first_manifest..self.number + 1
    }
}

pub(super) trait Log: Sync {
    /// Fails with [`RecoveryError::Object`] if the manifest is missing or damaged.
    fn manifest(&self, number: u64) -> Result<Manifest, RecoveryError>;
}

/// Finds where a monotonic condition becomes true. It is false before the returned range, and true from its end. The range is
/// empty unless the manifests in it are missing or damaged, so damage elsewhere does not affect a restore.
pub(super) fn bisect(
    log: &impl Log,
    numbers: Range<u64>,
    condition: impl Fn(&Index) -> bool,
) -> Result<Range<u64>, RecoveryError> {
    let Range { mut start, mut end } = numbers;
    'halve: loop {
        let middle = start.midpoint(end);
        for number in (middle..end).chain((start..middle).rev()) {
            match log.manifest(number) {
                Ok(manifest) if condition(&manifest.index) => end = number,
                Ok(_) => start = number + 1,
                Err(RecoveryError::Object { .. }) => continue,
                Err(error) => return Err(error),
            }
            continue 'halve;
        }
        return Ok(start..end);
    }
}
