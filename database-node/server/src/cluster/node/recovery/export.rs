//! Exports: a snapshot of all shards of a database, which a client reads block by block.
//!
//! One replica of each shard holds a part. The export's id lists the parts, so the coordinating node keeps no state.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::future::{join_all, try_join_all};
use pliantdb_cluster::meta::{MAX_SHARDS, ShardMap};
use pliantdb_cluster::routing::Failure;
use pliantdb_cluster::wire::repair::DamageLevel;
use pliantdb_cluster::{Meta, Mode, NodeId};
use pliantdb_core::{Error, GroupId, Subslot, Timestamp, shorten};
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::recovery::SegmentLayout;
use pliantdb_storage::internal::recovery::protocol::{
    CallError, Export, ExportPage, HoldExport, Location, OpenExport, ReadExport,
};
use pliantdb_storage::internal::recovery::sealing::{BackupKey, encode_metadata, encrypt, seal};
use pliantdb_storage::internal::shard::{BlockPage, Bounds, ShardRead, ShardResponse};
use serde::{Deserialize, Serialize};

use super::description::{Source, node_name};
use super::{ClusterNode, Handled, NodeCall};
use crate::cluster::router::rpc::{self, OpenedPart, SealedPage};
use crate::cluster::router::{OpenSnapshot, Purpose, moved, now_ms};

/// A part pins disk space, so it expires unless the client reads or holds it.
const LEASE: Duration = Duration::from_secs(60);
/// Until a part is sealed, it records its shard's writes in memory.
const UNSEALED_LEASE: Duration = Duration::from_secs(10);

/// A part that this node holds.
pub(in crate::cluster::node) struct ExportPart {
    open: Arc<OpenSnapshot>,
    key: Option<BackupKey>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct PartId {
    slots: Range<Subslot>,
    node: NodeId,
    number: u64,
}

fn encode_id(parts: &[PartId]) -> Result<String, Error> {
    Ok(URL_SAFE_NO_PAD.encode(postcard::to_stdvec(parts).map_err(Error::invalid)?))
}

fn decode_id(id: &str) -> Result<Vec<PartId>, CallError> {
    let bytes = URL_SAFE_NO_PAD.decode(id).unwrap_or_default();
    let parts = postcard::from_bytes::<Vec<PartId>>(&bytes).ok();
    parts
        .filter(|parts| (1..=usize::from(MAX_SHARDS)).contains(&parts.len()))
        .ok_or_else(|| CallError::Refused(format!("id is {:?}; pass the id from open-export", shorten(id))))
}

fn expired() -> CallError {
    CallError::Gone("the export expired, or one of its nodes restarted".to_owned())
}

pub(super) fn seal_page(key: Option<&BackupKey>, page: BlockPage) -> Result<SealedPage, Error> {
    let sealed = if page.compressed.is_empty() {
        Vec::new()
    } else {
        encrypt(key, page.compressed).map_err(StorageError::from)?
    };
    Ok(SealedPage {
        sealed,
        bytes: page.bytes,
        next: page.next,
    })
}

/// The replicas of each shard in the order to try them, so that every node reads about as many shards.
fn choose_readers(
    meta: &Meta,
    map: &ShardMap,
    is_usable: impl Fn(NodeId, GroupId) -> bool,
) -> Vec<Vec<NodeId>> {
    // A shard's leader sees the write latency, and yields to it. The leader of all databases is spared instead.
    let prefers_leader = meta.mode() == Mode::Quorum;
    let mut parts = BTreeMap::<NodeId, usize>::new();
    let choose = |group: GroupId| {
        let Some(record) = meta.group(group) else {
            return Vec::new();
        };
        let mut nodes: Vec<NodeId> = meta
            .assigned_replicas(record)
            .map(|replica| replica.node())
            .collect();
        nodes.sort_by_cached_key(|node| {
            (
                !is_usable(*node, group),
                parts.get(node).copied(),
                (*node == record.leader) != prefers_leader,
            )
        });
        if let Some(first) = nodes.first() {
            *parts.entry(*first).or_default() += 1;
        }
        nodes
    };
    map.groups().map(choose).collect()
}

impl ClusterNode {
    pub(super) async fn open_export(&self, request: OpenExport) -> Handled<(Export, Vec<u8>)> {
        let source = self.source(request.database).await?;
        let key = self.open_key(request.key.as_ref()).await?;
        let damage = self.member().damage().await;
        let readers = choose_readers(&source.catalog.meta, &source.map, |node, group| {
            let mut damaged = damage.get(&node).into_iter().flat_map(|report| &report.replicas);
            (node == self.router.node || self.router.peers.is_connected(node))
                && !damaged.any(|(other, level)| *other == group && *level >= DamageLevel::Unreadable)
        });
        let shards = source.map.ranges().into_iter().zip(readers);
        let opened =
            join_all(shards.map(|((slots, group), nodes)| self.open_part(&request, group, slots, nodes)))
                .await;
        let parts: Vec<PartId> = opened.iter().flatten().map(|(part, _)| part.clone()).collect();
        let opened: Result<Vec<OpenedPart>, Failure> = opened
            .into_iter()
            .map(|part| part.map(|(_, opened)| opened))
            .collect();
        let sealed = match opened {
            Ok(opened) => self.seal_export(&source, &parts, &opened, key.as_ref()).await,
            Err(failure) => Err(failure.into()),
        };
        if sealed.is_err() {
            self.hold_parts(parts, true).await;
        }
        sealed
    }

    /// Opens a shard's part on the first of `nodes` that has a current replica.
    async fn open_part(
        &self,
        export: &OpenExport,
        group: GroupId,
        slots: Range<Subslot>,
        nodes: Vec<NodeId>,
    ) -> Result<(PartId, OpenedPart), Failure> {
        let (catalog, mut reasons) = (self.catalog()?, Vec::new());
        for node in nodes {
            let request = rpc::OpenExportPart {
                group,
                slots: slots.clone(),
                key: export.key.clone(),
            };
            match self.call_node(node, request).await {
                Ok(opened) => {
                    return Ok((
                        PartId {
                            slots,
                            node,
                            number: opened.number,
                        },
                        opened,
                    ));
                }
                Err(failure) => reasons.push(format!("{}: {failure}", node_name(&catalog.meta, node))),
            }
        }
        let shard = catalog.meta.shard_name(group).ok_or_else(moved)?;
        Err(Error::Unavailable(format!(
            "no replica could send database {shard} ({})",
            reasons.join("; ")
        ))
        .into())
    }

    /// Fixes all parts at one timestamp. Also returns the sealed metadata.
    async fn seal_export(
        &self,
        source: &Source,
        parts: &[PartId],
        opened: &[OpenedPart],
        key: Option<&BackupKey>,
    ) -> Handled<(Export, Vec<u8>)> {
        let bounds = opened
            .iter()
            .map(|part| part.bounds)
            .fold(Bounds::default(), Bounds::max);
        // The snapshot of an idle database is also from the present. The slowest clock moves no shard's clock ahead.
        let now = opened.iter().map(|part| part.now_ms).fold(now_ms(), u64::min);
        let at = bounds.last_write.max(Timestamp::at_millis(now));
        let mut sealing = Vec::new();
        for part in parts {
            sealing.push(self.call_node(
                part.node,
                rpc::SealExportPart {
                    number: part.number,
                    at,
                },
            ));
        }
        let mut metadata = try_join_all(sealing)
            .await?
            .into_iter()
            .next()
            .ok_or_else(moved)?;
        metadata.changes_from = metadata.changes_from.max(bounds.changes_from);
        if self.source(source.map.entry.id).await?.lineage != source.lineage {
            return Err(
                CallError::Unavailable("a forced failover interrupted the snapshot".to_owned()).into(),
            );
        }
        let locations = parts.iter().map(|part| Location {
            slots: part.slots.clone(),
            node: node_name(&source.catalog.meta, part.node),
        });
        let export = Export {
            id: encode_id(parts)?,
            at,
            lineage: source.lineage,
            parts: locations.collect(),
            layout: opened
                .iter()
                .map(|part| &part.layout)
                .fold(SegmentLayout::default(), SegmentLayout::followed_by),
            bytes: opened.iter().map(|part| part.bytes).sum(),
        };
        Ok((export, seal(key, &encode_metadata(&metadata)?)?))
    }

    pub(super) async fn read_export(&self, request: ReadExport) -> Handled<(ExportPage, Vec<u8>)> {
        let ReadExport { id, slot, after } = request;
        let part = decode_id(&id)?
            .into_iter()
            .find(|part| part.slots.contains(&slot));
        let PartId { node, number, .. } = part.ok_or_else(|| {
            CallError::Refused(format!(
                "slot is {slot}; choose a slot of one of the export's parts"
            ))
        })?;
        let page = match self
            .call_node(node, rpc::ReadExportPart { number, slot, after })
            .await
        {
            // The next export reads another replica.
            Err(Failure::Rejected(Error::Corrupt(reason))) => return Err(CallError::Gone(reason).into()),
            page => page?,
        };
        let SealedPage { sealed, bytes, next } = page.ok_or_else(expired)?;
        Ok((ExportPage { next, bytes }, sealed))
    }

    pub(super) async fn hold_export(&self, request: HoldExport) -> Handled<()> {
        let parts = decode_id(&request.id)?;
        for is_held in self.hold_parts(parts, request.release).await {
            // A part that cannot be released expires.
            if !request.release && !is_held? {
                return Err(expired().into());
            }
        }
        Ok(())
    }

    async fn hold_parts(&self, parts: Vec<PartId>, release: bool) -> Vec<Result<bool, Failure>> {
        let hold = |PartId { node, number, .. }: PartId| {
            self.call_node(node, rpc::HoldExportPart { number, release })
        };
        join_all(parts.into_iter().map(hold)).await
    }
}

impl NodeCall for rpc::OpenExportPart {
    async fn serve(self, node: &ClusterNode) -> Result<Self::Response, Failure> {
        let key = node.open_key(self.key.as_ref()).await?;
        let bytes = node.member().shard_size(self.group).await.unwrap_or_default();
        let database = node.current_replica(self.group, Some(self.slots)).await?;
        let group = node.router.groups.get(self.group);
        let open = node
            .router
            .replica(&group)
            .open_snapshot(&database, Purpose::Scan)
            .await?;
        let (bounds, layout) = (open.snapshot.bounds(), open.snapshot.layout());
        let number = node
            .exports
            .insert(Arc::new(ExportPart { open, key }), UNSEALED_LEASE)?;
        Ok(OpenedPart {
            number,
            bounds,
            now_ms: now_ms(),
            bytes,
            layout,
        })
    }
}

impl NodeCall for rpc::SealExportPart {
    async fn serve(self, node: &ClusterNode) -> Result<Self::Response, Failure> {
        let open = Arc::clone(&node.exports.get(self.number, UNSEALED_LEASE)?.open);
        let response = open
            .read(&node.router, self.at, Some(ShardRead::Metadata))
            .await?;
        node.exports.get(self.number, LEASE)?;
        match response {
            Some(ShardResponse::Metadata(metadata)) => Ok(metadata),
            _ => Err(Error::unexpected_response().into()),
        }
    }
}

impl NodeCall for rpc::ReadExportPart {
    async fn serve(self, node: &ClusterNode) -> Result<Self::Response, Failure> {
        let Self { number, slot, after } = self;
        let Ok(part) = node.exports.get(number, LEASE) else {
            return Ok(None);
        };
        let read = move || match part
            .open
            .snapshot
            .read(ShardRead::Block { slot, after }, usize::MAX)?
        {
            ShardResponse::Block(page) => seal_page(part.key.as_ref(), page),
            _ => Err(Error::unexpected_response()),
        };
        let page = node
            .router
            .handle
            .run_in_background(read)
            .await
            .ok_or(Error::Busy)??;
        Ok(Some(page))
    }
}

impl NodeCall for rpc::HoldExportPart {
    async fn serve(self, node: &ClusterNode) -> Result<Self::Response, Failure> {
        Ok(if self.release {
            node.exports.remove(self.number).is_some()
        } else {
            node.exports.get(self.number, LEASE).is_ok()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_id_round_trips_and_others_are_refused() {
        let parts = [0.into()..8.into(), 8.into()..16.into()].map(|slots| PartId {
            slots,
            node: NodeId::FIRST,
            number: u64::MAX,
        });
        let id = encode_id(&parts).unwrap();
        assert_eq!(decode_id(&id).unwrap(), parts);
        for invalid in ["", "AA", "not an id", id.get(..8).unwrap()] {
            assert!(
                matches!(decode_id(invalid), Err(CallError::Refused(_))),
                "{invalid}"
            );
        }
    }
}
