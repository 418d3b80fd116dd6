//! JSON values, their order-preserving keys, field paths, and regular expressions.

pub(crate) mod derived;
pub(crate) mod json;
pub(crate) mod key;
pub(crate) mod merge;
pub(crate) mod path;
pub(crate) mod regex;
mod scanner;
