//! jemalloc with few arenas and prompt release of freed memory. It replaces `malloc`, so RocksDB uses it too.
//!
//! By default, each of jemalloc's many arenas retains freed memory for ten seconds, so a few concurrent large documents
//! cause an OOM kill at 128 MiB. Here, the kernel may take freed pages after half a second (`MADV_FREE`). Unless it needs
//! them, they stay mapped for five more, so that a bulk load does not fault in new pages for every batch.
//! The variable `MALLOC_CONF` overrides the settings at run time.
//!
//! ```
//! #[global_allocator]
//! static ALLOCATOR: pliantdb_allocator::Jemalloc = pliantdb_allocator::Jemalloc;
//! ```

pub use tikv_jemallocator::Jemalloc;
