//! Exposing a database outside the Kubernetes cluster.

use std::collections::BTreeMap;

use kube::KubeSchema;
use kube::core::Rule;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Settings for the cluster's Services. All three always exist; these settings can expose them externally.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Services {
    /// The Service NAME, which routes to any node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub any: Option<ServiceTemplate>,

    /// The Service NAME-leader, which routes to the leader, or to any node in Quorum mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<ServiceTemplate>,

    /// The Service NAME-replicas, which routes to the followers, or to any node in Quorum mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<ServiceTemplate>,
}

/// How a Service is exposed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.loadBalancerClass) || self.type == 'LoadBalancer'").message("loadBalancerClass needs type LoadBalancer"),
    validation = Rule::new("!has(self.externalTrafficPolicy) || self.type != 'ClusterIP'").message("externalTrafficPolicy needs type NodePort or LoadBalancer")
)]
pub struct ServiceTemplate {
    /// The Service type: ClusterIP (internal only), NodePort or LoadBalancer.
    #[serde(default, rename = "type")]
    pub type_: ServiceType,

    /// Annotations for the Service, such as load balancer settings.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    pub annotations: BTreeMap<String, String>,

    /// The protocols to expose: HTTP (TCP 6480, with WebSocket) and QUIC (UDP 6481). Defaults to both, but to HTTP for a
    /// LoadBalancer, because many load balancers refuse to mix TCP and UDP. A load balancer that already serves both keeps them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = 2))]
    pub protocols: Vec<Protocol>,

    /// The load balancer implementation. Kubernetes refuses to change it while the type is LoadBalancer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 317))]
    pub load_balancer_class: Option<String>,

    /// Local preserves the addresses of external clients, by which the nodes throttle failed logins. Defaults to Cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_traffic_policy: Option<ExternalTrafficPolicy>,

    /// Allows a NodePort or LoadBalancer for HTTP without spec.tls, for example because the load balancer terminates TLS.
    /// Tokens and data then reach the pods unencrypted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_plaintext: bool,
}

impl ServiceTemplate {
    /// Whether the Service exposes HTTP outside the Kubernetes cluster, and its owner has not allowed plain text.
    pub fn needs_tls(&self) -> bool {
        let has_http = self.protocols.is_empty() || self.protocols.contains(&Protocol::Http);
        self.type_ != ServiceType::ClusterIP && has_http && !self.allow_plaintext
    }
}

/// Refuses a spec in which a Service [needs TLS](ServiceTemplate::needs_tls) and lacks it. A stored spec with this flaw
/// stays valid, or the API server could refuse its status updates.
pub(super) fn plaintext_rule(name: &str) -> Rule {
    let lacks_tls = |spec: &str| {
        let service = format!("{spec}.services.{name}");
        format!(
            "(!has({spec}.tls) && has({spec}.services) && has({service}) && {service}.type != 'ClusterIP' \
             && (!has({service}.protocols) || {service}.protocols != ['QUIC']) \
             && !(has({service}.allowPlaintext) && {service}.allowPlaintext))"
        )
    };
    let rule = format!(
        "!{} || (oldSelf.hasValue() && {})",
        lacks_tls("self"),
        lacks_tls("oldSelf.value()")
    );
    let message = format!(
        "services.{name} would expose tokens and data in plain text: set tls, such as {{issuer: SelfManaged}}, or set \
         services.{name}.allowPlaintext to true if a load balancer terminates TLS"
    );
    Rule::new(rule).optional_old_self(true).message(message.as_str())
}

/// A client protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub enum Protocol {
    /// HTTP and WebSocket, over TCP.
    Http,
    /// QUIC, over UDP.
    Quic,
}

/// How a Service routes external traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ExternalTrafficPolicy {
    /// To any pod, with source NAT.
    Cluster,
    /// Only to pods on the Kubernetes node that received it, with the client's address.
    Local,
}

/// The type of a Service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ServiceType {
    /// Reachable only inside the Kubernetes cluster.
    #[default]
    ClusterIP,
    /// Also exposed on a port of every Kubernetes node.
    NodePort,
    /// Also exposed through a load balancer.
    LoadBalancer,
}
