//! Promotes a successor before the leader of one-leader mode shuts down.
//!
//! The leader requests the same planned switch as `cluster promote`, so nothing is lost and nodes of earlier releases take
//! part. It does so before it announces its shutdown, because a switch moves no group to a node that has announced one and
//! could not be aborted then.

use std::time::Duration;

use pliantdb_cluster::meta::{MetaCommand, NodeState};
use pliantdb_cluster::{META, Meta, Mode, Node, NodeId};
use pliantdb_cluster_member::{Member, NodeStatus};
use pliantdb_storage::internal::StateStore;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Cluster;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for an eligible follower to appear: two election timeouts.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// An abort takes a little over three seconds if it has to wait out an unreachable meta voter.
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);
/// An open switch suspends automatic failover, so none is started with less time left than this.
const MIN_SWITCH_TIME: Duration = Duration::from_secs(4);
/// Followers report twice a second.
const MAX_REPORT_AGE: Duration = Duration::from_secs(2);
/// How many entries a successor may lag. It catches up during the switch.
const MAX_LAG: u64 = 4_096;

/// Why the leader keeps its databases.
#[derive(Debug, thiserror::Error)]
enum TransferError {
    #[error("no follower is reachable, healthy and caught up")]
    NoSuccessor,
    #[error("too little of shutdownTimeout is left for a switch; automatic failover will replace this node")]
    TooLate,
    #[error("the successor became unavailable, and the switch could not be aborted")]
    Stuck,
    #[error(
        "it did not finish within half of shutdownTimeout; an open switch resumes when this node restarts"
    )]
    Timeout,
}

impl Cluster {
    /// Makes another node the leader of one-leader mode, if this node is it. Returns within `budget`.
    pub(crate) async fn promote_successor(&self, budget: Duration) {
        let member = self.member();
        let Some(own) = member.node().filter(|_| member.handle().failure().is_none()) else {
            return;
        };
        let deadline = Instant::now() + budget;
        let result = timeout_at(deadline, transfer(member, own, deadline)).await;
        if let Err(reason) = result.unwrap_or(Err(TransferError::Timeout)) {
            tracing::warn!(%reason, "Leadership transfer failed; shutting down as the leader");
        }
    }
}

async fn transfer(member: &Member, own: NodeId, deadline: Instant) -> Result<(), TransferError> {
    let leading = Mode::OneLeader { leader: own };
    let needs_successor = |meta: &Meta| {
        let is_active = |node: &NodeId| {
            meta.nodes()
                .get(node)
                .is_some_and(|node| node.state == NodeState::Active)
        };
        let has_followers = meta.nodes().keys().any(|node| *node != own && is_active(node));
        has_followers && (meta.mode() == leading || meta.target_mode() == leading)
    };
    let mut search_deadline = Instant::now() + SEARCH_TIMEOUT;
    while let Some(meta) = member.meta().filter(|meta| needs_successor(meta)) {
        if meta.switch().is_some() {
            // An open switch to or from this node needs it to finish.
            search_deadline = Instant::now() + SEARCH_TIMEOUT;
        } else if meta.leased_leader().is_some() && Instant::now() + MIN_SWITCH_TIME > deadline {
            return Err(TransferError::TooLate);
        } else {
            let followers = eligible_followers(member, &meta, own).await;
            if !followers.is_empty() {
                // A follower that has just started needs a few seconds to prove its clock.
                search_deadline = Instant::now() + SEARCH_TIMEOUT;
            }
            match first_that_can_lead(member, &meta, followers).await {
                Some(successor) => promote(member, successor).await?,
                None if Instant::now() >= search_deadline => return Err(TransferError::NoSuccessor),
                None => {}
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// The best successor comes first.
async fn eligible_followers(member: &Member, meta: &Meta, own: NodeId) -> Vec<NodeStatus> {
    let mut followers = Vec::new();
    for node in member
        .status()
        .await
        .map(|status| status.nodes)
        .unwrap_or_default()
    {
        // A placement filter withholds a database from some nodes of a restored cluster.
        let holds_all = node.holds >= meta.shards().count();
        if node.node != own && holds_all && is_eligible(&node) && is_available(member, node.node).await {
            followers.push(node);
        }
    }
    // Promoting a meta voter needs no membership change in the meta group.
    let is_meta_voter = |node| meta.group(META).is_some_and(|group| group.voters.contains(&node));
    followers.sort_by_key(|node| (!is_meta_voter(node.node), node.lag));
    followers
}

async fn first_that_can_lead(member: &Member, meta: &Meta, followers: Vec<NodeStatus>) -> Option<NodeStatus> {
    for follower in followers {
        let node = follower.node;
        if meta.leased_leader().is_some() && !query_core(member, move |core| core.can_hold_lease(node)).await
        {
            continue;
        }
        // The request also detects a node that crashed after its last report.
        let is_full = timeout(PROBE_TIMEOUT, member.is_disk_full(node)).await;
        if is_full == Ok(false) && is_available(member, node).await {
            return Some(follower);
        }
    }
    None
}

fn is_eligible(node: &NodeStatus) -> bool {
    node.state == NodeState::Active
        && node.halted.is_empty()
        && node.silent.is_some_and(|age| age < MAX_REPORT_AGE)
        && node.lag.is_some_and(|lag| lag <= MAX_LAG)
}

/// Whether a node is connected and has not announced its shutdown. Both show sooner than missing reports.
async fn is_available(member: &Member, node: NodeId) -> bool {
    let peers = member.network().peers();
    let is_connected = peers
        .iter()
        .any(|peer| peer.node == node && peer.connected_to.is_some());
    is_connected && query_core(member, move |core| !core.is_shutting_down(node)).await
}

/// False if the node has stopped.
async fn query_core(member: &Member, check: impl FnOnce(&Node<StateStore>) -> bool + Send + 'static) -> bool {
    let handle = member.handle().clone();
    matches!(
        tokio::task::spawn_blocking(move || handle.inspect(check)).await,
        Ok(Ok(true))
    )
}

/// False while there is no meta leader to say so, as happens briefly in every switch.
async fn has_stopped_reporting(member: &Member, node: NodeId) -> bool {
    let nodes = member
        .status()
        .await
        .map(|status| status.nodes)
        .unwrap_or_default();
    let age = nodes
        .iter()
        .find(|other| other.node == node)
        .and_then(|node| node.silent);
    age.is_some_and(|age| age >= MAX_REPORT_AGE)
}

/// Runs one switch until it has finished, was refused or was aborted.
async fn promote(member: &Member, successor: NodeStatus) -> Result<(), TransferError> {
    tracing::info!(to = successor.name, "Transferring leadership before shutdown");
    let to = Mode::OneLeader {
        leader: successor.node,
    };
    let switch = async {
        match member.change_with_index(MetaCommand::Switch { to }).await {
            Ok((_, index)) => wait_for_switch(member, index).await,
            Err(error) => {
                tracing::warn!(%error, "The switch to a new leader was not started; retrying");
                sleep(RETRY_BACKOFF).await;
            }
        }
    };
    let successor_lost = async {
        while is_available(member, successor.node).await
            && !has_stopped_reporting(member, successor.node).await
        {
            sleep(4 * POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = switch => Ok(()),
        () = successor_lost => {
            tracing::warn!(to = successor.name, "The successor became unavailable; aborting the switch");
            timeout(ABORT_TIMEOUT, abort(member, to)).await.map_err(|_| TransferError::Stuck)
        }
    }
}

async fn abort(member: &Member, to: Mode) {
    // The switch may be committed and not yet applied on this node.
    sleep(POLL_INTERVAL).await;
    let open = member.meta().and_then(|meta| meta.switch());
    if let Some(open) = open.filter(|open| open.to == to) {
        // If this is refused, the switch has ended or is being aborted already.
        let _ = member.change(MetaCommand::AbortSwitch { switch: open.id }).await;
        wait_for_switch(member, 0).await;
    }
}

/// Waits until this node has applied the meta log up to `index` and no switch is open.
async fn wait_for_switch(member: &Member, index: u64) {
    let mut known = member.handle().meta_view();
    // Fails only if the node has stopped.
    let _ = known
        .wait_for(|known| {
            known.applied >= index && known.meta.as_ref().is_none_or(|meta| meta.switch().is_none())
        })
        .await;
}
