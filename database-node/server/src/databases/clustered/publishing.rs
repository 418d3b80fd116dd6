//! Messages reach subscribers on every node, whether it has a replica of the database or not.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use pliantdb_cluster::NodeId;
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{Error, GroupId, Inbox, Message, TopicPattern};
use pliantdb_storage::{Broker, DatabaseId};
use tokio::time::sleep;

use super::Clustered;
use super::between::{Question, Told};
use super::groups::Group;

/// After how long a node is told again what it has missed.
const TOLD_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// The clients of this node that subscribe to messages.
#[derive(Default)]
pub(super) struct Subscribers {
    broker: Broker,
    /// The databases that there were when it was last looked.
    known: Mutex<BTreeSet<u32>>,
}

impl Subscribers {
    /// Ends the subscriptions to databases that were deleted.
    pub(super) fn keep_in_step(&self, databases: BTreeSet<u32>) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        for deleted in known.difference(&databases) {
            self.broker.close(Some(DatabaseId::from(*deleted)));
        }
        *known = databases;
    }

    /// How many there are.
    pub(super) fn count(&self) -> u64 {
        self.broker.subscriptions()
    }

    /// Ends them all.
    pub(super) fn close(&self) {
        self.broker.close(None);
    }
}

/// How many messages could not be handed to other nodes, of each database, until those have heard of that.
#[derive(Default)]
pub(super) struct Undelivered(Mutex<HashMap<NodeId, BTreeMap<GroupId, u64>>>);

impl Undelivered {
    fn nodes(&self) -> MutexGuard<'_, HashMap<NodeId, BTreeMap<GroupId, u64>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes one more; gives whether nobody was about to tell the node yet.
    fn note(&self, node: NodeId, group: GroupId) -> bool {
        let mut nodes = self.nodes();
        let is_first = !nodes.contains_key(&node);
        *nodes.entry(node).or_default().entry(group).or_default() += 1;
        is_first
    }

    /// What a node is to hear. When there is nothing, or it is no member any more, it is forgotten.
    fn due(&self, node: NodeId, is_member: bool) -> BTreeMap<GroupId, u64> {
        let mut nodes = self.nodes();
        let due = nodes
            .get(&node)
            .filter(|_| is_member)
            .cloned()
            .unwrap_or_default();
        if due.is_empty() {
            nodes.remove(&node);
        }
        due
    }

    /// A node has heard of so many. There may be more by now.
    fn told(&self, node: NodeId, group: GroupId, messages: u64) {
        if let Some(groups) = self.nodes().get_mut(&node) {
            let left = groups.remove(&group).unwrap_or(0).saturating_sub(messages);
            if left > 0 {
                groups.insert(group, left);
            }
        }
    }
}

impl Clustered {
    /// Subscribes to messages of a database.
    ///
    /// # Errors
    /// [`Error::UnknownDatabase`].
    pub(crate) async fn subscribe(
        self: &Arc<Self>,
        database: &DatabaseHandle,
        patterns: Vec<TopicPattern>,
    ) -> Result<Arc<Inbox>, Error> {
        self.group(database).await?;
        let (_, number) = self.find(database)?;
        let inbox = self
            .subscribers
            .broker
            .subscribe(DatabaseId::from(number), patterns);
        // It may have been deleted meanwhile.
        self.find(database)?;
        Ok(inbox)
    }

    /// Hands a message to all who subscribe to it, on whichever node; gives how many they are.
    pub(super) async fn publish(self: &Arc<Self>, group: &Group, message: Message) -> u64 {
        let here = self.deliver(group.id, &message);
        here + self.publish_to_others(group.id, message).await
    }

    /// Hands a message that an API of this node has published to those whom its database does not know: clients of this node,
    /// and of others. On a thread that may wait.
    pub(super) fn publish_and_wait(self: &Arc<Self>, group: GroupId, message: &Message) -> u64 {
        let here = self.deliver_to_clients(group, message);
        let (done, published) = sync_channel(1);
        let (cluster, message) = (Arc::clone(self), message.clone());
        self.runtime.spawn(async move {
            // Fails only if nobody waits any more.
            let _ = done.send(cluster.publish_to_others(group, message).await);
        });
        here + published.recv().unwrap_or(0)
    }

    async fn publish_to_others(self: &Arc<Self>, group: GroupId, message: Message) -> u64 {
        let told = self.ask_each_other(&Question::Publish { group, message }).await;
        let counts = told.into_iter().map(|(node, told)| match told {
            Some(Told::Count(count)) => count,
            _ => {
                if self.undelivered.note(node, group) {
                    self.runtime.spawn(tell_of_lost(Arc::downgrade(self), node));
                }
                0
            }
        });
        counts.sum()
    }

    /// Tells those who subscribe here that so many messages of a database did not come; gives how many they are.
    pub(super) fn lose_here(&self, group: GroupId, messages: u64) -> u64 {
        let here = self.groups.get(group).database();
        let told = here.map(|database| database.blocking().notify_messages_lost(messages));
        // It may be going just now.
        let by_apis = told.and_then(Result::ok).unwrap_or(0);
        by_apis
            + self
                .number(group)
                .map_or(0, |number| self.subscribers.broker.notify_lost(number, messages))
    }

    /// Hands a message to those who subscribe to it here.
    pub(super) fn deliver(&self, group: GroupId, message: &Message) -> u64 {
        let here = self.groups.get(group).database();
        let delivered = here.map(|database| database.blocking().deliver(message));
        // It may be going just now.
        let by_apis = delivered.and_then(Result::ok).unwrap_or(0);
        by_apis + self.deliver_to_clients(group, message)
    }

    fn deliver_to_clients(&self, group: GroupId, message: &Message) -> u64 {
        let number = self.number(group);
        number.map_or(0, |number| self.subscribers.broker.publish(number, message))
    }

    /// The number of the database that a group keeps.
    fn number(&self, group: GroupId) -> Option<DatabaseId> {
        let catalog = self.catalog().ok()?;
        let shard = catalog.meta.group(group)?.shard.as_ref()?;
        Some(shard.entry.id)
    }
}

/// Tells a node how many messages could not be handed to it, as soon as it answers.
async fn tell_of_lost(cluster: Weak<Clustered>, node: NodeId) {
    loop {
        sleep(TOLD_AGAIN_AFTER).await;
        let Some(cluster) = cluster.upgrade().filter(|cluster| !cluster.stop.is_cancelled()) else {
            return;
        };
        let is_member = cluster
            .member()
            .meta()
            .is_some_and(|meta| meta.nodes().contains_key(&node));
        let due = cluster.undelivered.due(node, is_member);
        if due.is_empty() {
            return;
        }
        for (group, messages) in due {
            let told = cluster.ask(node, &Question::Lose { group, messages }, None).await;
            if !matches!(told, Ok(Told::Count(_))) {
                break;
            }
            cluster.undelivered.told(node, group, messages);
        }
    }
}
