//! What the cluster crates, the server, the command line, and the tests and benchmarks of this workspace need beyond the
//! documented API. **It is unstable: any release may change or remove anything here.**

pub use crate::directory::disk_space::DiskSpace;
pub use crate::embedded::shard_replica::ShardReplica;
pub use crate::encryption::secret_key::SecretKey;
pub use crate::engine::broker::Broker;
pub use crate::engine::proposer::{Done, Proposer};
pub use crate::engine::views::BUILD_TURN;
pub use crate::engine::writer::QUEUE_CAPACITY;
pub use crate::engine::writes::{generate_document_id, into_response};
pub use crate::layout::accounts::SharedAccounts;
pub use crate::layout::catalog::{
    Catalog, DatabaseEntry, DatabaseId, DatabaseMetadata, DatabaseState, ViewState,
};
pub use crate::opening::{node, open_restored};
pub use crate::reads::feed_history::FeedHistory;
pub use crate::reads::reading::Found;
pub use crate::resources::{memory, open_files, processors, workers};
pub use crate::sharding::{cross_shard as shard, replica as group};
pub use crate::store::encrypted::StateStore;

pub mod backup {
    pub use crate::recovery::backup::creation::{PreparedBackup, prepare};
    pub use crate::recovery::backup::lock::Lock;
    pub use crate::recovery::backup::origin::Origins;
    pub use crate::recovery::backup::upload::{upload, upload_concurrently};
}

pub mod machine {
    pub use crate::machine::{CommandResult, StateMachine};
}

pub mod recovery {
    pub use crate::recovery::{
        Catalog, Client, Folder, Plan, RecoveryError, SegmentLayout, archive, backup_cluster, block, divides,
        protocol, restore_directory, restore_into, restore_seed, sealing, seed_note, shared_bytes,
        unlisted_key_fields, verify,
    };
}

pub mod store {
    pub use crate::store::{
        Batch, BatchNumber, Change, Counters, Cursor, DamagedFile, Durability, EncryptedStore, Fault, Holds,
        KeyRange, MemorySnapshot, MemoryStore, OrderedStore, Repair, RocksStats, RocksStore, Snapshot,
        StoreError, Tables, Verified, Workload,
    };
}

pub mod key_source {
    pub use crate::encryption::key_source::{KeySourceError, VARIABLE, master_key};
}
