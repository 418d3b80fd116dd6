//! A node's disk: a resizable tmpfs.

use std::path::{Path, PathBuf};

use load::Failure;

use super::run;

/// A mounted disk. Dropping it unmounts it and discards its contents.
pub struct Disk {
    path: PathBuf,
    size: u64,
}

impl Disk {
    /// Mounts a disk of `size` bytes at `path`, which must not exist.
    ///
    /// # Errors
    /// If the mount fails.
    pub fn mount(path: &Path, size: u64) -> Result<Self, Failure> {
        std::fs::create_dir_all(path)?;
        let disk = Self {
            path: path.to_owned(),
            size,
        };
        let options = format!("size={size},mode=0700");
        run(
            "mount",
            &["-t", "tmpfs", "-o", &options, "pliant-chaos", &disk.path_string()],
        )?;
        Ok(disk)
    }

    fn path_string(&self) -> String {
        self.path.display().to_string()
    }

    /// The data directory.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.path.join("data")
    }

    /// Shrinks the disk so that `free_bytes` remain.
    ///
    /// # Errors
    /// If its usage grows too fast.
    pub fn fill(&self, free_bytes: u64) -> Result<(), Failure> {
        let mut last = None;
        // A tmpfs cannot shrink below its usage, which may grow between measuring and resizing.
        for _ in 0..20 {
            match self.resize(self.used()? + free_bytes) {
                Ok(()) => return Ok(()),
                Err(error) => last = Some(error),
            }
        }
        Err(last.unwrap_or_else(|| "no resize was attempted".into()))
    }

    /// Restores the full size.
    ///
    /// # Errors
    /// If the remount fails.
    pub fn free(&self) -> Result<(), Failure> {
        self.resize(self.size)
    }

    fn resize(&self, size: u64) -> Result<(), Failure> {
        let options = format!("remount,size={size}");
        run("mount", &["-o", &options, &self.path_string()]).map(drop)
    }

    fn used(&self) -> Result<u64, Failure> {
        let output = run("df", &["--block-size=1", "--output=used", &self.path_string()])?;
        let used = output.lines().nth(1).ok_or("df printed no numbers")?;
        Ok(used.trim().parse()?)
    }

    /// Deletes the data directory.
    ///
    /// # Errors
    /// If the deletion fails.
    pub fn wipe(&self) -> Result<(), Failure> {
        Ok(std::fs::remove_dir_all(self.data())?)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Unmount lazily, since a process may still have files open.
        let _ = run("umount", &["--lazy", &self.path_string()]);
    }
}
