//! The exit codes that `pliant-node` and `kubectl pliant` share. The plugin also reads those of a `pliant-node` that it runs.

/// The category of a failure, which determines the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The operation was attempted and failed.
    Failed,
    /// The operation succeeded only in part.
    Partial,
    /// The arguments, settings or input are invalid; nothing was attempted.
    Usage,
    /// The server did not respond or is unavailable.
    Unreachable,
    /// The caller is unauthenticated or lacks permission.
    Denied,
}

impl Kind {
    /// The value of the `error` field in JSON output.
    pub fn name(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Partial => "partly",
            Self::Usage => "usage",
            Self::Unreachable => "unreachable",
            Self::Denied => "denied",
        }
    }

    /// The exit code of the process.
    pub fn code(self) -> u8 {
        match self {
            Self::Failed => 1,
            Self::Partial => 2,
            Self::Usage => 3,
            Self::Unreachable => 4,
            Self::Denied => 5,
        }
    }
}
