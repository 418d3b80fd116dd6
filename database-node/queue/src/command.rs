//! The commands for tasks and functions, and their responses. Both are JSON.

use jiff::Timestamp;
use pliantdb_core::{ApiName, DocumentId};
use serde::{Deserialize, Serialize};

use crate::task::{State, Task};

/// The built-in API that takes a [`Command`].
pub const QUEUE_API: &str = "pliantdb.queue";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "camelCase")]
pub enum Command {
    /// Returns a [`TaskPage`], oldest first.
    Tasks {
        state: Option<State>,
        after: Option<DocumentId>,
        limit: usize,
    },
    /// Returns a [`TaskSummary`].
    Retry { id: DocumentId },
    /// Returns a [`TaskSummary`].
    Cancel { id: DocumentId },
    /// Returns a list of [`crate::Deployment`].
    Functions,
    /// Returns a [`crate::Deployment`]. The code is in base64.
    Deploy { name: ApiName, code: String },
    /// Returns null.
    DeleteFunction { name: ApiName },
}

/// A task without its parameters and its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TaskSummary {
    pub id: DocumentId,
    pub endpoint: ApiName,
    pub state: State,
    pub caller: String,
    pub attempts: u32,
    pub created_at: Option<Timestamp>,
    pub finished_at: Option<Timestamp>,
    pub expires_at: Option<Timestamp>,
    pub error: Option<String>,
}

impl From<&Task> for TaskSummary {
    fn from(task: &Task) -> Self {
        let time = |ms: u64| Timestamp::from_millisecond(ms.try_into().ok()?).ok();
        Self {
            id: task.id.clone(),
            endpoint: task.invocation.endpoint.clone(),
            state: task.state,
            caller: task.invocation.caller.to_string(),
            attempts: task.attempts,
            created_at: time(task.created_at),
            finished_at: task.finished_at.and_then(time),
            expires_at: task.expires_at().and_then(time),
            error: task.error.as_ref().map(ToString::to_string),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskPage {
    pub tasks: Vec<TaskSummary>,
    /// Where the next page starts. A filtered page can be empty although more follow.
    pub next: Option<DocumentId>,
}

/// The load of all databases together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Load {
    /// The tasks that wait for a worker, and not for their backoff.
    pub queued: u64,
    pub running: u64,
    pub workers: u64,
    /// The highest sum of `queued` and `running` in the requested period, sampled once per second.
    pub peak: u64,
    /// Whether the broker has seen the whole period. Otherwise the true peak may be higher.
    pub is_complete: bool,
}
