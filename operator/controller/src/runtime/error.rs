//! Reconciliation errors.

use std::fmt;

use thiserror::Error;

use crate::nodes::NodeError;

/// The maximum length of a quoted API server message, in characters.
const MAX_MESSAGE_LENGTH: usize = 400;

/// A reconciliation error.
#[derive(Debug, Error)]
pub enum Error {
    /// A request to the API server failed.
    #[error("cannot {action}: {}", api_message(source))]
    Api {
        /// The attempted action, as a verb phrase.
        action: String,
        source: Box<kube::Error>,
    },
    /// A request to a database node failed.
    #[error("request to a node failed ({action}): {source}")]
    Node {
        /// The attempted action.
        action: String,
        source: NodeError,
    },
    /// An object that the cluster needs exists and has another owner.
    #[error(
        "the {kind} {name} already exists and does not belong to this PliantCluster; use another name for \
         the PliantCluster, or delete the {kind}"
    )]
    NameTaken { kind: String, name: String },
    /// A new node would mount a PVC that belongs to another application or cluster.
    #[error(
        "a new node would mount the PVC {name}, but its label {label} shows that it belongs to another \
         application or cluster; use another name for the PliantCluster or node group, or remove the label if \
         the PVC is meant for this node"
    )]
    VolumeTaken {
        name: String,
        /// The label, as `key=value`.
        label: String,
    },
    /// An old object must finish terminating before it can be recreated.
    #[error("the {kind} {name} is still being deleted")]
    Terminating { kind: String, name: String },
    #[error("cannot issue a certificate for the Secret {secret}: {source}")]
    Certificate { secret: String, source: rcgen::Error },
}

/// Determines how a failure is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// A retry may succeed.
    Transient,
    /// An object or the namespace is being deleted.
    Waiting,
    /// The API server rejected the request as invalid or forbidden.
    Refused,
    /// An object with a required name has another owner.
    NameTaken,
}

/// A cloneable summary of an error, kept for the status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub kind: FailureKind,
    /// A one-line message.
    pub message: String,
}

impl Error {
    /// Wraps a failed API request, for use with [`Result::map_err`].
    pub fn api(action: impl Into<String>) -> impl FnOnce(kube::Error) -> Self {
        let action = action.into();
        move |source| Self::Api {
            action,
            source: Box::new(source),
        }
    }

    pub fn failure(&self) -> Failure {
        let kind = match self {
            Self::Api { source, .. } if is_namespace_terminating(source) => FailureKind::Waiting,
            Self::Api { source, .. } if is_refusal(source) => FailureKind::Refused,
            Self::Api { .. } | Self::Node { .. } | Self::Certificate { .. } => FailureKind::Transient,
            Self::NameTaken { .. } | Self::VolumeTaken { .. } => FailureKind::NameTaken,
            Self::Terminating { .. } => FailureKind::Waiting,
        };
        Failure {
            kind,
            message: self.to_string(),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message.fmt(f)
    }
}

/// Whether the API server rejected a request as malformed, forbidden or invalid.
pub fn is_refusal(error: &kube::Error) -> bool {
    has_code(error, &[400, 403, 422])
}

pub fn is_not_found(error: &kube::Error) -> bool {
    has_code(error, &[404])
}

/// Whether the object already exists or was modified concurrently.
pub fn is_conflict(error: &kube::Error) -> bool {
    has_code(error, &[409])
}

/// Whether the object whose UID a patch names was replaced. The API server reports this as an attempt to change the
/// UID.
pub fn is_replaced(error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else {
        return false;
    };
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    status.code == 422 && causes.any(|cause| cause.field == "metadata.uid")
}

/// The API server's message as one bounded line, without object dumps.
pub fn api_message(error: &kube::Error) -> String {
    let text = match error {
        kube::Error::Api(status) if !status.message.is_empty() => status.message.clone(),
        other => other.to_string(),
    };
    // Such a line starts a multi-line diff of two objects, which is not useful here.
    let words = text
        .split("\n")
        .take_while(|line| !line.trim_start().starts_with("core."));
    let line = words
        .flat_map(str::split_whitespace)
        .collect::<Vec<_>>()
        .join(" ");
    line.chars().take(MAX_MESSAGE_LENGTH).collect()
}

fn has_code(error: &kube::Error, codes: &[u16]) -> bool {
    matches!(error, kube::Error::Api(status) if codes.contains(&status.code))
}

fn is_namespace_terminating(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 403 && status.message.contains("because it is being terminated"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn uid_mismatch_is_distinguished_from_other_invalid_fields() {
        let invalid = |field: &str| {
            let status = json!({
                "kind": "Status", "status": "Failure", "code": 422, "reason": "Invalid",
                "message": format!("Pod \"shop-0\" is invalid: {field}: Invalid value: \"u-1\": field is immutable"),
                "details": {"name": "shop-0", "kind": "Pod", "causes": [{"reason": "FieldValueInvalid", "field": field}]}
            });
            kube::Error::Api(serde_json::from_value(status).expect("a status"))
        };
        assert!(is_replaced(&invalid("metadata.uid")));
        assert!(!is_replaced(&invalid("metadata.labels")));
    }
}
