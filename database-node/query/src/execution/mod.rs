//! Executes calls and transactions against a declared schema.

pub(crate) mod accumulator;
mod added_references;
pub(crate) mod aggregate;
pub(crate) mod call;
mod cascade;
mod duplicates;
pub(crate) mod evaluation;
pub(crate) mod find;
pub(crate) mod overlay;
pub(crate) mod protocol;
pub(crate) mod read;
pub(crate) mod read_set;
pub(crate) mod references;
pub(crate) mod related;
pub(crate) mod replay;
pub(crate) mod rewrite;
pub(crate) mod scan_check;
pub(crate) mod sealing;
pub(crate) mod search;
pub(crate) mod select;
pub(crate) mod session;
pub(crate) mod writing;
