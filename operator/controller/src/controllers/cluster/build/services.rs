//! The three client Services and the headless Service.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use pliant_crds::{ExternalTrafficPolicy, PliantCluster, Protocol, ServiceTemplate, ServiceType};

use super::super::validate::ClientCertificate;
use super::{ADMIN_PORT, HTTP_PORT, NODES_PORT, QUIC_PORT, ValidCluster, metadata, names};

pub(super) fn build(cluster: &ValidCluster, live: &[Service]) -> [Service; 4] {
    let (name, services) = (&cluster.name, &cluster.services);
    let labelled = |label: &str| {
        let mut labels = names::labels(name);
        labels.insert(label.to_string(), "true".to_string());
        labels
    };
    [
        client_service(
            cluster,
            live,
            names::main(name),
            if cluster.role_plan.routes_to_servers {
                names::stateless_labels(name, names::Component::Server)
            } else {
                names::labels(name)
            },
            services.any.as_ref(),
        ),
        client_service(
            cluster,
            live,
            names::leader_service(name),
            labelled(names::LEADS_LABEL),
            services.leader.as_ref(),
        ),
        client_service(
            cluster,
            live,
            names::replicas_service(name),
            labelled(names::FOLLOWS_LABEL),
            services.replicas.as_ref(),
        ),
        headless_service(cluster),
    ]
}

/// The in-cluster URL of the main Service.
pub fn endpoint(cluster: &PliantCluster, domain: &str) -> String {
    let (service, namespace) = (
        names::main(&cluster.name_any()),
        cluster.namespace().unwrap_or_default(),
    );
    let scheme = match cluster.spec.tls {
        Some(_) => "https",
        None => "http",
    };
    format!("{scheme}://{service}.{namespace}.svc.{domain}:{HTTP_PORT}")
}

/// The URL of each protocol, by its key in a user's Secret. Without `spec.tls`, QUIC has no certificate to verify.
pub fn client_urls(cluster: &PliantCluster, domain: &str) -> Vec<(&'static str, String)> {
    let http = endpoint(cluster, domain);
    let host = http
        .strip_prefix("https://")
        .and_then(|address| address.split(':').next());
    let quic = host.map(|host| ("quic-url", format!("pliant://{host}:{QUIC_PORT}")));
    let websocket = ("websocket-url", http.replacen("http", "ws", 1));
    [("url", http), websocket].into_iter().chain(quic).collect()
}

/// A Service that routes to the ready pods matching `selector`.
fn client_service(
    cluster: &ValidCluster,
    live: &[Service],
    name: String,
    selector: BTreeMap<String, String>,
    template: Option<&ServiceTemplate>,
) -> Service {
    let template = template.cloned().unwrap_or_default();
    let live = live.iter().find(|service| service.name_any() == name);
    let protocols = protocols(&template, live);
    let ports = [
        (Protocol::Http, http_port(cluster)),
        (Protocol::Quic, port("quic", QUIC_PORT, "UDP")),
    ];
    let ports = ports
        .into_iter()
        .filter(|(protocol, _)| protocols.contains(protocol));
    let ports = ports.map(|(_, port)| port).collect();
    let type_ = match template.type_ {
        ServiceType::ClusterIP => "ClusterIP",
        ServiceType::NodePort => "NodePort",
        ServiceType::LoadBalancer => "LoadBalancer",
    };
    let external_traffic_policy = template.external_traffic_policy.map(|policy| match policy {
        ExternalTrafficPolicy::Cluster => "Cluster".into(),
        ExternalTrafficPolicy::Local => "Local".into(),
    });
    let mut metadata = metadata(cluster, name);
    metadata.annotations = Some(template.annotations).filter(|annotations| !annotations.is_empty());
    Service {
        metadata,
        spec: Some(ServiceSpec {
            type_: Some(type_.into()),
            selector: Some(selector),
            ports: Some(ports),
            load_balancer_class: template.load_balancer_class,
            external_traffic_policy,
            ..ServiceSpec::default()
        }),
        status: None,
    }
}

/// The AWS and GCE cloud controllers refuse a load balancer with both TCP and UDP, so QUIC is opt-in there. One that already
/// has both, as earlier operators created them, keeps its QUIC clients: they may use its cluster IP or node port.
fn protocols<'a>(template: &'a ServiceTemplate, live: Option<&Service>) -> &'a [Protocol] {
    if !template.protocols.is_empty() {
        return &template.protocols;
    }
    let serves_quic = live.is_some_and(|live| {
        let mut ports = live.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
        is_load_balancer(live) && ports.any(|port| port.port == QUIC_PORT)
    });
    if template.type_ == ServiceType::LoadBalancer && !serves_quic {
        &[Protocol::Http]
    } else {
        &[Protocol::Http, Protocol::Quic]
    }
}

/// Whether a Service is a load balancer that has no address yet.
pub fn awaits_address(service: &Service) -> bool {
    is_load_balancer(service) && !has_address(service)
}

fn is_load_balancer(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("LoadBalancer")
}

fn has_address(service: &Service) -> bool {
    let load_balancer = service
        .status
        .as_ref()
        .and_then(|status| status.load_balancer.as_ref());
    let mut ingress = load_balancer
        .into_iter()
        .flat_map(|status| status.ingress.iter().flatten());
    ingress.any(|ingress| ingress.ip.is_some() || ingress.hostname.is_some())
}

/// Service meshes take a port named `http` for plain text, unless `appProtocol` says otherwise.
fn http_port(cluster: &ValidCluster) -> ServicePort {
    ServicePort {
        app_protocol: (cluster.client_certificate != ClientCertificate::None).then(|| "https".into()),
        ..port("http", HTTP_PORT, "TCP")
    }
}

/// The headless Service, which gives each node a DNS name even when it is not ready.
fn headless_service(cluster: &ValidCluster) -> Service {
    Service {
        metadata: metadata(cluster, names::nodes_service(&cluster.name)),
        spec: Some(ServiceSpec {
            type_: Some("ClusterIP".into()),
            cluster_ip: Some("None".into()),
            publish_not_ready_addresses: Some(true),
            selector: Some(names::labels(&cluster.name)),
            ports: Some(vec![
                http_port(cluster),
                port("quic", QUIC_PORT, "UDP"),
                port("nodes", NODES_PORT, "UDP"),
                port("admin", ADMIN_PORT.into(), "TCP"),
            ]),
            ..ServiceSpec::default()
        }),
        status: None,
    }
}

fn port(name: &str, port: i32, protocol: &str) -> ServicePort {
    ServicePort {
        name: Some(name.into()),
        port,
        target_port: Some(IntOrString::String(name.into())),
        protocol: Some(protocol.into()),
        ..ServicePort::default()
    }
}
