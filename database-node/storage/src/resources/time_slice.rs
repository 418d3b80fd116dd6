//! Keeps background threads from delaying requests on a busy processor.

use std::thread;
use std::time::Duration;

/// Lets waiting threads run. Linux lets a thread finish its time slice whatever its niceness, and a commit wakes several threads
/// in a row. The scheduler may ignore a mere yield.
pub(crate) fn end() {
    thread::sleep(Duration::from_micros(1));
}
