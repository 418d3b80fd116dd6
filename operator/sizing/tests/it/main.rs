//! The decision on its own, and over a simulated year with the real planner.

#![cfg(test)]

mod cluster;
mod decisions;
mod workloads;
mod year;
