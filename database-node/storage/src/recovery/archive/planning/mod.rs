//! Decides what an archive can restore, and what it keeps. This module performs no I/O.

pub(crate) mod histories;
pub(crate) mod index;
pub(crate) mod planner;
pub(crate) mod ranges;
pub(crate) mod retention;
pub(crate) mod selection;
