//! A checked workload for an externally managed cluster, such as one on Kubernetes. HTTP clients use one address that
//! routes to any node.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use load::Failure;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::clients::recorder::Recorder;
use crate::clients::writer::Writer;
use crate::clients::{Shared, State, final_reads, followers, keys, probe};
use crate::history::Protocol;
use crate::report::{Run, Summary, check_run};
use crate::testbed::node::Endpoint;

/// How long a client retries an operation.
pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(20);

/// The protocols of the feed followers.
const FOLLOWERS: [Protocol; 1] = [Protocol::Http];

/// Running clients that read and write, plus one that follows the change feed.
pub struct Load {
    runtime: Runtime,
    shared: Arc<Shared>,
    writer_tasks: Vec<JoinHandle<()>>,
    follower_tasks: Vec<JoinHandle<()>>,
    folder: PathBuf,
    began: u64,
}

impl Load {
    /// Starts `writers` clients against `address` with the admin token, and records the history in `folder`.
    ///
    /// # Errors
    /// If `folder` is not writable.
    pub fn begin(address: Ipv4Addr, token: &str, writers: u32, folder: &Path) -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        let shared = Arc::new(Shared {
            endpoints: vec![Arc::new(Endpoint::new("any".to_owned(), address))],
            token: token.to_owned(),
            operation_timeout: OPERATION_TIMEOUT,
            recorder: Recorder::new(folder)?,
            keys: keys::Keys::default(),
            last_contact: probe::LastContact::default(),
            state: tokio::sync::watch::Sender::new(State::default()),
        });
        let writer = |number| runtime.spawn(Writer::new(&shared, number, Protocol::Http, 0, 1).run());
        let follower_tasks = {
            let _inside = runtime.enter();
            followers::start(&shared, &FOLLOWERS)
        };
        Ok(Self {
            writer_tasks: (0..writers).map(writer).collect(),
            follower_tasks,
            began: shared.recorder.now(),
            folder: folder.to_owned(),
            runtime,
            shared,
        })
    }

    /// Stops the workload, reads the final state and checks the history with `checker`. Returns the summary and the
    /// failures.
    ///
    /// # Errors
    /// If the final state cannot be read.
    pub fn end(self, checker: &Path) -> Result<(Summary, Vec<String>), Failure> {
        let Self {
            runtime,
            shared,
            writer_tasks,
            follower_tasks,
            folder,
            began,
        } = self;
        shared.state.send_modify(|state| state.is_ending = true);
        let load = (began, shared.recorder.now());
        runtime.block_on(async {
            for writer in writer_tasks {
                writer.await?;
            }
            final_reads::objects(&shared).await?;
            final_reads::ledger(&shared).await?;
            shared.state.send_modify(|state| state.is_over = true);
            for follower in follower_tasks {
                follower.await?;
            }
            Ok::<_, Failure>(())
        })?;
        shared.recorder.flush()?;
        Run::external(&shared.endpoints, load, followers::names(&FOLLOWERS)).save(&folder)?;
        check_run(&folder, checker)
    }
}
