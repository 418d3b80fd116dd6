//! The messages of one subscription.

use std::sync::Arc;

use pliantdb_client::AsyncRemoteSubscription;
use pliantdb_core::sync::Mutex;
use pliantdb_core::{Error, Inbox, Subscriber};
use tokio_util::task::AbortOnDropHandle;

pub(crate) struct Messages {
    pub(crate) inbox: Arc<Inbox>,
    /// A stateless server's subscription at a storage node, and the task that relays it.
    upstream: Mutex<Option<(Arc<AsyncRemoteSubscription>, AbortOnDropHandle<()>)>>,
}

impl Messages {
    pub(super) fn local(inbox: Arc<Inbox>) -> Self {
        Self {
            inbox,
            upstream: Mutex::default(),
        }
    }

    pub(super) fn relayed(subscription: AsyncRemoteSubscription) -> Self {
        let (subscription, inbox) = (Arc::new(subscription), Arc::new(Inbox::default()));
        let (source, destination) = (Arc::downgrade(&subscription), Arc::clone(&inbox));
        let relay = tokio::spawn(async move {
            while let Some(next) = source.upgrade().map(|source| source.receive()) {
                match next.await {
                    Ok(message) => drop(destination.put(message)),
                    Err(Error::Lagged(count)) => destination.lose(count),
                    Err(_) => return destination.close(),
                }
            }
        });
        Self {
            inbox,
            upstream: Mutex::new(Some((subscription, AbortOnDropHandle::new(relay)))),
        }
    }

    /// Unsubscribes at once, so that the next publish does not count this subscriber.
    pub(crate) fn close(&self) {
        self.inbox.close();
        *self.upstream.lock() = None;
    }
}
