//! Publish/subscribe. Messages are not stored: only current subscribers receive them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use pliantdb_core::sync::Mutex;
use pliantdb_core::{Inbox, Message, TopicPattern};

use crate::layout::catalog::DatabaseId;

/// The subscribers of all databases. Each engine has a broker. A cluster node keeps another one for databases of which
/// it has no replica.
#[derive(Default)]
pub struct Broker {
    subscribers: Mutex<HashMap<DatabaseId, Vec<Subscription>>>,
    /// Set when the whole broker is closed.
    is_closed: AtomicBool,
}

impl Broker {
    /// Returns an inbox for future messages on matching topics. Dropping the inbox unsubscribes.
    pub fn subscribe(&self, database: DatabaseId, patterns: Vec<TopicPattern>) -> Arc<Inbox> {
        let inbox = Arc::<Inbox>::default();
        let mut subscribers = self.subscribers.lock();
        if self.is_closed.load(Ordering::Acquire) {
            inbox.close();
        }
        let subscriptions = subscribers.entry(database).or_default();
        subscriptions.retain(|subscription| subscription.inbox.strong_count() > 0);
        subscriptions.push(Subscription {
            patterns,
            inbox: Arc::downgrade(&inbox),
        });
        inbox
    }

    /// Delivers a message to every matching inbox and returns their count.
    pub fn publish(&self, database: DatabaseId, message: &Message) -> u64 {
        let inboxes = self.inboxes(database, |subscription| {
            let mut patterns = subscription.patterns.iter();
            patterns.any(|pattern| pattern.matches(&message.topic))
        });
        inboxes.iter().filter(|inbox| inbox.put(message.clone())).count() as u64
    }

    /// Notifies all subscribers of a database that `count` messages, possibly for them, did not reach this node.
    /// Returns the number of subscribers.
    pub fn notify_lost(&self, database: DatabaseId, count: u64) -> u64 {
        let inboxes = self.inboxes(database, |_| true);
        inboxes.iter().for_each(|inbox| inbox.lose(count));
        inboxes.len() as u64
    }

    /// Returns the live inboxes of the matching subscriptions. The lock is released on return, so that a woken receiver
    /// can subscribe or publish immediately.
    fn inboxes(&self, database: DatabaseId, is_selected: impl Fn(&Subscription) -> bool) -> Vec<Arc<Inbox>> {
        let subscribers = self.subscribers.lock();
        let subscriptions = subscribers.get(&database).into_iter().flatten();
        let selected = subscriptions.filter(|subscription| is_selected(subscription));
        selected
            .filter_map(|subscription| subscription.inbox.upgrade())
            .collect()
    }

    /// The number of live subscriptions.
    pub fn subscriptions(&self) -> u64 {
        let subscribers = self.subscribers.lock();
        let all = subscribers.values().flatten();
        all.filter(|subscription| subscription.inbox.strong_count() > 0)
            .count() as u64
    }

    /// Closes the inboxes of one database, or of all if `database` is `None`.
    pub fn close(&self, database: Option<DatabaseId>) {
        let mut subscribers = self.subscribers.lock();
        self.is_closed.fetch_or(database.is_none(), Ordering::Release);
        let is_selected = |id: &DatabaseId| database.is_none_or(|database| database == *id);
        let ended: Vec<_> = subscribers.extract_if(|id, _| is_selected(id)).collect();
        drop(subscribers);
        let ended = ended.iter().flat_map(|(_, subscriptions)| subscriptions);
        ended
            .filter_map(|subscription| subscription.inbox.upgrade())
            .for_each(|inbox| inbox.close());
    }
}

impl Drop for Broker {
    /// Wakes all receivers, because no more messages can be published.
    fn drop(&mut self) {
        self.close(None);
    }
}

struct Subscription {
    patterns: Vec<TopicPattern>,
    /// Dangling once the subscriber is dropped.
    inbox: Weak<Inbox>,
}
