//! The node as a member of a cluster.

mod bootstrap_guard;
mod capacity;
mod changes;
mod default_mode;
mod integrity;
mod join_token;
mod leader_transfer;
mod lost_writes;
mod placement;
mod rebalance;
mod resharding;
mod shards;
mod split;
mod status;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster::Timing;
use pliantdb_cluster::applier::StateObserver;
use pliantdb_cluster::meta::{ALLOWS_UNENCRYPTED, AUTHENTICATES, KERNEL, MANAGED};
use pliantdb_cluster::node::Limits;
use pliantdb_cluster::wire::MESSAGE_LEVEL;
use pliantdb_cluster_driver::Failure;
use pliantdb_cluster_member::{
    ADDRESS, Certificates, Member, Options, PendingMember, Services, StartError, Startup,
};
use pliantdb_cluster_transport::CertificateFiles;
use pliantdb_core::admin::{self, ENCRYPTED};
use pliantdb_storage::encryption::KeyVault;
use pliantdb_storage::internal::StateStore;
use pliantdb_storage::internal::memory::MemoryPlan;

use bootstrap_guard::BootstrapGuard;
pub(crate) use changes::AdminError;
pub use join_token::{JoinTokenError, VARIABLE as JOIN_TOKEN_VARIABLE};
pub use placement::{PlacementNode, PlacementRule, Suitability};
use pliantdb_storage::internal::key_source::{self, KeySourceError};
pub(crate) use shards::RequestedLayout;

use crate::cluster::startup_progress::{Stage, StartupProgress};
use crate::config::{BootstrapMode, Clustering, Host, NodeCertificate, Settings};
use crate::security::certificate::{self, Certificate};

/// The lifetime of node certificates issued by the cluster's built-in CA.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 60 * 60);

/// Node attribute: the HTTP URL for clients.
pub(crate) const HTTP: &str = "http";
/// Node attribute: the QUIC address for clients.
pub(crate) const QUIC: &str = "quic";
/// Node attribute: the fingerprint of the self-signed certificate that clients see.
pub(crate) const FINGERPRINT: &str = "fingerprint";
/// Node attribute: the server version.
const VERSION: &str = "version";
/// Node attribute: the fingerprint of the registered schemas.
pub(crate) const SCHEMAS: &str = "schemas";
/// The attributes that a node sets itself.
const INTERNAL_ATTRIBUTES: [&str; 12] = [
    ADDRESS,
    ALLOWS_UNENCRYPTED,
    AUTHENTICATES,
    ENCRYPTED,
    FINGERPRINT,
    HTTP,
    KERNEL,
    MANAGED,
    QUIC,
    SCHEMAS,
    MESSAGE_LEVEL.0,
    VERSION,
];

/// Options set by the program that embeds the server.
#[derive(Clone, Default)]
pub(crate) struct MemberOptions {
    pub(crate) placement_rule: Option<Arc<dyn PlacementRule>>,
    pub(crate) max_apply_version: Option<u16>,
    pub(crate) allows_unencrypted: bool,
    pub(crate) allows_unauthenticated: bool,
    pub(crate) skips_bootstrap_wait: bool,
}

impl MemberOptions {
    fn waits_after_bootstrap(&self) -> bool {
        let is_test =
            cfg!(feature = "test-hooks") && std::env::var_os("PLIANT_TEST_NO_BOOTSTRAP_WAIT").is_some();
        !self.skips_bootstrap_wait && !is_test
    }
}

/// The node cannot start as a cluster member.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The join token cannot be used.
    #[error(transparent)]
    Token(#[from] JoinTokenError),
    /// The member failed to start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The master key cannot be loaded.
    #[error(transparent)]
    Key(#[from] KeySourceError),
    /// The member failed immediately after starting.
    #[error(transparent)]
    Failed(#[from] Failure),
}

#[derive(Debug, Clone)]
pub(crate) struct ClientEndpoints {
    /// The HTTP address and whether it uses TLS. `None` if an embedding program serves HTTP.
    pub(crate) http: Option<(SocketAddr, bool)>,
    pub(crate) quic: SocketAddr,
    /// The SHA-256 of the client-facing certificate, if it is self-signed.
    pub(crate) fingerprint: Option<String>,
}

/// Connects a member to the layer that serves its databases.
pub(crate) struct ReplicaHooks {
    /// The fingerprint of the registered schemas. `None` without schemas.
    pub(crate) schemas_fingerprint: Option<String>,
    /// Notified when replicas open and close.
    pub(crate) observer: Box<dyn StateObserver<StateStore>>,
    /// Handles requests from other nodes.
    pub(crate) services: Services,
}

/// A running cluster member.
pub(crate) struct Cluster {
    member: Arc<Member>,
    /// The master key, if the node is encrypted.
    pub(super) vault: Option<Arc<dyn KeyVault>>,
    placement_rule: Option<Arc<dyn PlacementRule>>,
    /// Set if this node has recently bootstrapped the cluster without an instruction.
    pub(super) bootstrap_guard: Option<BootstrapGuard>,
}

impl Cluster {
    /// Opens the data directory and bootstraps or joins a cluster. Waits for the bootstrap instruction if one is
    /// required. A joining node also waits until it is admitted.
    pub(crate) async fn start(
        settings: &Settings,
        clustering: &Clustering,
        endpoints: &ClientEndpoints,
        memory: MemoryPlan,
        hooks: ReplicaHooks,
        startup: &StartupProgress,
        member_options: MemberOptions,
    ) -> Result<Self, ClusterError> {
        let certificates = match &clustering.certificate {
            NodeCertificate::Own { .. } => Certificates::BuiltInCa {
                lifetime: CERTIFICATE_LIFETIME,
            },
            NodeCertificate::Files {
                certificate,
                key,
                authority,
            } => Certificates::Files(CertificateFiles {
                certificate: certificate.clone(),
                key: key.clone(),
                authority: authority.clone(),
            }),
        };
        for name in internal_attributes(&clustering.attributes) {
            tracing::warn!(
                attribute = name,
                "nodeAttributes sets an attribute that the cluster uses internally; rename it"
            );
        }
        let mut attributes = attributes(clustering, endpoints);
        attributes.extend(
            hooks
                .schemas_fingerprint
                .map(|fingerprint| (SCHEMAS.to_owned(), fingerprint)),
        );
        let encryption = key_source::master_key(settings.master_key_file.as_deref())?;
        let vault = encryption.clone();
        if vault.is_some() {
            attributes.insert(ENCRYPTED.to_owned(), "yes".to_owned());
        } else if member_options.allows_unencrypted {
            attributes.insert(ALLOWS_UNENCRYPTED.to_owned(), "true".to_owned());
        }
        let authenticates = settings.has_authentication();
        if authenticates || !member_options.allows_unauthenticated {
            attributes.insert(AUTHENTICATES.to_owned(), authenticates.to_string());
        }
        let options = Options {
            directory: settings.data.clone(),
            name: clustering.name.clone(),
            attributes,
            listen: clustering.listen,
            // With port 0, the actual port is only known after binding.
            advertise: match clustering.listen.port() {
                0 => None,
                port => Some(clustering.advertise.with_port(port)),
            },
            startup: initial_bootstrap(settings, clustering)?,
            certificates,
            memory,
            min_free_space: settings.min_free_space,
            encryption,
            watch: hooks.observer,
            services: Some(hooks.services),
            timing: Timing::default(),
            limits: Limits {
                max_apply_version: member_options.max_apply_version.unwrap_or(u16::MAX),
                scrub_interval: clustering.scrub_interval,
                ..Limits::default()
            },
        };
        bootstrap_guard::check_directory(&settings.data, &clustering.name)?;
        let mut opening = PendingMember::open(options).await?;
        let is_new = !opening.is_member();
        if is_new {
            resolve_bootstrap(&mut opening, &clustering.bootstrap_mode, startup).await;
        }
        let member = opening.start().await?;
        // No peer can know a port that was just assigned.
        let mut bootstrap_guard = (is_new
            && clustering.bootstrap_mode == BootstrapMode::NewCluster
            && clustering.listen.port() != 0)
            .then(|| BootstrapGuard::new(&member, &settings.data, clustering));
        if let Some(guard) = &mut bootstrap_guard
            && member_options.waits_after_bootstrap()
        {
            startup.enter(Stage::Bootstrapping(admin::Bootstrap::NewCluster));
            member.joined().await?;
            if let Err(refusal) = guard.wait_before_serving().await {
                member.stop().await?;
                return Err(refusal.into());
            }
        }
        let meta = tokio::select! {
            joined = member.joined() => joined?.1,
            refusal = member.refused() => return Err(StartError::from(refusal).into()),
        };
        if !is_new && meta.nodes().len() == 1 {
            bootstrap_guard = BootstrapGuard::resume(&member, &settings.data, clustering);
        }
        // Refusing to restart could stop most of a cluster that is being encrypted node by node.
        if vault.is_none() && !member_options.allows_unencrypted && meta.has_encrypted_node() {
            tracing::warn!(
                "Other nodes encrypt data at rest, but this node does not. To enable encryption, remove the \
                 node and rejoin it with an empty data directory and a master key"
            );
        }
        Ok(Self {
            member: Arc::new(member),
            vault,
            placement_rule: member_options.placement_rule,
            bootstrap_guard,
        })
    }

    pub(crate) fn member(&self) -> &Member {
        &self.member
    }

    pub(crate) fn shared_member(&self) -> Arc<Member> {
        Arc::clone(&self.member)
    }

    /// Publishes the fingerprint of the client-facing certificate whenever it changes. Never returns.
    pub(crate) async fn publish_fingerprint(self: Arc<Self>, certificate: Certificate) {
        loop {
            tokio::time::sleep(certificate::RELOAD_INTERVAL).await;
            self.member.set_attribute(FINGERPRINT, certificate.fingerprint());
        }
    }

    /// Announces the shutdown to the other nodes and stops. Returns the [`Failure`] if the node had already failed.
    pub(crate) async fn stop(&self) -> Result<(), Failure> {
        self.member.stop().await
    }
}

fn initial_bootstrap(settings: &Settings, clustering: &Clustering) -> Result<Startup, ClusterError> {
    let BootstrapMode::Join(seeds) = &clustering.bootstrap_mode else {
        return Ok(Startup::Bootstrap {
            cluster: clustering.cluster.clone(),
        });
    };
    let token = match &clustering.certificate {
        NodeCertificate::Own { token_file } => join_token::load(&settings.data, token_file.as_deref())?,
        NodeCertificate::Files { .. } => None,
    };
    Ok(Startup::Join {
        seeds: seeds.clone(),
        token,
    })
}

/// Reports the startup stage of a node that is not yet a member, and waits for its bootstrap instruction if required.
async fn resolve_bootstrap(
    opening: &mut PendingMember,
    bootstrap: &BootstrapMode,
    startup: &StartupProgress,
) {
    match bootstrap {
        BootstrapMode::NewCluster => {}
        BootstrapMode::Join(seeds) => {
            startup.enter(Stage::Bootstrapping(admin::Bootstrap::Join(seeds.clone())));
        }
        BootstrapMode::Await => match startup.wait_for_instruction(opening.has_standalone_data()).await {
            admin::Bootstrap::NewCluster => {}
            admin::Bootstrap::Join(seeds) => opening.set_startup(Startup::Join { seeds, token: None }),
        },
    }
}

/// The configured attributes that the cluster also interprets. The settings accept `encrypted`, `schemas` and
/// [`MANAGED`] for compatibility, and the node overwrites them only if it has a value of its own.
fn internal_attributes(configured: &BTreeMap<String, String>) -> impl Iterator<Item = &'static str> {
    INTERNAL_ATTRIBUTES
        .into_iter()
        .filter(|name| configured.contains_key(*name))
}

/// The attributes that the node publishes to other nodes and clients, apart from its peer address.
fn attributes(clustering: &Clustering, endpoints: &ClientEndpoints) -> BTreeMap<String, String> {
    let advertised = |address: SocketAddr| {
        // A loopback listener is not reachable under the advertised name.
        let host = if address.ip().is_loopback() {
            Host::from(address.ip())
        } else {
            clustering.advertise.clone()
        };
        host.with_port(address.port())
    };
    let mut attributes = clustering.attributes.clone();
    if let Some((address, is_tls)) = endpoints.http {
        let scheme = if is_tls { "https" } else { "http" };
        attributes.insert(HTTP.to_owned(), format!("{scheme}://{}", advertised(address)));
    }
    attributes.insert(QUIC.to_owned(), advertised(endpoints.quic));
    if let Some(fingerprint) = &endpoints.fingerprint {
        attributes.insert(FINGERPRINT.to_owned(), fingerprint.clone());
    }
    if clustering.bootstrap_mode == BootstrapMode::Await {
        attributes.insert(MANAGED.to_owned(), "true".to_owned());
    }
    attributes.insert(VERSION.to_owned(), crate::VERSION.to_owned());
    attributes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_configured_internal_attributes() {
        let configured = ["zone", ENCRYPTED, MANAGED, SCHEMAS].map(|name| (name.to_owned(), "a".to_owned()));
        let found: Vec<_> = internal_attributes(&BTreeMap::from(configured)).collect();
        assert_eq!(found, [ENCRYPTED, MANAGED, SCHEMAS]);
    }

    #[test]
    fn attributes_advertise_client_endpoints() {
        let clustering = Clustering {
            scrub_interval: Limits::default().scrub_interval,
            listen: "0.0.0.0:6482".parse().unwrap(),
            advertise: "db-1".parse().unwrap(),
            name: "one".to_owned(),
            attributes: BTreeMap::from([("zone".to_owned(), "a".to_owned())]),
            bootstrap_mode: BootstrapMode::NewCluster,
            cluster: "test".to_owned(),
            certificate: NodeCertificate::Own { token_file: None },
        };
        let endpoints = ClientEndpoints {
            http: Some(("0.0.0.0:6480".parse().unwrap(), true)),
            quic: "[::1]:6481".parse().unwrap(),
            fingerprint: Some("ab".to_owned()),
        };
        let published = attributes(&clustering, &endpoints);
        let published: Vec<_> = published
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let version = format!("version={}", crate::VERSION);
        let expected = [
            "fingerprint=ab",
            "http=https://db-1:6480",
            "quic=[::1]:6481",
            &version,
            "zone=a",
        ];
        assert_eq!(published, expected);
    }
}
