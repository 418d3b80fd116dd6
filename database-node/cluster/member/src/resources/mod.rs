//! Measures disk space and send rate, and frees table files.

pub(crate) mod calibration;
pub(crate) mod disk_space;
pub(crate) mod file_release;
mod foreground_load;
pub(crate) mod quarantine;
pub(crate) mod table_files;
pub(crate) mod usage;
