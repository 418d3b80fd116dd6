//! Joining a cluster: a node repeats its join request until it is assigned an id.

use std::time::Duration;

use pliantdb_storage::internal::store::{OrderedStore, StoreError};

use crate::ids::{EntryId, NodeId};
use crate::log::{self, Identity};
use crate::meta::{META, MetaCommand, MetaOutcome, MetaRejection};
use crate::node::{Event, Node};
use crate::timing::{Instant, Now};
use crate::wire::{Join, Message, Peer};

const JOIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The cluster that this node belongs to, or its attempt to join one.
pub(in crate::node) struct JoinState {
    identity: Option<Identity>,
    request: Option<JoinRequest>,
}

/// The request that a node repeats until it is admitted.
struct JoinRequest {
    token: u128,
    seeds: Vec<Peer>,
    requested_at: Option<Instant>,
}

impl JoinState {
    pub(in crate::node) fn new(identity: Option<Identity>) -> Self {
        Self {
            identity,
            request: None,
        }
    }

    pub(in crate::node) fn identity(&self) -> Option<Identity> {
        self.identity
    }

    /// The sender address of this node's envelopes.
    pub(in crate::node) fn address(&self) -> Option<Peer> {
        let joiner = || self.request.as_ref().map(|request| Peer::Joiner(request.token));
        self.identity
            .map(|identity| Peer::Node(identity.node))
            .or_else(joiner)
    }
}

impl<L: OrderedStore> Node<L> {
    /// Sends join requests to the seed nodes until the node is admitted.
    pub fn join(&mut self, token: u128, seeds: Vec<Peer>) {
        self.join_state.request = Some(JoinRequest {
            token,
            seeds,
            requested_at: None,
        });
    }

    /// Persists this node's identity.
    pub(super) fn become_member(&mut self, identity: Identity) -> Result<(), StoreError> {
        log::put_identity(self.batch(), identity)?;
        self.join_state.identity = Some(identity);
        self.event(Event::Joined(identity.node));
        Ok(())
    }

    pub(in crate::node) fn tick_joining(&mut self, now: Now) {
        let (None, Some(joining)) = (self.join_state.identity, &mut self.join_state.request) else {
            return;
        };
        if joining
            .requested_at
            .is_some_and(|requested_at| now.monotonic.since(requested_at) < JOIN_RETRY_INTERVAL)
        {
            return;
        }
        joining.requested_at = Some(now.monotonic);
        let (token, seeds) = (joining.token, joining.seeds.clone());
        for seed in seeds {
            let join = Join {
                name: self.settings.name.clone(),
                token,
                attributes: self.settings.attributes.clone(),
                apply_version: self.settings.apply_version,
            };
            self.send_to(seed, Message::Join(join));
        }
    }

    /// Handles a join request. The meta leader decides, and any other node forwards it.
    pub(in crate::node) fn handle_join(&mut self, from: Peer, join: Join) {
        let joiner = Peer::Joiner(join.token);
        if !self.is_supervisor() {
            let leader = self.leader(META);
            // Forward only once, or two nodes that consider each other the leader would loop forever.
            if let (Some(leader), Peer::Joiner(_)) = (leader, from) {
                self.send_to(Peer::Node(leader), Message::Join(join));
            }
            return;
        }
        let known = self.meta().and_then(|meta| {
            let mut nodes = meta.nodes().iter();
            nodes
                .find(|(_, node)| node.token == join.token)
                .map(|(id, _)| *id)
        });
        if let Some(node) = known {
            return self.reply_to_join(joiner, Ok(node));
        }
        if let Some(reason) = self.meta().and_then(|meta| meta.join_refusal(&join.attributes)) {
            return self.reply_to_join(joiner, Err(reason));
        }
        let command = MetaCommand::AddNode {
            name: join.name,
            token: join.token,
            attributes: join.attributes,
            apply_version: join.apply_version,
        };
        if let Some(at) = self.propose_change(command) {
            self.supervision.add_joiner(at.index, joiner);
        }
    }

    fn reply_to_join(&mut self, joiner: Peer, node: Result<NodeId, String>) {
        let Some(cluster) = self.cluster() else {
            return;
        };
        self.send_to(joiner, Message::Joined { cluster, node });
    }

    /// Responds to the joining node that waits for this entry, if any.
    pub(in crate::node) fn complete_join(
        &mut self,
        at: EntryId,
        outcome: &Result<MetaOutcome, MetaRejection>,
    ) {
        let Some(joiner) = self.supervision.take_joiner(at.index) else {
            return;
        };
        match outcome {
            Ok(MetaOutcome::Node(node)) => self.reply_to_join(joiner, Ok(*node)),
            Err(rejection) => self.reply_to_join(joiner, Err(rejection.to_string())),
            // Another leader overwrote the entry. The joining node retries.
            Ok(_) => {}
        }
    }

    pub(in crate::node) fn handle_join_response(&mut self, cluster: u128, node: Result<NodeId, String>) {
        if self.join_state.identity.is_some() || self.join_state.request.is_none() {
            return;
        }
        match node {
            Ok(node) => {
                if let Err(error) = self.become_member(Identity { cluster, node }) {
                    self.log_failed(&error);
                }
                self.join_state.request = None;
            }
            Err(reason) => self.event(Event::CannotJoin(reason)),
        }
    }
}
