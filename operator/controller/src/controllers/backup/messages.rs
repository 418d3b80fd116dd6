//! Rewrites the errors of `pliant-node`, which name flags, in terms of the fields that the flags come from. Pure.

use crate::nodes::single_line;

/// A longer flag precedes those that it starts with.
const FIELDS: [(&str, &str); 10] = [
    ("--allow-missing-databases", "allowMissingDatabases"),
    ("--allow-plaintext-keys", "allowPlaintextKeys"),
    ("--archive-from", "retention.recoveryWindow"),
    ("--backup", "id"),
    ("--cluster ID", "clusterId"),
    ("--cluster", "clusterId"),
    ("--database", "a PliantDatabase"),
    ("--master-key-file", "spec.encryption.secretName"),
    ("--replaces", "destination.replaces"),
    ("--time", "time"),
];

/// The error at the end of a Job's log.
pub fn in_log(log: &str) -> Option<String> {
    let is_refused = |flag: &str| log.contains(&format!("unexpected argument '{flag}"));
    if let Some((_, field)) = FIELDS.into_iter().find(|(flag, _)| is_refused(flag)) {
        return Some(format!(
            "the cluster's image is too old for {field}; upgrade the cluster"
        ));
    }
    log.rsplit_once("pliant-node: ")
        .map(|(_, error)| with_fields(error))
}

pub fn with_fields(error: &str) -> String {
    let replace = |error: String, (flag, field)| error.replace(&format!(" {flag}"), &format!(" {field}"));
    single_line(&FIELDS.into_iter().fold(error.to_owned(), replace))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_fields_instead_of_flags() {
        for (log, expected) in [
            (
                "pliant-node: choose one with --cluster ID, or name a backup",
                "choose one with clusterId, or name a backup",
            ),
            (
                "pliant-node: the states of a--time are: --time T; --backup B",
                "the states of a--time are: time T; id B",
            ),
            (
                "error: unexpected argument '--archive-from' found",
                "the cluster's image is too old for retention.recoveryWindow; upgrade the cluster",
            ),
        ] {
            assert_eq!(in_log(log).as_deref(), Some(expected));
        }
    }
}
