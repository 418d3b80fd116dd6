//! `pliant-node`: the server and its command-line tools, without custom schemas or APIs.

use std::process::ExitCode;

/// RocksDB uses this allocator too. glibc's allocator retains large blocks in each arena, so six concurrent 16 MiB
/// writes get a 256 MiB container OOM-killed.
#[global_allocator]
static ALLOCATOR: pliantdb_allocator::Jemalloc = pliantdb_allocator::Jemalloc;

fn main() -> ExitCode {
    pliantdb_server::main(|server| server)
}
