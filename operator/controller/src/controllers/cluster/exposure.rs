//! Keeps a Service inside the Kubernetes cluster while its HTTP port lacks TLS. Pure.
//!
//! The CRD refuses such a spec, but an older CRD may be installed, and nodes serve TLS only after their restart.

use kube::ResourceExt;
use pliant_crds::ServiceType;

use super::build;
use super::observe::fetch::Observed;
use super::validate::{ClientCertificate, FieldError, ValidCluster};
use crate::runtime::names;

/// A Service that is exposed already stays so, because its clients would otherwise lose the database.
pub(super) fn restrict(valid: &mut ValidCluster, observed: &Observed) {
    let has_certificate = valid.client_certificate != ClientCertificate::None;
    let sets = observed.sets.values().filter_map(|set| set.stateful_set.as_ref());
    let templates = sets.filter_map(|set| set.spec.as_ref()?.template.spec.as_ref());
    let pods = observed.pods().filter_map(|pod| pod.spec.as_ref());
    if has_certificate && templates.chain(pods).all(build::serves_tls) {
        return;
    }
    let services = &mut valid.services;
    for (field, name, template) in [
        ("any", names::main(&valid.name), &mut services.any),
        ("leader", names::leader_service(&valid.name), &mut services.leader),
        (
            "replicas",
            names::replicas_service(&valid.name),
            &mut services.replicas,
        ),
    ] {
        let Some(template) = template.as_mut().filter(|template| template.needs_tls()) else {
            continue;
        };
        if !has_certificate {
            valid.nonfatal_errors.push(FieldError {
                field: format!("spec.services.{field}.type"),
                problem: format!(
                    "{:?} exposes tokens and data in plain text; set spec.tls, or set spec.services.{field}.allowPlaintext \
                     to true if a load balancer terminates TLS",
                    template.type_
                ),
            });
        }
        let live = observed.services.iter().find(|live| live.name_any() == name);
        let live = live.and_then(|live| live.spec.as_ref());
        let live_type = match live.and_then(|live| live.type_.as_deref()) {
            Some("NodePort") => ServiceType::NodePort,
            Some("LoadBalancer") => ServiceType::LoadBalancer,
            _ => ServiceType::ClusterIP,
        };
        if live_type == template.type_ {
            continue;
        }
        let mut ports = live.into_iter().flat_map(|live| live.ports.iter().flatten());
        if live_type != ServiceType::ClusterIP && ports.any(|port| port.port == build::HTTP_PORT) {
            template.type_ = live_type;
            template.load_balancer_class = live.and_then(|live| live.load_balancer_class.clone());
        } else {
            template.type_ = ServiceType::ClusterIP;
            (template.load_balancer_class, template.external_traffic_policy) = (None, None);
        }
    }
}
