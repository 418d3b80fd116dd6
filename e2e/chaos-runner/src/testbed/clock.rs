//! A node's wall clock. A preloaded library adds an offset, which it reads from a file.

use std::path::{Path, PathBuf};

use load::Failure;

/// The environment variable that holds the path of the offset file.
const VARIABLE: &str = "PLIANT_CHAOS_CLOCK";

pub struct WallClock {
    library: PathBuf,
    file: PathBuf,
}

impl WallClock {
    /// Creates a clock with no offset.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn new(library: &Path, file: PathBuf) -> Result<Self, Failure> {
        let clock = Self {
            library: library.to_owned(),
            file,
        };
        clock.set_offset(0)?;
        Ok(clock)
    }

    /// Sets the clock's offset.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn set_offset(&self, milliseconds: i64) -> Result<(), Failure> {
        let nanoseconds = milliseconds * 1_000_000;
        // Write in place: the library maps the file into memory, where the 8 bytes change atomically.
        let file = std::fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&self.file)?;
        Ok(std::os::unix::fs::FileExt::write_all_at(
            &file,
            &nanoseconds.to_ne_bytes(),
            0,
        )?)
    }

    /// The environment variables that make a process use this clock.
    #[must_use]
    pub fn environment(&self) -> [(&'static str, &Path); 2] {
        [("LD_PRELOAD", &self.library), (VARIABLE, &self.file)]
    }
}
