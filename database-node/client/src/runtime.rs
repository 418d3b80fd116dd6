//! Tasks and timers for native targets and browsers.

use std::time::Duration;

#[cfg(not(target_arch = "wasm32"))]
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(task);
}

#[cfg(target_arch = "wasm32")]
pub(crate) fn spawn(task: impl Future<Output = ()> + 'static) {
    wasm_bindgen_futures::spawn_local(task);
}

#[cfg(not(target_arch = "wasm32"))]
pub(crate) async fn sleep(duration: Duration) {
    tokio::time::sleep(duration).await;
}

#[cfg(target_arch = "wasm32")]
pub(crate) async fn sleep(duration: Duration) {
    let (done, waited) = tokio::sync::oneshot::channel();
    // The timer is not `Send`, so it runs in a local task instead of in this future.
    spawn(async move {
        gloo_timers::future::sleep(duration).await;
        let _ = done.send(());
    });
    let _ = waited.await;
}

/// Returns the task's output, or `None` if it times out.
pub(crate) async fn with_timeout<T>(duration: Duration, task: impl Future<Output = T> + Send) -> Option<T> {
    let (task, timer) = (std::pin::pin!(task), std::pin::pin!(sleep(duration)));
    match futures::future::select(task, timer).await {
        futures::future::Either::Left((done, _)) => Some(done),
        futures::future::Either::Right(_) => None,
    }
}
