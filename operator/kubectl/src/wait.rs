//! Watches a cluster until a condition holds, and prints the progress.

use std::ops::ControlFlow;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::watch_object;
use pliant_crds::PliantCluster;

use crate::access::Access;
use crate::failure::{Failure, Kind};
use crate::output::Output;

pub(crate) const NOT_OBSERVED: &str = "waiting for the operator to reconcile the change";

/// Calls `check` on the cluster now and after each change until it breaks, and prints each new progress message. Fails
/// if `check` fails, the cluster is deleted or `timeout` expires.
pub(crate) async fn until<T>(
    access: &Access,
    name: &str,
    timeout: Option<Duration>,
    out: Output,
    check: impl Fn(&PliantCluster) -> Result<ControlFlow<T, String>, Failure>,
) -> Result<T, Failure> {
    let mut changes = pin!(watch_object(access.api::<PliantCluster>(), name).default_backoff());
    let mut last_message = String::new();
    let watching = async {
        loop {
            let message = match changes.next().await.transpose().map_err(Failure::from) {
                Ok(Some(Some(cluster))) => match check(&cluster)? {
                    ControlFlow::Break(result) => return Ok(result),
                    ControlFlow::Continue(message) => message,
                },
                Ok(_) => return Err(Failure::failed(format!("{name} was deleted"))),
                // The watcher reconnects.
                Err(failure) if failure.kind == Kind::Unreachable => failure.message,
                Err(failure) => return Err(failure),
            };
            if message != last_message {
                out.note(&message);
                last_message = message;
            }
        }
    };
    let Some(timeout) = timeout else {
        return watching.await;
    };
    let result = tokio::time::timeout(timeout, watching).await;
    result.unwrap_or_else(|_| {
        Err(Failure::failed(format!(
            "timed out; the operation continues: {last_message}"
        )))
    })
}
