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

    /// Flips one bit in the state store's tables. `number` selects it.
    ///
    /// # Errors
    /// If there is no table, or it cannot be changed.
    pub fn flip_bit(&self, number: u64) -> Result<(), Failure> {
        let list = |path: PathBuf| {
            std::fs::read_dir(path)
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.path())
        };
        // A repair can move the store to `state.1`.
        let stores = list(self.data()).filter(|path| path.file_stem() == Some("state".as_ref()));
        let files = stores.flat_map(list);
        let mut tables: Vec<PathBuf> = files
            .filter(|file| file.extension() == Some("sst".as_ref()))
            .collect();
        tables.sort_unstable();
        let (table, bit) = (
            usize::try_from(number >> 48)?,
            usize::try_from(number & 0xffff_ffff)?,
        );
        let table = table
            .checked_rem(tables.len())
            .and_then(|index| tables.get(index));
        let table = table.ok_or("the state store has no table")?;
        let mut bytes = std::fs::read(table)?;
        let at = (bit / 8) % bytes.len().max(1);
        *bytes.get_mut(at).ok_or("the table is empty")? ^= 1 << (bit % 8);
        Ok(std::fs::write(table, bytes)?)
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
