//! Sends each step of a short read to the fewest nodes: local replicas first, then the nodes that have most of the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use futures::future::try_join_all;
use pliantdb_cluster::NodeId;
use pliantdb_cluster::coordinator::Observer;
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::sync::Mutex;
use pliantdb_core::{Consistency, GroupId, Subslot, Timestamp};
use pliantdb_storage::internal::shard::{ShardRead, ShardResponse, Validity};

use super::ordering::position;
use super::work::unexpected;
use super::{ShardOutput, ShardWork};
use crate::cluster::router::{Router, rpc};
use crate::execution::executor::too_large;
use crate::execution::work::{Output, RequestOptions, Work};

/// The shards of one request.
pub(super) struct Shards {
    pub(super) router: Arc<Router>,
    pub(super) map: Arc<ShardMap>,
    ranges: Vec<(Range<Subslot>, GroupId)>,
    consistency: Consistency,
    /// Chooses among equally good nodes, alike in every step.
    preference: usize,
    /// A replica that has reached this timestamp has all that was acknowledged before the request.
    fresh_at: Mutex<BTreeMap<GroupId, Timestamp>>,
}

/// The positions of the reads that go to one node. A read without a node is routed as usual.
type Call = (Option<NodeId>, Vec<usize>);

/// Covers reads, given the nodes that can serve each.
fn cover(mut reads: Vec<(usize, BTreeSet<NodeId>)>, preference: usize) -> Vec<Call> {
    let mut calls = Vec::new();
    loop {
        let mut counts = BTreeMap::<NodeId, usize>::new();
        for node in reads.iter().flat_map(|(_, nodes)| nodes) {
            *counts.entry(*node).or_default() += 1;
        }
        let most = counts.values().copied().max().unwrap_or(0);
        counts.retain(|_, count| *count == most && most > 1);
        let Some(node) = counts.keys().nth(preference % counts.len().max(1)) else {
            calls.extend(reads.into_iter().map(|(position, _)| (None, vec![position])));
            return calls;
        };
        let served = reads.extract_if(.., |(_, nodes)| nodes.contains(node));
        calls.push((Some(*node), served.map(|(position, _)| position).collect()));
    }
}

impl Shards {
    pub(super) fn new(router: &Arc<Router>, map: Arc<ShardMap>, consistency: Consistency) -> Self {
        Self {
            router: Arc::clone(router),
            ranges: map.ranges(),
            map,
            consistency,
            preference: rand::random::<u16>().into(),
            fresh_at: Mutex::default(),
        }
    }

    fn calls(&self, reads: &[(GroupId, ShardRead)]) -> Result<Vec<Call>, Failure> {
        let (router, catalog) = (&self.router, self.router.catalog()?);
        let nodes = |(group, _): &(GroupId, ShardRead)| {
            let is_remote = reads.len() > 1 && !router.groups.get(*group).has_replica();
            let serving = is_remote.then(|| catalog.meta.serving_nodes(*group));
            serving
                .into_iter()
                .flatten()
                .filter(|node| router.peers.is_connected(*node))
                .collect()
        };
        Ok(cover(
            reads.iter().map(nodes).enumerate().collect(),
            self.preference,
        ))
    }

    fn slots(&self, group: GroupId) -> Range<Subslot> {
        let found = self.ranges.iter().find(|(_, other)| *other == group);
        found.map(|(slots, _)| slots.clone()).unwrap_or_default()
    }

    /// A later step on a shard needs no new read index.
    fn consistency(&self, group: GroupId) -> Consistency {
        match (self.consistency, self.fresh_at.lock().get(&group)) {
            (Consistency::Linearizable, Some(at)) => Consistency::AtLeast(position(&self.map, *at)),
            (consistency, _) => consistency,
        }
    }

    async fn call(
        &self,
        (node, positions): Call,
        reads: &[(GroupId, ShardRead)],
        at: Timestamp,
    ) -> Result<Vec<(usize, ShardOutput)>, Failure> {
        let work = |position: usize| ShardWork::Observe {
            read: reads[position].1.clone(),
            at,
        };
        let mut responses = Vec::new();
        if let Some(node) = node {
            let mut requests = Vec::new();
            for position in &positions {
                let group = reads[*position].0;
                let (work, options) = (
                    Work::Shard(Some(self.slots(group)), work(*position)),
                    RequestOptions::read(self.consistency(group)),
                );
                requests.push(rpc::encode(&rpc::Forward { group, work, options })?.into());
            }
            let batch = rpc::ForwardBatch { requests };
            responses = Box::pin(self.router.peers.call(node, &batch))
                .await
                .unwrap_or_default();
        }
        let (mut responses, mut outputs) = (responses.into_iter(), Vec::new());
        for position in positions {
            let group = reads[position].0;
            let output = match responses
                .next()
                .map(|bytes| rpc::decode_response::<rpc::Forward>(&bytes))
            {
                Some(Ok((Output::Shard(output), _))) => output,
                // The usual route has the retries, and reports a lasting failure.
                _ => {
                    Box::pin(self.router.call_shard(
                        (Some(self.slots(group)), group),
                        work(position),
                        self.consistency(group),
                    ))
                    .await?
                }
            };
            outputs.push((position, output));
        }
        Ok(outputs)
    }
}

impl Observer for Shards {
    async fn observe(
        &self,
        reads: &[(GroupId, ShardRead)],
        at: Timestamp,
    ) -> Result<Vec<(ShardResponse, Validity)>, Failure> {
        let calls = self
            .calls(reads)?
            .into_iter()
            .map(|call| self.call(call, reads, at));
        let outputs: BTreeMap<_, _> = try_join_all(calls).await?.into_iter().flatten().collect();
        let observed = |(position, output): (usize, _)| match output {
            ShardOutput::Observed(ShardResponse::TooLarge, _) => Err(too_large().into()),
            ShardOutput::Observed(response, validity) => {
                self.fresh_at
                    .lock()
                    .entry(reads[position].0)
                    .or_insert(validity.until);
                Ok((response, validity))
            }
            _ => Err(unexpected()),
        };
        outputs.into_iter().map(observed).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_go_to_the_nodes_that_serve_most() {
        let reads = [
            &[1, 2, 3][..],
            &[],
            &[2, 3, 4],
            &[5, 6],
            &[2, 3, 5],
            &[4, 6],
            &[7],
        ];
        let reads: Vec<_> = reads
            .iter()
            .map(|nodes| nodes.iter().copied().map(NodeId::new).collect())
            .enumerate()
            .collect();
        for (preference, first) in [(0, 2), (1, 3)] {
            let [first, second] = [first, 6].map(|node| Some(NodeId::new(node)));
            assert_eq!(
                cover(reads.clone(), preference),
                [
                    (first, vec![0, 2, 4]),
                    (second, vec![3, 5]),
                    (None, vec![1]),
                    (None, vec![6])
                ]
            );
        }
    }
}
