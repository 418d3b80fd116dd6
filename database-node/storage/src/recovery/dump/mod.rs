//! Dump and load: a whole storage as JSON lines, independent of the on-disk format. docs/self-hosted/backup-and-dump.md describes the
//! format.

mod export;
mod import;
mod line;

pub use export::{DumpError, dump};
pub use import::{LoadError, check_dump, load};
pub use line::Totals;
