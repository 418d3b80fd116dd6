//! The load generator of the benchmarks, which tests also use. Each measured database runs as a
//! *contender*: a program that reads one job per line from stdin and writes the result to stdout.
//!
//! - [`job`]: jobs, results, and the contender's main loop
//! - [`clients`]: closed-loop clients on threads or tasks, and their latencies
//! - [`process`]: the resource usage of a process
//! - [`comparison`]: compares the results of contenders
//! - [`metric`]: results without a peer to compare with
//! - [`http`]: a minimal HTTP/1.1 client
//! - [`fixed_rate`]: writes on a fixed schedule, and their worst latency
//! - [`rng`]: a seeded random number generator

pub mod clients;
pub mod comparison;
pub mod fixed_rate;
pub mod http;
pub mod job;
pub mod metric;
pub mod process;
pub mod rng;

/// Any error.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Reads a number from an environment variable.
///
/// # Errors
/// If the variable is set but is not a number.
pub fn env_number(variable: &str, default: u64) -> Result<u64, Failure> {
    match std::env::var(variable) {
        Ok(text) => text
            .parse()
            .map_err(|error| format!("{variable}={text}: {error}").into()),
        Err(_) => Ok(default),
    }
}

/// SplitMix64, a deterministic pseudorandom generator.
pub fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}

/// The ID of a loaded document. Hashing keeps the IDs out of insertion order.
#[must_use]
#[inline]
pub fn loaded_id(number: u64) -> String {
    format!("{:016x}", number.wrapping_mul(0x9E37_79B9_7F4A_7C15))
}

/// A pseudorandom string of `length` lowercase letters, seeded by `number`.
#[must_use]
pub fn text(number: u64, length: usize) -> String {
    let mut state = number;
    let mut text = String::with_capacity(length + 8);
    while text.len() < length {
        let bits = next_random(&mut state);
        text.extend((0..8).map(|at| char::from(b'a' + (bits >> (8 * at)) as u8 % 26)));
    }
    text.truncate(length);
    text
}
