//! How clients outside of the Kubernetes cluster reach a database.

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The Services of a database. Each is there always; here they can be opened to the outside.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Services {
    /// The Service NAME, which leads to any node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub any: Option<ServiceTemplate>,

    /// The Service NAME-leader, which leads to the node that acknowledges writes; in the mode Quorum, to any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<ServiceTemplate>,

    /// The Service NAME-replicas, which leads to the nodes that follow; in the mode Quorum, to any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<ServiceTemplate>,
}

/// How a Service is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.loadBalancerClass) || self.type == 'LoadBalancer'").message("loadBalancerClass needs type LoadBalancer"),
    validation = Rule::new("!has(self.externalTrafficPolicy) || self.type != 'ClusterIP'").message("externalTrafficPolicy needs type NodePort or LoadBalancer")
)]
pub struct ServiceTemplate {
    /// ClusterIP: from within the Kubernetes cluster only. NodePort: also by a port of every machine. LoadBalancer: also
    /// by a load balancer of whoever runs the Kubernetes cluster.
    #[serde(default, rename = "type")]
    pub type_: ServiceType,

    /// Annotations for the Service, such as those that a load balancer asks for.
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

/// From where a Service is reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ServiceType {
    /// From within the Kubernetes cluster.
    #[default]
    ClusterIP,
    /// By a port of every machine.
    NodePort,
    /// By a load balancer.
    LoadBalancer,
}
