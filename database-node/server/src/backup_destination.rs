//! Backup destinations.

use pliantdb_core::{Error, shorten};
use pliantdb_storage::backup::{BackupError, BackupTarget};

/// Opens a backup destination. Only its own `AWS_*`, `GOOGLE_*` or `AZURE_*` environment variables are passed to the object store.
///
/// # Errors
/// [`BackupError::InvalidTarget`].
pub(crate) fn open(destination: &str) -> Result<BackupTarget, BackupError> {
    BackupTarget::from_env(destination)
}

pub(crate) fn backup_error(error: BackupError) -> Error {
    match error {
        // Their own messages quote the data directory, or a URL that may contain credentials.
        BackupError::Running { .. } => backup_in_progress(),
        BackupError::InvalidTarget { location, reason } => Error::Invalid(format!(
            "cannot use the destination {:?}: {reason}; specify a directory, or a URL such as s3://bucket/path",
            redact(&location)
        )),
        error => Error::Storage(error.to_string()),
    }
}

pub(crate) fn backup_in_progress() -> Error {
    Error::Unavailable("another backup is in progress; retry when it has finished".to_owned())
}

/// Formats a destination for logs and errors: shortened, and without any embedded credentials.
pub(crate) fn redact(destination: &str) -> String {
    shorten(&without_credentials(destination)).into_owned()
}

fn without_credentials(destination: &str) -> String {
    match destination.split_once("://") {
        Some((scheme, rest)) if rest.contains('@') => format!("{scheme}://…"),
        _ => destination.to_owned(),
    }
}

/// Checks that `destination` is at or below one of the allowed destinations.
pub(crate) fn check(allowed: &[String], destination: &str) -> Result<(), Error> {
    let is_below = |allowed: &String| {
        let rest = destination.strip_prefix(allowed.trim_end_matches('/'));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    // Reject path traversal, and URL syntax that an object store could decode into it.
    let has_traversal =
        destination.split(['/', '\\']).any(|part| part == "..") || destination.contains(['%', '?', '#']);
    if allowed.iter().any(is_below) && !has_traversal {
        Ok(())
    } else {
        Err(Error::Invalid(format!(
            "backups to {:?} are not allowed: this node's setting backupDestinations (--backup-destinations, \
         PLIANT_BACKUP_DESTINATIONS) {}",
            redact(destination),
            match allowed {
                [] => "allows none; add the destination to it".to_owned(),
                allowed => format!(
                    "allows only these destinations and their subpaths: {}",
                    allowed
                        .iter()
                        .map(|allowed| without_credentials(allowed))
                        .collect::<Vec<_>>()
                        .join(", ")
                ),
            }
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::check;

    #[test]
    fn allows_only_listed_destinations_and_subpaths() {
        let allowed = ["/backups/".to_owned(), "s3://bucket/db".to_owned()];
        for destination in [
            "/backups",
            "/backups/",
            "/backups/a",
            "s3://bucket/db",
            "s3://bucket/db/x",
        ] {
            assert!(check(&allowed, destination).is_ok(), "{destination}");
        }
        for destination in [
            "/",
            "",
            "/backups2",
            "/backups/../etc",
            "/backups/a/..",
            "s3://bucket",
            "s3://bucket/dbx",
            "s3://bucket/db/%2e%2e/x",
            "s3://bucket/db/..",
        ] {
            let error = check(&allowed, destination).unwrap_err().to_string();
            assert!(
                error.contains("backupDestinations allows")
                    || error.contains("PLIANT_BACKUP_DESTINATIONS) allows"),
                "{error}"
            );
        }
        let secret = check(&[], "s3://ada:hunter2@bucket").unwrap_err().to_string();
        assert!(!secret.contains("hunter2"), "{secret}");
        assert!(
            check(&[], "/backups")
                .unwrap_err()
                .to_string()
                .contains("allows none")
        );
    }

    #[test]
    fn refusal_hides_credentials_of_allowed_destinations() {
        let allowed = ["s3://ada:hunter2@bucket/db".to_owned(), "/backups".to_owned()];
        let error = check(&allowed, "/etc").unwrap_err().to_string();
        assert!(error.contains("s3://…, /backups"), "{error}");
        assert!(!error.contains("hunter2"), "{error}");
    }
}
