//! Delivers messages to subscribers on every node, including nodes without a replica of the database.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use std::sync::{Arc, Weak};
use std::time::Duration;

use pliantdb_cluster::NodeId;
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::sync::{Mutex, MutexGuard};
use pliantdb_core::{Error, GroupId, Inbox, Message, TopicPattern};
use pliantdb_storage::internal::{Broker, DatabaseId};
use tokio::time::sleep;

use super::ClusterNode;
use crate::cluster::router::rpc;

/// The delay between attempts to report lost messages to a node.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// The subscriptions of this node's clients.
#[derive(Default)]
pub(super) struct Subscribers {
    broker: Broker,
    /// The database numbers at the last sync.
    known: Mutex<BTreeSet<u32>>,
}

impl Subscribers {
    /// Ends the subscriptions to databases that were deleted.
    pub(super) fn close_deleted(&self, databases: BTreeSet<u32>) {
        let mut known = self.known.lock();
        for deleted in known.difference(&databases) {
            self.broker.close(Some(DatabaseId::from(*deleted)));
        }
        *known = databases;
    }

    pub(super) fn count(&self) -> u64 {
        self.broker.subscriptions()
    }

    pub(super) fn close(&self) {
        self.broker.close(None);
    }
}

/// Counts, per node and database, the undelivered messages that have not yet been reported to that node.
#[derive(Default)]
pub(super) struct Undelivered(Mutex<HashMap<NodeId, BTreeMap<GroupId, u64>>>);

impl Undelivered {
    fn nodes(&self) -> MutexGuard<'_, HashMap<NodeId, BTreeMap<GroupId, u64>>> {
        self.0.lock()
    }

    /// Counts an undelivered message. Returns whether the caller must start a reporting task for the node.
    fn record(&self, node: NodeId, group: GroupId) -> bool {
        let mut nodes = self.nodes();
        let is_first = !nodes.contains_key(&node);
        *nodes.entry(node).or_default().entry(group).or_default() += 1;
        is_first
    }

    /// The counts to report to a node. Removes the node's entry if there are none or it has left the cluster.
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

    /// Subtracts a reported count. More messages may have been lost since.
    fn reported(&self, node: NodeId, group: GroupId, messages: u64) {
        if let Some(groups) = self.nodes().get_mut(&node) {
            let left = groups.remove(&group).unwrap_or(0).saturating_sub(messages);
            if left > 0 {
                groups.insert(group, left);
            }
        }
    }
}

impl ClusterNode {
    pub(crate) async fn subscribe(
        self: &Arc<Self>,
        database: &DatabaseHandle,
        patterns: Vec<TopicPattern>,
    ) -> Result<Arc<Inbox>, Error> {
        let number = self.find(database).await?.entry.id;
        let inbox = self.subscribers.broker.subscribe(number, patterns);
        // The database may have been deleted concurrently.
        self.catalog()?.find(database)?;
        Ok(inbox)
    }

    /// Delivers a message to subscribers on all nodes, and returns their number.
    pub(super) async fn publish(self: &Arc<Self>, group: GroupId, message: Message) -> u64 {
        let local = self.deliver(group, &message);
        local + self.publish_to_others(group, message).await
    }

    pub(super) async fn publish_to_others(self: &Arc<Self>, group: GroupId, message: Message) -> u64 {
        let responses = self
            .router
            .peers
            .broadcast(&rpc::Publish { group, message })
            .await;
        let counts = responses.into_iter().map(|(node, response)| match response {
            Ok(count) => count,
            Err(_) => {
                if self.undelivered.record(node, group) {
                    self.runtime.spawn(report_lost(Arc::downgrade(self), node));
                }
                0
            }
        });
        counts.sum()
    }

    /// Notifies local subscribers that they missed messages, and returns their number.
    pub(super) fn notify_lost(&self, group: GroupId, messages: u64) -> u64 {
        let local = self.router.groups.get(group).database();
        let notified = local.map(|database| database.blocking().notify_messages_lost(messages));
        // The database may be closing.
        let by_apis = notified.and_then(Result::ok).unwrap_or(0);
        by_apis
            + self
                .number(group)
                .map_or(0, |number| self.subscribers.broker.notify_lost(number, messages))
    }

    /// Delivers a message to local subscribers.
    pub(super) fn deliver(&self, group: GroupId, message: &Message) -> u64 {
        let local = self.router.groups.get(group).database();
        let delivered = local.map(|database| database.blocking().deliver(message));
        // The database may be closing.
        let by_apis = delivered.and_then(Result::ok).unwrap_or(0);
        by_apis + self.deliver_to_clients(group, message)
    }

    pub(super) fn deliver_to_clients(&self, group: GroupId, message: &Message) -> u64 {
        let number = self.number(group);
        number.map_or(0, |number| self.subscribers.broker.publish(number, message))
    }

    fn number(&self, group: GroupId) -> Option<DatabaseId> {
        Some(self.catalog().ok()?.shard(group)?.entry.id)
    }
}

/// Reports undelivered messages to a node, retrying until it responds.
async fn report_lost(cluster: Weak<ClusterNode>, node: NodeId) {
    loop {
        sleep(REPORT_INTERVAL).await;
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
            if cluster
                .router
                .peers
                .call(node, &rpc::MessagesLost { group, messages })
                .await
                .is_err()
            {
                break;
            }
            cluster.undelivered.reported(node, group, messages);
        }
    }
}
