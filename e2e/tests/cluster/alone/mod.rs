//! Tests that need Kubernetes or the operator for themselves, since they take something away that all others rely on.
//!
//! Tests run in the order of their names, so these come first and one after the other: among the others, each would wait
//! until those that run have ended, and keep those that are to come from beginning. All that begin at the same time make
//! their databases before they ask to be alone.

mod absence;
mod cutting;
mod drain;
mod leadership;
mod pace;
mod rebalancing;
mod spreading;
mod upgrade;
