//! A node's view of itself and its cluster.

use hyper::StatusCode;
use pliantdb_core::admin::ClusterStatus;

use super::error::{Problem, single_line};
use super::exchange::{Response, TransportError};

/// The result of polling a node for the cluster status.
#[derive(Clone, Debug, PartialEq)]
pub enum NodeReport {
    Member(Box<ClusterStatus>),
    /// The node is waiting to be told to bootstrap or join a cluster.
    Uninitialized {
        /// Whether it has standalone databases. If so it can only bootstrap, because joining would lose them.
        has_databases: bool,
    },
    /// The node belongs to another cluster, which has this ID.
    ForeignCluster(String),
    /// The node is starting or shutting down, as the message describes.
    Starting(String),
    /// There was no usable response, for this reason.
    Unreachable(String),
}

impl NodeReport {
    /// Whether the node rejects writes for lack of space.
    pub fn has_full_disk(&self) -> bool {
        matches!(self, Self::Member(own) if own.disk_full)
    }

    /// Turns `Member` into `ForeignCluster` if the expected cluster ID is known and differs.
    #[must_use]
    pub fn check_cluster_id(self, cluster: Option<&str>) -> Self {
        match (self, cluster) {
            (Self::Member(status), Some(cluster)) if status.cluster != cluster => {
                Self::ForeignCluster(status.cluster)
            }
            (report, _) => report,
        }
    }
}

impl From<Result<Response, TransportError>> for NodeReport {
    fn from(response: Result<Response, TransportError>) -> Self {
        let response = match response {
            Ok(response) => response,
            Err(TransportError::NotSent(reason) | TransportError::NoResponse(reason)) => {
                return Self::Unreachable(reason);
            }
        };
        if response.status == StatusCode::OK {
            return match serde_json::from_slice(&response.body) {
                Ok(status) => Self::Member(Box::new(status)),
                Err(error) => Self::Unreachable(single_line(&format!("cannot parse the response: {error}"))),
            };
        }
        let problem = Problem::of(&response);
        match response.status {
            StatusCode::CONFLICT if problem.is("awaits-formation") => Self::Uninitialized {
                has_databases: problem.has_databases,
            },
            StatusCode::SERVICE_UNAVAILABLE => Self::Starting(problem.reason(response.status)),
            _ => Self::Unreachable(problem.reason(response.status)),
        }
    }
}
