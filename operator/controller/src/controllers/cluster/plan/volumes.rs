//! Plans volume resizes. Pure.
//!
//! Kubernetes expands a volume when its PVC requests more. The claim template of a StatefulSet is immutable, so the
//! operator then deletes the StatefulSet without its pods and recreates it. A size that was never reached can be reverted.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::api::resource;
use kube::ResourceExt;
use pliant_crds::Quantity;

use crate::runtime::names;

/// The annotation with the size that the operator last requested for a PVC.
pub const REQUESTED_SIZE: &str = "pliantdb.dev/requested-size";
/// One mebibyte, in thousandths of a byte.
const MEBIBYTE: u128 = 1_000 << 20;

/// The changes that bring the volumes to the desired size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The PVCs that must request more.
    pub grow: Vec<String>,
    /// The PVCs whose unfinished expansion is reverted, with their new requests.
    pub lower: Vec<(String, Quantity)>,
    /// The PVCs that never got a volume of the old, larger size. Their requests are immutable, so they are recreated.
    pub discard: Vec<String>,
    /// Whether the StatefulSet must be recreated with another claim template.
    pub recreate_stateful_set: bool,
}

/// Plans the changes so that every volume has at least the size `desired`, and new ones get that size.
pub fn plan(desired: &Quantity, stateful_set: Option<&StatefulSet>, pvcs: &[PersistentVolumeClaim]) -> Plan {
    let Ok(size) = desired.milli() else {
        return Plan::default();
    };
    let template_size = stateful_set
        .and_then(claim_template)
        .and_then(requested)
        .and_then(milli);
    let mut plan = Plan {
        recreate_stateful_set: template_size.is_some_and(|old| old != size),
        ..Plan::default()
    };
    for pvc in pvcs {
        let Some(request) = requested(pvc).and_then(milli) else {
            continue;
        };
        let annotated = pvc.annotations().get(REQUESTED_SIZE);
        let annotated = annotated.and_then(|size| Quantity(size.clone()).milli().ok());
        // A request that was raised by hand is left alone.
        let is_reverted = request > size && [template_size, annotated].contains(&Some(request));
        if is_bound(pvc) && request < size {
            plan.grow.push(pvc.name_any());
        } else if is_bound(pvc) && is_reverted {
            let lowered = lowered_request(desired, pvc);
            plan.lower
                .extend(lowered.map(|lowered| (pvc.name_any(), lowered)));
        } else if is_reverted && is_empty(pvc) {
            plan.discard.push(pvc.name_any());
        }
    }
    plan
}

/// The request closest to `desired` that the API server accepts, if it is lower than the current one. A lowered request must
/// stay above the volume's capacity.
fn lowered_request(desired: &Quantity, pvc: &PersistentVolumeClaim) -> Option<Quantity> {
    let capacity = milli(capacity(pvc)?)?;
    let lowered = if desired.milli().ok()? > capacity {
        desired.clone()
    } else {
        Quantity(format!("{}Mi", capacity / MEBIBYTE + 1))
    };
    (lowered.milli().ok()? < milli(requested(pvc)?)?).then_some(lowered)
}

/// Whether the StatefulSet created the PVC, and it neither has nor refers to any data.
pub fn is_empty(pvc: &PersistentVolumeClaim) -> bool {
    let has_no_source = pvc.spec.as_ref().is_some_and(|spec| {
        spec.volume_name.is_none()
            && spec.selector.is_none()
            && spec.data_source.is_none()
            && spec.data_source_ref.is_none()
    });
    let instance = pvc.labels().get(names::INSTANCE_LABEL);
    has_no_source && instance.is_some_and(|cluster| names::is_of_cluster(pvc.labels(), cluster))
}

fn claim_template(stateful_set: &StatefulSet) -> Option<&PersistentVolumeClaim> {
    let templates = stateful_set.spec.as_ref()?.volume_claim_templates.as_ref()?;
    templates
        .iter()
        .find(|pvc| pvc.metadata.name.as_deref() == Some(names::DATA_VOLUME))
}

/// The size in the StatefulSet's claim template.
pub fn template_size(stateful_set: &StatefulSet) -> Option<Quantity> {
    requested_size(claim_template(stateful_set)?)
}

/// The size that a PVC requests.
pub fn requested_size(pvc: &PersistentVolumeClaim) -> Option<Quantity> {
    requested(pvc).map(|size| Quantity(size.0.clone()))
}

/// The size that a PVC's volume has.
pub fn capacity_size(pvc: &PersistentVolumeClaim) -> Option<Quantity> {
    capacity(pvc).map(|size| Quantity(size.0.clone()))
}

/// The storage class in the StatefulSet's claim template.
pub fn template_class(stateful_set: &StatefulSet) -> Option<&str> {
    claim_template(stateful_set)?
        .spec
        .as_ref()?
        .storage_class_name
        .as_deref()
}

/// The size that every volume has reached, but at most `desired`: a retained volume may be larger. Unbound PVCs, unfinished
/// expansions and capacity beyond the request do not count.
pub fn reached<'a>(
    desired: &Quantity,
    pvcs: impl Iterator<Item = &'a PersistentVolumeClaim>,
) -> Option<Quantity> {
    let sizes = pvcs
        .filter(|pvc| is_bound(pvc))
        .flat_map(|pvc| [requested(pvc), capacity(pvc)])
        .flatten();
    let (smallest, size) = sizes
        .filter_map(|size| Some((milli(size)?, size)))
        .min_by_key(|(milli, _)| *milli)?;
    Some(if Some(smallest) >= desired.milli().ok() {
        desired.clone()
    } else {
        Quantity(size.0.clone())
    })
}

/// Replaces the cached copy of a PVC that was just updated.
pub fn replace(pvcs: &mut [PersistentVolumeClaim], changed: PersistentVolumeClaim) {
    if let Some(cached) = pvcs
        .iter_mut()
        .find(|pvc| pvc.metadata.name == changed.metadata.name)
    {
        *cached = changed;
    }
}

/// Whether a volume is smaller than both its PVC's request and `desired`.
pub fn is_growing(desired: &Quantity, pvc: &PersistentVolumeClaim) -> bool {
    let target = requested(pvc).and_then(milli).min(desired.milli().ok());
    capacity(pvc)
        .and_then(milli)
        .is_some_and(|capacity| Some(capacity) < target)
}

/// Describes an expansion in progress.
pub fn growth(pvc: &PersistentVolumeClaim) -> Option<String> {
    let (name, from, to) = (pvc.name_any(), &capacity(pvc)?.0, &requested(pvc)?.0);
    let pending = condition(pvc, &["FileSystemResizePending"]).map(|message| format!(": {message}"));
    Some(format!(
        "expanding the PVC {name} from {from} to {to}{}",
        pending.unwrap_or_default()
    ))
}

/// The storage driver's error, if the PVC's status has one.
pub fn expansion_error(pvc: &PersistentVolumeClaim) -> Option<String> {
    condition(pvc, &["ControllerResizeError", "NodeResizeError"]).or_else(|| {
        let state = pvc
            .status
            .as_ref()?
            .allocated_resource_statuses
            .as_ref()?
            .get("storage")?;
        state.ends_with("Infeasible").then(|| state.clone())
    })
}

/// The message of the first true condition of these types.
fn condition(pvc: &PersistentVolumeClaim, types: &[&str]) -> Option<String> {
    let mut conditions = pvc.status.as_ref()?.conditions.as_ref()?.iter();
    let found = conditions.find(|found| found.status == "True" && types.contains(&found.type_.as_str()))?;
    Some(found.message.clone().unwrap_or_else(|| found.type_.clone()))
}

fn capacity(pvc: &PersistentVolumeClaim) -> Option<&resource::Quantity> {
    pvc.status.as_ref()?.capacity.as_ref()?.get("storage")
}

pub fn is_bound(pvc: &PersistentVolumeClaim) -> bool {
    pvc.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound")
}

fn requested(pvc: &PersistentVolumeClaim) -> Option<&resource::Quantity> {
    pvc.spec
        .as_ref()?
        .resources
        .as_ref()?
        .requests
        .as_ref()?
        .get("storage")
}

fn milli(quantity: &resource::Quantity) -> Option<u128> {
    Quantity(quantity.0.clone()).milli().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pvc(name: &str, requested: &str, actual: &str) -> PersistentVolumeClaim {
        serde_json::from_value(json!({
            "metadata": {"name": name},
            "spec": {"resources": {"requests": {"storage": requested}}},
            "status": {"phase": "Bound", "capacity": {"storage": actual}}
        }))
        .expect("a claim")
    }

    fn stateful_set(size: &str) -> StatefulSet {
        serde_json::from_value(json!({
            "metadata": {"name": "shop"},
            "spec": {
                "selector": {}, "template": {},
                "volumeClaimTemplates": [
                    {"metadata": {"name": "data"}, "spec": {"resources": {"requests": {"storage": size}}}}
                ]
            }
        }))
        .expect("a StatefulSet")
    }

    fn size(text: &str) -> Quantity {
        Quantity(text.into())
    }

    #[test]
    fn equal_sizes_in_different_notation_need_no_change() {
        let plan = plan(
            &size("1024Mi"),
            Some(&stateful_set("1Gi")),
            &[pvc("data-shop-0", "1Gi", "1Gi")],
        );
        assert_eq!(plan, Plan::default());
    }

    #[test]
    fn smaller_pvcs_grow_and_the_stateful_set_is_recreated() {
        let pvcs = [pvc("data-shop-0", "1Gi", "1Gi"), pvc("data-shop-1", "2Gi", "2Gi")];
        let plan = plan(&size("2Gi"), Some(&stateful_set("1Gi")), &pvcs);
        assert_eq!(
            plan,
            Plan {
                grow: vec!["data-shop-0".into()],
                recreate_stateful_set: true,
                ..Plan::default()
            }
        );
    }

    #[test]
    fn a_larger_volume_of_an_earlier_cluster_is_kept() {
        let pvcs = [pvc("data-shop-0", "5Gi", "5Gi")];
        assert_eq!(
            plan(&size("1Gi"), Some(&stateful_set("1Gi")), &pvcs),
            Plan::default()
        );
        assert_eq!(reached(&size("1Gi"), pvcs.iter()), Some(size("1Gi")));
    }

    #[test]
    fn unbound_pvc_is_neither_expanded_nor_counted() {
        let mut waiting = pvc("data-shop-0", "100Ti", "0");
        waiting.status = None;
        let pvcs = [waiting];
        assert_eq!(plan(&size("200Ti"), None, &pvcs), Plan::default());
        assert_eq!(reached(&size("1Gi"), pvcs.iter()), None);
    }

    #[test]
    fn unsupported_size_notation_is_ignored() {
        let pvcs = [pvc("data-shop-0", "1e9", "1e9")];
        assert_eq!(plan(&size("2Gi"), None, &pvcs), Plan::default());
        assert_eq!(reached(&size("1Gi"), pvcs.iter()), None);
    }

    #[test]
    fn growth_is_reported_until_the_desired_size_is_reached() {
        let unfinished = pvc("data-shop-0", "2Gi", "1Gi");
        assert!(is_growing(&size("2Gi"), &unfinished));
        assert_eq!(
            growth(&unfinished).as_deref(),
            Some("expanding the PVC data-shop-0 from 1Gi to 2Gi")
        );
        assert!(!is_growing(&size("1Gi"), &unfinished), "reverted");
        assert!(
            !is_growing(&size("4Gi"), &pvc("data-shop-0", "2Gi", "2Gi")),
            "refused"
        );
    }

    #[test]
    fn unfinished_expansion_can_be_reverted() {
        let pvcs = [pvc("data-shop-0", "100Ti", "100Gi")];
        assert_eq!(reached(&size("100Ti"), pvcs.iter()), Some(size("100Gi")));
        let lowered = |desired: &str| plan(&size(desired), Some(&stateful_set("100Ti")), &pvcs).lower;
        assert_eq!(lowered("200Gi"), [("data-shop-0".into(), size("200Gi"))]);
        assert_eq!(lowered("100Gi"), [("data-shop-0".into(), size("102401Mi"))]);
        assert_eq!(lowered("100Ti"), []);
    }

    #[test]
    fn only_requests_of_the_operator_are_lowered_and_only_once() {
        let lowered = |request: &str, annotation: Option<&str>| {
            let mut pvc = pvc("data-shop-0", request, "1Gi");
            pvc.annotations_mut()
                .extend(annotation.map(|size| (REQUESTED_SIZE.into(), size.into())));
            plan(&size("1Gi"), Some(&stateful_set("1Gi")), &[pvc]).lower.len()
        };
        assert_eq!(lowered("5Gi", Some("5120Mi")), 1);
        assert_eq!(lowered("5Gi", None), 0);
        assert_eq!(lowered("5Gi", Some("1Gi")), 0);
        assert_eq!(lowered("1025Mi", Some("1025Mi")), 0);
    }

    #[test]
    fn only_empty_pvcs_are_discarded() {
        let discarded = |labels, field: &str, value| {
            let mut pvc = json!({
                "metadata": {"name": "data-shop-0", "labels": labels},
                "spec": {"resources": {"requests": {"storage": "100Ti"}}}
            });
            pvc["spec"][field] = value;
            let pvcs = [serde_json::from_value(pvc).expect("a claim")];
            plan(&size("1Gi"), Some(&stateful_set("100Ti")), &pvcs)
                .discard
                .len()
        };
        let own = || json!(names::labels("shop"));
        assert_eq!(discarded(own(), "volumeMode", json!("Filesystem")), 1);
        assert_eq!(discarded(json!({}), "volumeMode", json!("Filesystem")), 0);
        assert_eq!(discarded(own(), "volumeName", json!("pv-1")), 0);
        assert_eq!(
            discarded(
                own(),
                "dataSource",
                json!({"kind": "VolumeSnapshot", "name": "s"})
            ),
            0
        );
    }
}
