//! How the volumes are resized. Pure.
//!
//! Kubernetes expands a volume when its PVC requests more. The claim template of a StatefulSet is immutable, so the
//! operator then deletes the StatefulSet without its pods and recreates it. A size that was never reached can be reverted.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::api::resource;
use kube::ResourceExt;
use pliant_crds::Quantity;

use super::names;

/// The annotation with the size that the operator last requested for a PVC.
pub const REQUESTED_SIZE: &str = "pliantdb.dev/requested-size";
/// One mebibyte, in thousandths of a byte.
const MEBIBYTE: u128 = 1_000 << 20;

/// What is to be done about the volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The PVCs that must request more.
    pub grow: Vec<String>,
    /// The PVCs whose unfinished expansion is reverted, with their new requests.
    pub lower: Vec<(String, Quantity)>,
    /// The PVCs that never got a volume of the old, larger size. Their requests are immutable, so they are recreated.
    pub discard: Vec<String>,
    /// Whether the StatefulSet must be recreated with another claim template.
    pub remake_stateful_set: bool,
}

/// What is to be done so that every volume has at least the size `desired`, and new ones get that size.
pub fn plan(
    desired: &Quantity,
    stateful_set: Option<&StatefulSet>,
    claims: &[PersistentVolumeClaim],
) -> Plan {
    let Ok(size) = desired.milli() else {
        return Plan::default();
    };
    let template_size = stateful_set
        .and_then(claim_template)
        .and_then(requested)
        .and_then(milli);
    let mut plan = Plan {
        remake_stateful_set: template_size.is_some_and(|old| old != size),
        ..Plan::default()
    };
    for claim in claims {
        let Some(request) = requested(claim).and_then(milli) else {
            continue;
        };
        let annotated = claim.annotations().get(REQUESTED_SIZE);
        let annotated = annotated.and_then(|size| Quantity(size.clone()).milli().ok());
        // A request that was raised by hand is left alone.
        let is_reverted = request > size && [template_size, annotated].contains(&Some(request));
        if is_bound(claim) && request < size {
            plan.grow.push(claim.name_any());
        } else if is_bound(claim) && is_reverted {
            let lowered = lowered_request(desired, claim);
            plan.lower
                .extend(lowered.map(|lowered| (claim.name_any(), lowered)));
        } else if is_reverted && is_empty(claim) {
            plan.discard.push(claim.name_any());
        }
    }
    plan
}

/// The request closest to `desired` that the API server accepts, if it is lower than the current one. A lowered request must
/// stay above the volume's capacity.
fn lowered_request(desired: &Quantity, claim: &PersistentVolumeClaim) -> Option<Quantity> {
    let capacity = milli(capacity(claim)?)?;
    let lowered = match desired.milli().ok()? > capacity {
        true => desired.clone(),
        false => Quantity(format!("{}Mi", capacity / MEBIBYTE + 1)),
    };
    (lowered.milli().ok()? < milli(requested(claim)?)?).then_some(lowered)
}

/// Whether the StatefulSet created the PVC, and it neither has nor refers to any data.
pub fn is_empty(claim: &PersistentVolumeClaim) -> bool {
    let has_no_source = claim.spec.as_ref().is_some_and(|spec| {
        spec.volume_name.is_none()
            && spec.selector.is_none()
            && spec.data_source.is_none()
            && spec.data_source_ref.is_none()
    });
    let instance = claim.labels().get(names::INSTANCE_LABEL);
    has_no_source && instance.is_some_and(|cluster| names::is_of_cluster(claim.labels(), cluster))
}

fn claim_template(stateful_set: &StatefulSet) -> Option<&PersistentVolumeClaim> {
    let templates = stateful_set.spec.as_ref()?.volume_claim_templates.as_ref()?;
    templates
        .iter()
        .find(|claim| claim.metadata.name.as_deref() == Some(names::DATA_VOLUME))
}

/// The size in the StatefulSet's claim template.
pub fn template_size(stateful_set: &StatefulSet) -> Option<Quantity> {
    requested(claim_template(stateful_set)?).map(|size| Quantity(size.0.clone()))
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
    claims: impl Iterator<Item = &'a PersistentVolumeClaim>,
) -> Option<Quantity> {
    let sizes = claims
        .filter(|claim| is_bound(claim))
        .flat_map(|claim| [requested(claim), capacity(claim)])
        .flatten();
    let (smallest, size) = sizes
        .filter_map(|size| Some((milli(size)?, size)))
        .min_by_key(|(milli, _)| *milli)?;
    Some(match Some(smallest) >= desired.milli().ok() {
        true => desired.clone(),
        false => Quantity(size.0.clone()),
    })
}

/// Puts a claim that has changed in the place of what was known of it.
pub fn replace(claims: &mut [PersistentVolumeClaim], changed: PersistentVolumeClaim) {
    if let Some(place) = claims
        .iter_mut()
        .find(|claim| claim.metadata.name == changed.metadata.name)
    {
        *place = changed;
    }
}

/// Whether a volume is smaller than both its PVC's request and `desired`.
pub fn is_growing(desired: &Quantity, claim: &PersistentVolumeClaim) -> bool {
    let target = requested(claim).and_then(milli).min(desired.milli().ok());
    capacity(claim)
        .and_then(milli)
        .is_some_and(|capacity| Some(capacity) < target)
}

/// Describes an expansion in progress.
pub fn growth(claim: &PersistentVolumeClaim) -> Option<String> {
    let (name, from, to) = (claim.name_any(), &capacity(claim)?.0, &requested(claim)?.0);
    let pending = condition(claim, &["FileSystemResizePending"]).map(|message| format!(": {message}"));
    Some(format!(
        "the volume {name} grows from {from} to {to}{}",
        pending.unwrap_or_default()
    ))
}

/// The storage driver's error, if the PVC's status has one.
pub fn expansion_error(claim: &PersistentVolumeClaim) -> Option<String> {
    condition(claim, &["ControllerResizeError", "NodeResizeError"]).or_else(|| {
        let state = claim
            .status
            .as_ref()?
            .allocated_resource_statuses
            .as_ref()?
            .get("storage")?;
        state.ends_with("Infeasible").then(|| state.clone())
    })
}

/// The message of the first true condition of these types.
fn condition(claim: &PersistentVolumeClaim, types: &[&str]) -> Option<String> {
    let mut conditions = claim.status.as_ref()?.conditions.as_ref()?.iter();
    let found = conditions.find(|found| found.status == "True" && types.contains(&found.type_.as_str()))?;
    Some(found.message.clone().unwrap_or_else(|| found.type_.clone()))
}

fn capacity(claim: &PersistentVolumeClaim) -> Option<&resource::Quantity> {
    claim.status.as_ref()?.capacity.as_ref()?.get("storage")
}

/// Whether there is a volume for a claim.
pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound")
}

fn requested(claim: &PersistentVolumeClaim) -> Option<&resource::Quantity> {
    claim
        .spec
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

    fn claim(name: &str, requested: &str, has: &str) -> PersistentVolumeClaim {
        serde_json::from_value(json!({
            "metadata": {"name": name},
            "spec": {"resources": {"requests": {"storage": requested}}},
            "status": {"phase": "Bound", "capacity": {"storage": has}}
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
    fn nothing_happens_while_sizes_agree_whatever_their_notation() {
        let plan = plan(
            &size("1024Mi"),
            Some(&stateful_set("1Gi")),
            &[claim("data-shop-0", "1Gi", "1Gi")],
        );
        assert_eq!(plan, Plan::default());
    }

    #[test]
    fn smaller_claims_grow_and_the_stateful_set_is_made_anew() {
        let claims = [
            claim("data-shop-0", "1Gi", "1Gi"),
            claim("data-shop-1", "2Gi", "2Gi"),
        ];
        let plan = plan(&size("2Gi"), Some(&stateful_set("1Gi")), &claims);
        assert_eq!(
            plan,
            Plan {
                grow: vec!["data-shop-0".into()],
                remake_stateful_set: true,
                ..Plan::default()
            }
        );
    }

    #[test]
    fn a_larger_volume_of_an_earlier_cluster_is_kept() {
        let claims = [claim("data-shop-0", "5Gi", "5Gi")];
        assert_eq!(
            plan(&size("1Gi"), Some(&stateful_set("1Gi")), &claims),
            Plan::default()
        );
        assert_eq!(reached(&size("1Gi"), claims.iter()), Some(size("1Gi")));
    }

    #[test]
    fn a_claim_without_a_volume_does_not_grow_and_binds_nobody() {
        let mut waiting = claim("data-shop-0", "100Ti", "0");
        waiting.status = None;
        let claims = [waiting];
        assert_eq!(plan(&size("200Ti"), None, &claims), Plan::default());
        assert_eq!(reached(&size("1Gi"), claims.iter()), None);
    }

    #[test]
    fn sizes_in_a_notation_that_is_not_ours_are_left_alone() {
        let claims = [claim("data-shop-0", "1e9", "1e9")];
        assert_eq!(plan(&size("2Gi"), None, &claims), Plan::default());
        assert_eq!(reached(&size("1Gi"), claims.iter()), None);
    }

    #[test]
    fn growth_is_reported_until_the_desired_size_is_reached() {
        let unfinished = claim("data-shop-0", "2Gi", "1Gi");
        assert!(is_growing(&size("2Gi"), &unfinished));
        assert_eq!(
            growth(&unfinished).as_deref(),
            Some("the volume data-shop-0 grows from 1Gi to 2Gi")
        );
        assert!(!is_growing(&size("1Gi"), &unfinished), "reverted");
        assert!(
            !is_growing(&size("4Gi"), &claim("data-shop-0", "2Gi", "2Gi")),
            "refused"
        );
    }

    #[test]
    fn unfinished_expansion_can_be_reverted() {
        let claims = [claim("data-shop-0", "100Ti", "100Gi")];
        assert_eq!(reached(&size("100Ti"), claims.iter()), Some(size("100Gi")));
        let lowered = |desired: &str| plan(&size(desired), Some(&stateful_set("100Ti")), &claims).lower;
        assert_eq!(lowered("200Gi"), [("data-shop-0".into(), size("200Gi"))]);
        assert_eq!(lowered("100Gi"), [("data-shop-0".into(), size("102401Mi"))]);
        assert_eq!(lowered("100Ti"), []);
    }

    #[test]
    fn only_requests_of_the_operator_are_lowered_and_only_once() {
        let lowered = |request: &str, annotation: Option<&str>| {
            let mut claim = claim("data-shop-0", request, "1Gi");
            claim
                .annotations_mut()
                .extend(annotation.map(|size| (REQUESTED_SIZE.into(), size.into())));
            plan(&size("1Gi"), Some(&stateful_set("1Gi")), &[claim])
                .lower
                .len()
        };
        assert_eq!(lowered("5Gi", Some("5120Mi")), 1);
        assert_eq!(lowered("5Gi", None), 0);
        assert_eq!(lowered("5Gi", Some("1Gi")), 0);
        assert_eq!(lowered("1025Mi", Some("1025Mi")), 0);
    }

    #[test]
    fn only_claims_without_any_data_are_discarded() {
        let discarded = |labels, field: &str, value| {
            let mut claim = json!({
                "metadata": {"name": "data-shop-0", "labels": labels},
                "spec": {"resources": {"requests": {"storage": "100Ti"}}}
            });
            claim["spec"][field] = value;
            let claims = [serde_json::from_value(claim).expect("a claim")];
            plan(&size("1Gi"), Some(&stateful_set("100Ti")), &claims)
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
