//! Subscriptions, which resume after a reconnect.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use pliantdb_core::protocol::{DatabaseHandle, ServerRequest};
use pliantdb_core::{Consistency, Error, Inbox, TopicPattern};
use web_time::Instant;

use super::{BACKOFF, MAX_BACKOFF, Shared, is_transient, lock};
use crate::runtime;
use crate::session::{Outcome, Session};

#[derive(Clone)]
pub(super) struct Subscription {
    database: DatabaseHandle,
    patterns: Vec<TopicPattern>,
    pub(super) inbox: Arc<Inbox>,
    /// The current connection, and the subscription's number on it.
    binding: Option<(Weak<Session>, u64)>,
}

impl Shared {
    /// Reconnects in the background if there are subscriptions. Subscribers send no requests, so nothing else would.
    pub(super) fn on_disconnect(self: &Arc<Self>) {
        if lock(&self.subscriptions).is_empty() {
            return;
        }
        let client = Arc::downgrade(self);
        runtime::spawn(async move {
            let mut backoff = BACKOFF;
            while let Some(client) = client.upgrade() {
                match client.session().await {
                    // The connection may have been opened before the subscription was registered.
                    Ok(session) => return client.resubscribe(&session),
                    Err(_) if client.is_closed() => return,
                    Err(error) if is_transient(&error) => {}
                    // Retrying cannot fix this error.
                    Err(error) => return client.end_subscriptions(&error),
                }
                drop(client);
                runtime::sleep(backoff.next_delay()).await;
            }
        });
    }

    fn end_subscriptions(&self, error: &Error) {
        tracing::warn!(address = %self.address, %error, "reconnect failed permanently; closing subscriptions");
        for (_, subscription) in lock(&self.subscriptions).drain() {
            subscription.inbox.close();
        }
    }

    /// Subscribes to a database's messages, across reconnects, until [`Shared::unsubscribe`].
    pub(crate) async fn subscribe(
        self: &Arc<Self>,
        database: DatabaseHandle,
        patterns: Vec<TopicPattern>,
    ) -> Result<(u64, Arc<Inbox>), Error> {
        self.with_request_timeout(self.subscribe_with_retries(database, patterns))
            .await
    }

    async fn subscribe_with_retries(
        self: &Arc<Self>,
        database: DatabaseHandle,
        patterns: Vec<TopicPattern>,
    ) -> Result<(u64, Arc<Inbox>), Error> {
        let inbox = Arc::new(Inbox::default());
        let (start, mut backoff) = (Instant::now(), BACKOFF);
        loop {
            let session = match self.session().await {
                Ok(session) => session,
                Err(_) if self.is_closed() => return Err(Error::Closed),
                Err(error) if is_transient(&error) => {
                    if start.elapsed() >= self.options.connect_timeout {
                        return Err(error);
                    }
                    runtime::sleep(backoff.next_delay()).await;
                    continue;
                }
                Err(error) => return Err(error),
            };
            let number = session.next_number();
            session.register_inbox(number, Arc::clone(&inbox));
            let call = ServerRequest::Subscribe {
                database: database.clone(),
                patterns: patterns.clone(),
            };
            let (timeout, consistency) = (self.options.answer_timeout, Consistency::default());
            match session.request(number, timeout, None, consistency, call).await {
                Ok(Outcome { result: Ok(_), .. }) => {}
                Ok(Outcome {
                    result: Err(error), ..
                }) => {
                    session.cancel(number);
                    return Err(error);
                }
                Err(_) => {
                    self.record_disconnect(&session);
                    if self.can_fail_over(&session) {
                        continue;
                    }
                    runtime::sleep(backoff.next_delay()).await;
                    continue;
                }
            }
            let key = self.next_subscription.fetch_add(1, Ordering::Relaxed);
            let binding = Some((Arc::downgrade(&session), number));
            let subscription = Subscription {
                database,
                patterns,
                inbox: Arc::clone(&inbox),
                binding,
            };
            lock(&self.subscriptions).insert(key, subscription);
            if self.is_closed() {
                // The client was closed while subscribing.
                self.unsubscribe(key);
                return Err(Error::Closed);
            }
            if !session.is_open() {
                // The connection closed before the subscription was registered.
                self.on_disconnect();
            }
            return Ok((key, inbox));
        }
    }

    pub(crate) fn unsubscribe(&self, key: u64) {
        let ended = lock(&self.subscriptions).remove(&key);
        if let Some((session, number)) = ended.and_then(|ended| ended.binding)
            && let Some(session) = session.upgrade()
        {
            session.cancel(number);
        }
    }

    /// Restores all subscriptions on a new connection.
    pub(super) fn resubscribe(self: &Arc<Self>, session: &Arc<Session>) {
        let mut subscriptions = lock(&self.subscriptions);
        for (key, subscription) in subscriptions.iter_mut() {
            let is_current =
                |(bound, _): &(Weak<Session>, u64)| Weak::ptr_eq(bound, &Arc::downgrade(session));
            if subscription.binding.as_ref().is_some_and(is_current) {
                continue;
            }
            let number = session.next_number();
            subscription.binding = Some((Arc::downgrade(session), number));
            // The number of missed messages is unknown.
            subscription.inbox.lose(1);
            session.register_inbox(number, Arc::clone(&subscription.inbox));
            let call = ServerRequest::Subscribe {
                database: subscription.database.clone(),
                patterns: subscription.patterns.clone(),
            };
            let (client, session, key) = (Arc::downgrade(self), Arc::clone(session), *key);
            runtime::spawn(async move {
                let outcome = session
                    .request(number, None, None, Consistency::default(), call)
                    .await;
                let Ok(Outcome { result: response, .. }) = outcome else {
                    return;
                };
                if let Err(Error::Unavailable(reason)) = &response {
                    tracing::debug!(reason, "cannot restore subscription yet; retrying");
                    session.cancel(number);
                    runtime::sleep(MAX_BACKOFF / 4).await;
                    let Some(client) = client.upgrade() else { return };
                    if let Some(subscription) = lock(&client.subscriptions).get_mut(&key) {
                        subscription.binding = None;
                    }
                    // If this connection has closed, the next one restores the subscription.
                    if session.is_open() {
                        client.resubscribe(&session);
                    }
                    return;
                }
                let Some(client) = client.upgrade() else { return };
                let mut subscriptions = lock(&client.subscriptions);
                match (response, subscriptions.contains_key(&key)) {
                    (Ok(_), true) | (Err(_), false) => {}
                    // A concurrent unsubscribe may have reached the server before this request.
                    (Ok(_), false) => session.cancel(number),
                    (Err(error), true) => {
                        tracing::warn!(%error, "failed to restore subscription");
                        if let Some(ended) = subscriptions.remove(&key) {
                            ended.inbox.close();
                        }
                    }
                }
            });
        }
    }
}
