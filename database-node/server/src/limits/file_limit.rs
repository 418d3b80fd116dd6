//! Divides the process's file descriptors between storage and connections.
//!
//! RocksDB treats a file that it cannot open as a fatal error, so connections only get what storage cannot need.

use pliantdb_cluster_member::held_files;
use pliantdb_storage::internal::open_files;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::config::ConfigError;

/// The maximum number of concurrent admin connections.
pub(crate) const MAX_ADMIN_CONNECTIONS: usize = 64;

/// The lowest limit that leaves a useful number of connections.
const MIN_LIMIT: u64 = 512;
/// The soft limit is not raised beyond this. It is Linux's default for `fs.nr_open`.
const MAX_LIMIT: u64 = 1 << 20;
/// For write-ahead logs, flushes, compactions, backups, DNS lookups, UDP sockets and the runtime. A sixteenth of the limit
/// is added for evicted table files that readers still hold.
const RESERVED: u64 = 128;

/// How many connections of each kind may be open.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Connections {
    pub(crate) http: usize,
    pub(crate) websockets: usize,
    /// The streams of live endpoints. It is the lowest of the three.
    pub(crate) subscribers: usize,
}

impl Connections {
    fn divide(descriptors: usize, max_connections: usize) -> Self {
        let http = (descriptors / 2).min(max_connections);
        let websockets = ((descriptors - http) / 4 * 3).min(max_connections);
        Self {
            http,
            websockets,
            subscribers: (descriptors - http - websockets).min(max_connections),
        }
    }
}

/// Raises the soft limit to the hard limit, and returns how many connections may be open. QUIC connections share one socket.
///
/// # Errors
/// [`ConfigError::Impossible`] if the limit is too low to run a node.
pub(crate) fn reserve(max_connections: usize) -> Result<Connections, ConfigError> {
    raise();
    let limit = open_files::limit();
    let allowed = Connections::divide(connections_under(limit)?, max_connections);
    if allowed.subscribers < max_connections {
        tracing::warn!(
            open_files = limit,
            max_connections,
            allowed = allowed.http,
            websockets = allowed.websockets,
            subscribers = allowed.subscribers,
            hint = "raise the hard limit (ulimit -Hn, LimitNOFILE)",
            "The limit of open files allows fewer connections than maxConnections"
        );
    }
    Ok(allowed)
}

fn raise() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(MAX_LIMIT).min(MAX_LIMIT);
    if current.is_some_and(|current| current < wanted) {
        let current = Some(wanted);
        if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current, maximum }) {
            tracing::warn!(%error, wanted, "Failed to raise the soft limit of open files");
        }
    }
}

fn connections_under(limit: u64) -> Result<usize, ConfigError> {
    if limit < MIN_LIMIT {
        return Err(ConfigError::Impossible {
            setting: "the limit of open files",
            value: limit.to_string(),
            right: "raise the hard limit to at least 512, and to 8192 for 1024 connections (ulimit -Hn, LimitNOFILE in a \
                    systemd unit, --ulimit nofile for Docker)",
        });
    }
    let reserved =
        open_files::cached(limit) + held_files(limit) + RESERVED + limit / 16 + MAX_ADMIN_CONNECTIONS as u64;
    Ok(usize::try_from(limit.saturating_sub(reserved)).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_get_what_storage_leaves() {
        for (limit, expected) in [
            (512, (48, 36, 12)),
            (1024, (224, 168, 56)),
            (2048, (544, 408, 136)),
            (4096, (1024, 1024, 832)),
            (8192, (1024, 1024, 1024)),
        ] {
            let allowed = Connections::divide(connections_under(limit).unwrap(), 1024);
            assert_eq!(
                (allowed.http, allowed.websockets, allowed.subscribers),
                expected,
                "{limit}"
            );
        }
        assert!(connections_under(u64::MAX).unwrap() > 100_000);
        assert!(connections_under(MIN_LIMIT - 1).is_err());
    }
}
