//! The operator and its databases on a real Kubernetes, as users meet them: kubectl, helm and curl.
//! Run by `e2e/test cluster`.
#![allow(clippy::expect_used, clippy::print_stdout)]

mod alone;
mod anywhere;
mod away;
mod cert_manager;
mod certificates;
mod control_plane;
mod doors;
mod drift;
mod editing;
mod explain;
mod failing;
mod groups;
mod healing;
mod moments;
mod namespaces;
mod pod_additions;
mod pod_admission;
mod programs;
mod quickstart;
mod rebalancing;
mod refusals;
mod rest;
mod restarts;
mod retention;
mod rolling;
mod scaling;
mod secrets;
mod survival;
mod switching;
mod volumes;
mod windows;
