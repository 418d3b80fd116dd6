//! The resource usage of a process, from /proc.

use std::fs::{read_dir, read_link, read_to_string};

use crate::Failure;

/// A local process.
#[derive(Debug, Clone)]
pub struct Process(String);

impl Process {
    #[must_use]
    pub fn current() -> Self {
        Self("/proc/self".to_owned())
    }

    #[must_use]
    pub fn with_pid(id: u32) -> Self {
        Self(format!("/proc/{id}"))
    }

    /// The total bytes written to disk.
    ///
    /// # Errors
    /// If /proc cannot be read.
    pub fn disk_bytes(&self) -> Result<u64, Failure> {
        self.field("io", "write_bytes:")
    }

    /// The resident set size in bytes.
    ///
    /// # Errors
    /// If /proc cannot be read.
    pub fn resident(&self) -> Result<u64, Failure> {
        Ok(self.field("status", "VmRSS:")? * 1024)
    }

    /// The peak resident set size in bytes.
    ///
    /// # Errors
    /// If /proc cannot be read.
    pub fn peak(&self) -> Result<u64, Failure> {
        Ok(self.field("status", "VmHWM:")? * 1024)
    }

    /// The total CPU time in seconds, at a resolution of 10 ms.
    ///
    /// # Errors
    /// If /proc cannot be read.
    pub fn cpu(&self) -> Result<f64, Failure> {
        let text = read_to_string(format!("{}/stat", self.0))?;
        // The name may contain spaces. After it, fields 12 and 13 are the user and system time.
        let fields = text.rsplit_once(')').map_or("", |(_, fields)| fields);
        let mut times = fields.split_whitespace().skip(11);
        let mut time = || Ok::<f64, Failure>(times.next().ok_or("the stat file has no CPU times")?.parse()?);
        Ok((time()? + time()?) / 100.0)
    }

    /// The number of threads whose name does not start with `excluded_prefix`.
    ///
    /// # Errors
    /// If /proc cannot be read.
    pub fn threads(&self, excluded_prefix: &str) -> Result<u64, Failure> {
        let threads = read_dir(format!("{}/task", self.0))?;
        // Skip threads that exit during the scan.
        let names = threads.filter_map(|thread| read_to_string(thread.ok()?.path().join("comm")).ok());
        Ok(names.filter(|name| !name.starts_with(excluded_prefix)).count() as u64)
    }

    /// The number of open file descriptors.
    ///
    /// # Errors
    /// If /proc cannot be read.
    pub fn descriptors(&self) -> Result<u64, Failure> {
        Ok(read_dir(format!("{}/fd", self.0))?.count() as u64)
    }

    /// The number of open sockets.
    ///
    /// # Errors
    /// If /proc cannot be read.
    pub fn sockets(&self) -> Result<u64, Failure> {
        let open = read_dir(format!("{}/fd", self.0))?;
        // Skip descriptors that close during the scan.
        let targets = open.filter_map(|descriptor| read_link(descriptor.ok()?.path()).ok());
        Ok(targets
            .filter(|target| target.to_string_lossy().starts_with("socket:"))
            .count() as u64)
    }

    fn field(&self, file: &str, name: &str) -> Result<u64, Failure> {
        let file = format!("{}/{file}", self.0);
        let text = read_to_string(&file)?;
        let value = text.lines().find_map(|line| line.strip_prefix(name));
        let value = value.and_then(|value| value.split_whitespace().next());
        Ok(value.ok_or_else(|| format!("{file} has no {name}"))?.parse()?)
    }
}
