//! Follows an expansion of a group's volumes, and finds out whether they can grow further.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use pliant_sizing::{Volume, Volumes};
use pliantdb_core::admin::capacity::CapacityStatus;

use super::record::Expansion;
use super::size::{GroupSize, bytes};
use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::plan::volumes;
use crate::runtime::names;

/// An expansion that takes longer is stuck.
const TIMEOUT: SignedDuration = SignedDuration::from_mins(10);
/// For this long after an expansion, the nodes may still report the old size.
const REPORT_DELAY: SignedDuration = SignedDuration::from_secs(35);

impl GroupSize {
    /// The member's PVC with the least capacity. One that no pod mounts would never finish an expansion.
    fn smallest_pvc<'a>(&self, observed: &'a Observed) -> Option<(u64, &'a PersistentVolumeClaim)> {
        let is_member = |pvc: &&PersistentVolumeClaim| {
            let ordinal = names::pod_of_pvc(&pvc.name_any()).and_then(|pod| names::ordinal(pod, &self.set));
            ordinal.is_some_and(|ordinal| ordinal < self.record.members())
        };
        let pvcs = observed.sets.get(&self.set)?.pvcs.iter().filter(is_member);
        let capacities = pvcs.filter_map(|pvc| Some((bytes(&volumes::capacity_size(pvc)?), pvc)));
        capacities.min_by_key(|(capacity, _)| *capacity)
    }

    /// Notes the start and the end of an expansion, also of one that the spec asks for.
    pub fn track_expansion(&mut self, observed: &Observed, now: Timestamp) {
        let smallest = self.smallest_pvc(observed).map(|(capacity, _)| capacity);
        let short = smallest.filter(|capacity| *capacity < bytes(&self.record.volume_size));
        self.record.expansion = match (self.record.expansion, short) {
            (Some(running), Some(_)) if running.finished.is_none() => Some(running),
            (_, Some(from)) => Some(Expansion {
                from,
                since: now,
                finished: None,
            }),
            (Some(expansion), None) => {
                let finished = expansion.finished.unwrap_or(now);
                (now.duration_since(finished) < REPORT_DELAY).then_some(Expansion {
                    finished: Some(finished),
                    ..expansion
                })
            }
            (None, None) => None,
        };
    }

    /// Also returns why they cannot grow to `max_size`.
    pub fn volumes(
        &self,
        observed: &Observed,
        status: &CapacityStatus,
        max_size: Option<u64>,
        now: Timestamp,
    ) -> (Volumes, Option<String>) {
        let (wanted, smallest) = (bytes(&self.record.volume_size), self.smallest_pvc(observed));
        let capacity = smallest.map_or(wanted, |(capacity, _)| capacity);
        let measured = Vec::from_iter(self.nodes_in(status).filter_map(Volume::of));
        // The request is sent after the reconciliation that notes the start has decided.
        let running = self
            .record
            .expansion
            .filter(|it| it.finished.is_none() && it.since < now);
        let failure = running.zip(smallest).and_then(|(expansion, (_, pvc))| {
            let state = if volumes::requested_size(pvc).is_some_and(|request| bytes(&request) < wanted) {
                "was refused; see the Degraded condition"
            } else if now.duration_since(expansion.since) > TIMEOUT || volumes::expansion_error(pvc).is_some()
            {
                "is stuck; see its events"
            } else {
                return None;
            };
            Some(format!("the expansion of the PVC {} {state}", pvc.name_any()))
        });
        let pvcs = observed.sets.get(&self.set).into_iter().flat_map(|set| &set.pvcs);
        let sizes = pvcs.flat_map(|pvc| [volumes::capacity_size(pvc), volumes::requested_size(pvc)]);
        let largest = sizes.flatten().map(|size| bytes(&size)).fold(wanted, u64::max);
        let is_shared = measured.iter().any(|volume| volume.disk.size_bytes > 2 * largest);
        let shared = is_shared.then(|| {
            format!("the storage class of {} does not enforce the size of volumes, so their use adds neither space nor nodes", self.set)
        });
        let obstacle = failure.or(shared);
        let size = self.record.expansion.map_or(capacity, |expansion| expansion.from);
        let volumes = Volumes {
            size,
            max_size: if obstacle.is_some() {
                size
            } else {
                max_size.unwrap_or(0).max(wanted).max(size)
            },
            is_shared,
            measured,
        };
        (volumes, obstacle)
    }
}
