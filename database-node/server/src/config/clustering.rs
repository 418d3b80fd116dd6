//! The settings of a node of a cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use pliantdb_cluster::node::Limits;
use pliantdb_cluster_transport::socket::canonical;
use pliantdb_core::units::parse_positive_duration;

use super::{ConfigError, Inputs, invalid_value};

/// The default port for traffic between nodes.
const DEFAULT_PORT: u16 = 6482;

const DEFAULT_CLUSTER_NAME: &str = "pliantdb";

/// Attributes that the node sets itself.
const RESERVED_ATTRIBUTES: [&str; 6] = ["address", "http", "quic", "fingerprint", "version", "understands"];

const MAX_ATTRIBUTES: usize = 64;
/// In characters.
const MAX_NAME: usize = 63;
/// The maximum length of an attribute value, in bytes.
const MAX_VALUE: usize = 255;

/// A node's cluster settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Clustering {
    /// The UDP listen address for traffic between nodes.
    pub listen: SocketAddr,
    /// The host name or address at which other nodes and clients reach this node.
    pub advertise: Host,
    /// The node's name, unique within the cluster.
    pub name: String,
    /// User-defined attributes, such as the zone.
    pub attributes: BTreeMap<String, String>,
    /// How the node becomes a member. Ignored once it is one.
    pub bootstrap_mode: BootstrapMode,
    /// The name of the cluster, if this node bootstraps it.
    pub cluster: String,
    /// The source of the certificate for traffic between nodes.
    pub certificate: NodeCertificate,
    /// How often all replicas are scrubbed, while this node is the meta leader.
    pub scrub_interval: Duration,
}

/// How a new node becomes a member of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootstrapMode {
    /// Bootstraps a new cluster.
    NewCluster,
    /// Joins a cluster through these seed nodes, each as `host:port`.
    Join(Vec<String>),
    /// Waits for an instruction on the admin listener.
    Await,
}

/// The source of a node's certificate for traffic between nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeCertificate {
    /// Issued by the cluster's built-in CA.
    Own {
        /// The file with the join token that is exchanged for the certificate.
        token_file: Option<PathBuf>,
    },
    /// Provided by the user.
    Files {
        /// The certificate chain, as PEM.
        certificate: PathBuf,
        /// Its private key, as PEM.
        key: PathBuf,
        /// The CA certificate, as PEM.
        authority: PathBuf,
    },
}

/// A host name or an IP address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host(String);

impl Host {
    /// The host and a port, as in `db.example:6482` or `[::1]:6482`.
    #[must_use]
    pub fn with_port(&self, port: u16) -> String {
        match self.0.parse::<Ipv6Addr>() {
            Ok(address) => SocketAddr::from((address, port)).to_string(),
            Err(_) => format!("{}:{port}", self.0),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<IpAddr> for Host {
    fn from(address: IpAddr) -> Self {
        Self(address.to_string())
    }
}

/// A string is neither a host name nor an IP address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidHost;

impl FromStr for Host {
    type Err = InvalidHost;

    /// Parses a DNS name or an IP address. Brackets around an IPv6 address are optional.
    fn from_str(text: &str) -> Result<Self, InvalidHost> {
        let inner = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
        if let Some(inner) = inner {
            let address = inner.parse::<Ipv6Addr>().map_err(|_| InvalidHost)?;
            return Ok(Self(address.to_string()));
        }
        if let Ok(address) = text.parse::<IpAddr>() {
            return Ok(address.into());
        }
        let is_label = |label: &str| {
            (1..=MAX_NAME).contains(&label.len())
                && label
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
                && !label.starts_with('-')
                && !label.ends_with('-')
        };
        let labels = text.strip_suffix('.').unwrap_or(text);
        // A name whose last label is numeric is a malformed IP address.
        let is_number = |label: &str| label.bytes().all(|byte| byte.is_ascii_digit());
        if labels.len() <= 253
            && labels.split('.').all(is_label)
            && !labels.rsplit('.').next().is_some_and(is_number)
        {
            Ok(Self(text.to_owned()))
        } else {
            Err(InvalidHost)
        }
    }
}

/// Validates the cluster settings. Returns `None` if there are none.
pub(super) fn check(inputs: &Inputs) -> Result<Option<Clustering>, ConfigError> {
    let Some(listen) = &inputs.nodes_listen else {
        return match first_given(inputs) {
            Some(given) => Err(incomplete(given, "nodesListen")),
            None => Ok(None),
        };
    };
    let listen = parse_listen(listen)?;
    let certificate = certificate(inputs)?;
    let bootstrap_mode = bootstrap_mode(inputs, &certificate)?;
    Ok(Some(Clustering {
        advertise: advertised(inputs.advertise.as_deref(), listen)?,
        name: node_name(inputs.node_name.as_deref())?,
        attributes: attributes(inputs)?,
        cluster: cluster_name(inputs.cluster_name.as_deref())?,
        scrub_interval: scrub_interval(inputs.scrub_interval.as_deref())?,
        listen,
        bootstrap_mode,
        certificate,
    }))
}

fn scrub_interval(given: Option<&str>) -> Result<Duration, ConfigError> {
    given.map_or(Ok(Limits::default().scrub_interval), |text| {
        parse_positive_duration(text)
            .map_err(|_| invalid_value("scrubInterval", text, "use a duration such as 24h or 168h"))
    })
}

fn bootstrap_mode(inputs: &Inputs, certificate: &NodeCertificate) -> Result<BootstrapMode, ConfigError> {
    let has_certificate = matches!(certificate, NodeCertificate::Files { .. });
    if let (true, Some(file)) = (has_certificate, &inputs.join_token_file) {
        let hint = "leave it out: a node with its own certificate (nodesCertificateFile) needs no join token";
        return Err(invalid_value("joinTokenFile", &file.to_string_lossy(), hint));
    }
    let join = inputs.join.as_deref().unwrap_or_default();
    if inputs.await_bootstrap == Some(true) {
        let has_authentication = inputs.token_file.is_some() || inputs.jwt_audience.is_some();
        let hint = match (join, has_certificate, has_authentication) {
            ([], true, true) => return Ok(BootstrapMode::Await),
            ([_, ..], ..) => {
                "leave out join: the node receives its seed nodes with the bootstrap instruction"
            }
            (_, false, _) => {
                "set nodesCertificateFile, nodesKeyFile and nodesAuthorityFile: a node that is instructed to \
                 join is not issued a certificate"
            }
            (_, _, false) => {
                "set tokenFile: the node has no users before it is a member, so it could not authenticate \
                 the bootstrap instruction"
            }
        };
        return Err(invalid_value("awaitBootstrap", "true", hint));
    }
    if join.is_empty() {
        return match inputs.join_token_file {
            Some(_) => Err(incomplete("joinTokenFile", "join")),
            None => Ok(BootstrapMode::NewCluster),
        };
    }
    let invalid = |value: &str| invalid_value("join", value, SEED_HINT);
    let seeds = join
        .iter()
        .map(|value| parse_seed(value).ok_or_else(|| invalid(value)));
    seeds.collect::<Result<_, _>>().map(BootstrapMode::Join)
}

/// The name of the first cluster setting that is set.
fn first_given(inputs: &Inputs) -> Option<&'static str> {
    let given = [
        ("join", inputs.join.is_some()),
        ("joinTokenFile", inputs.join_token_file.is_some()),
        ("advertise", inputs.advertise.is_some()),
        ("nodeName", inputs.node_name.is_some()),
        ("nodeAttributes", inputs.node_attributes.is_some()),
        ("awaitBootstrap", inputs.await_bootstrap == Some(true)),
        ("scrubInterval", inputs.scrub_interval.is_some()),
        ("clusterName", inputs.cluster_name.is_some()),
        ("nodesCertificateFile", inputs.nodes_certificate_file.is_some()),
        ("nodesKeyFile", inputs.nodes_key_file.is_some()),
        ("nodesAuthorityFile", inputs.nodes_authority_file.is_some()),
    ];
    given
        .into_iter()
        .find(|(_, is_given)| *is_given)
        .map(|(name, _)| name)
}

fn incomplete(given: &'static str, missing: &'static str) -> ConfigError {
    ConfigError::Half { given, missing }
}

fn parse_listen(value: &str) -> Result<SocketAddr, ConfigError> {
    let with_port = value.parse::<SocketAddr>().ok();
    let without_port = || Some(SocketAddr::from((ip(value)?, DEFAULT_PORT)));
    let hint = "use an IP address and an optional port (default 6482), such as 10.0.0.1:6482 or [::]:6482";
    with_port
        .or_else(without_port)
        .map(canonical)
        .ok_or_else(|| invalid_value("nodesListen", value, hint))
}

fn ip(value: &str) -> Option<IpAddr> {
    let inner = value.strip_prefix('[').and_then(|value| value.strip_suffix(']'));
    match inner {
        Some(inner) => inner.parse::<Ipv6Addr>().ok().map(IpAddr::from),
        None => value.parse().ok(),
    }
}

fn advertised(value: Option<&str>, listen: SocketAddr) -> Result<Host, ConfigError> {
    match value {
        None if listen.ip().is_unspecified() => {
            let hint = "set advertise (--advertise, PLIANT_ADVERTISE) to the host name or IP address at which other \
                 nodes reach this node, or listen on that address";
            Err(invalid_value("nodesListen", &listen.to_string(), hint))
        }
        None => Ok(listen.ip().into()),
        Some(value) => {
            let hint =
                "use a host name or an IP address without a port, such as db-1.example.com or 10.0.0.1";
            let host = value
                .parse::<Host>()
                .map_err(|InvalidHost| invalid_value("advertise", value, hint))?;
            let is_unspecified = ip(value).is_some_and(|ip| ip.to_canonical().is_unspecified());
            match is_unspecified {
                true => Err(invalid_value(
                    "advertise",
                    value,
                    "choose an address that other nodes can connect to",
                )),
                // The advertised address includes this port.
                false if listen.port() == 0 => {
                    let hint = "choose the port explicitly when advertise is set, because it is advertised to other nodes";
                    Err(invalid_value("nodesListen", &listen.to_string(), hint))
                }
                false => Ok(host),
            }
        }
    }
}

/// The hint for a value that [`parse_seed`] rejects.
pub(crate) const SEED_HINT: &str =
    "use the address of a cluster node, such as db-1.example.com:6482 or [::1]:6482";

/// Normalizes a seed address to `host:port`. The port is optional.
pub(crate) fn parse_seed(value: &str) -> Option<String> {
    if let Ok(host) = value.parse::<Host>() {
        return Some(host.with_port(DEFAULT_PORT));
    }
    let (host, port) = value.rsplit_once(':')?;
    let host = host.parse::<Host>().ok()?;
    let port = port.parse::<u16>().ok().filter(|port| *port > 0)?;
    // Reject extra colons, as in an IPv6 address without brackets.
    let is_unambiguous = value == host.with_port(port) || value.starts_with('[');
    is_unambiguous.then(|| host.with_port(port))
}

fn is_name(value: &str) -> bool {
    let is_inner = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_edge = |byte: Option<u8>| byte.is_some_and(|byte| byte.is_ascii_alphanumeric());
    value.len() <= MAX_NAME
        && value.bytes().all(is_inner)
        && is_edge(value.bytes().next())
        && is_edge(value.bytes().next_back())
}

fn node_name(value: Option<&str>) -> Result<String, ConfigError> {
    let hint = "use 1 to 63 letters, digits, '-', '_' or '.', starting and ending with a letter or digit";
    match value {
        Some(value) if is_name(value) => Ok(value.to_owned()),
        Some(value) => Err(invalid_value("nodeName", value, hint)),
        None => {
            let host = rustix::system::uname();
            let host = host.nodename().to_string_lossy();
            let hint = "the host name is not a valid node name: set nodeName (--node-name, PLIANT_NODE_NAME) to 1 \
                 to 63 letters, digits, '-', '_' or '.', starting and ending with a letter or digit";
            if is_name(&host) {
                Ok(host.into_owned())
            } else {
                Err(invalid_value("nodeName", &host, hint))
            }
        }
    }
}

fn cluster_name(value: Option<&str>) -> Result<String, ConfigError> {
    let value = value.unwrap_or(DEFAULT_CLUSTER_NAME);
    if is_name(value) {
        Ok(value.to_owned())
    } else {
        let hint = "use 1 to 63 letters, digits, '-', '_' or '.', starting and ending with a letter or digit";
        Err(invalid_value("clusterName", value, hint))
    }
}

fn attributes(inputs: &Inputs) -> Result<BTreeMap<String, String>, ConfigError> {
    let given = inputs.node_attributes.as_deref().unwrap_or_default();
    let mut attributes = BTreeMap::new();
    for Attribute { name, value } in given {
        let text = format!("{name}={value}");
        let invalid = |hint| Err(invalid_value("nodeAttributes", &text, hint));
        if !name.split('/').all(is_name) || name.len() > 2 * MAX_NAME {
            return invalid(
                "use a name such as zone or topology.example/rack, where each part is 1 to 63 letters, \
                 digits, '-', '_' or '.', starting and ending with a letter or digit",
            );
        }
        if RESERVED_ATTRIBUTES.contains(&name.as_str()) {
            return invalid(
                "address, http, quic, fingerprint, version and understands are reserved, because the node \
                 itself sets them",
            );
        }
        if value.len() > MAX_VALUE || value.chars().any(char::is_control) {
            return invalid("use a value of at most 255 bytes without control characters");
        }
        // An empty value means unset, as when a Kubernetes node lacks the label.
        if value.is_empty() {
            continue;
        }
        if attributes.insert(name.clone(), value.clone()).is_some() {
            return invalid("set each attribute only once");
        }
    }
    if attributes.len() <= MAX_ATTRIBUTES {
        Ok(attributes)
    } else {
        let value = format!("{} attributes", attributes.len());
        Err(invalid_value("nodeAttributes", &value, "set at most 64"))
    }
}

fn certificate(inputs: &Inputs) -> Result<NodeCertificate, ConfigError> {
    let files = [
        ("nodesCertificateFile", &inputs.nodes_certificate_file),
        ("nodesKeyFile", &inputs.nodes_key_file),
        ("nodesAuthorityFile", &inputs.nodes_authority_file),
    ];
    let given = files.iter().find(|(_, file)| file.is_some());
    let missing = files.iter().find(|(_, file)| file.is_none());
    match (files.map(|(_, file)| file.clone()), given, missing) {
        ([Some(certificate), Some(key), Some(authority)], _, _) => Ok(NodeCertificate::Files {
            certificate,
            key,
            authority,
        }),
        (_, Some((given, _)), Some((missing, _))) => Err(incomplete(given, missing)),
        _ => Ok(NodeCertificate::Own {
            token_file: inputs.join_token_file.clone(),
        }),
    }
}

/// A user-defined node attribute, written as `name=value`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attribute {
    /// The name, such as `zone`.
    pub name: String,
    /// The value.
    pub value: String,
}

/// A string is not of the form `name=value`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("use name=value, such as zone=berlin-1")]
pub struct InvalidAttribute;

impl FromStr for Attribute {
    type Err = InvalidAttribute;

    fn from_str(text: &str) -> Result<Self, InvalidAttribute> {
        let (name, value) = text.split_once('=').ok_or(InvalidAttribute)?;
        Ok(Self {
            name: name.to_owned(),
            value: value.to_owned(),
        })
    }
}

/// Deserializes attributes from a YAML mapping.
pub(super) fn from_mapping<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Vec<Attribute>>, D::Error> {
    let mapping: BTreeMap<String, String> = serde::Deserialize::deserialize(deserializer)?;
    let attributes = mapping.into_iter();
    Ok(Some(
        attributes
            .map(|(name, value)| Attribute { name, value })
            .collect(),
    ))
}

#[cfg(test)]
mod tests;
