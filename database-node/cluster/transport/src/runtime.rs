//! The transport's own threads.
//!
//! On the runtime that serves clients, a message would wait behind all ready clients at each of its steps. A saturated leader would
//! then delay replication, and the reads of every other replica.

use std::future::poll_fn;
use std::io;
use std::net::UdpSocket;
use std::num::NonZero;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

const THREAD_NAME: &str = "peer-network";
const CORES_PER_THREAD: usize = 4;

/// Starts a runtime that stops when the sender is dropped.
pub(crate) fn start() -> io::Result<(Handle, oneshot::Sender<()>)> {
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    let runtime = Builder::new_multi_thread()
        .worker_threads(cores.div_ceil(CORES_PER_THREAD))
        .thread_name(THREAD_NAME)
        .enable_all()
        .build()?;
    let (handle, (running, stopped)) = (runtime.handle().clone(), oneshot::channel());
    // Dropping a runtime blocks, which the network's owner must not.
    let owner = std::thread::Builder::new().name(THREAD_NAME.to_owned());
    owner.spawn(move || runtime.block_on(stopped))?;
    Ok((handle, running))
}

/// Lets the tasks that are ready run first. Tokio runs a woken task next, which leaves nothing to batch.
pub async fn yield_to_ready_tasks() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Runs QUIC's tasks after the other tasks that are ready. A connection would otherwise acknowledge a message just before it has
/// the response.
#[derive(Debug)]
pub(crate) struct BatchingRuntime(pub(crate) Handle);

impl Runtime for BatchingRuntime {
    fn spawn(&self, mut task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let mut must_yield = false;
        self.0.spawn(poll_fn(move |context| {
            must_yield = !must_yield;
            if must_yield {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            task.as_mut().poll(context)
        }));
    }

    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        let _context = self.0.enter();
        TokioRuntime.new_timer(deadline)
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let _context = self.0.enter();
        TokioRuntime.wrap_udp_socket(socket)
    }
}
