//! The cluster routes of the admin API.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONNECTION, HOST, HeaderValue};
use hyper::{Method, Request};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use pliantdb_core::admin::{
    Bootstrap, DesiredMode, Failover, PATH, Promotion, ReplicationFactor, StartedSwitch,
};
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;
use tokio_rustls::TlsConnector;

use super::error::{NodeError, Problem, single_line};
use super::exchange::{Address, Response, TransportError, exchange};
use super::report::NodeReport;

/// The timeout of reads. A node searches for the meta leader for three seconds before it reports that there is none.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of changes, for which a node must find the meta leader and wait for its response.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(45);

pub(super) const NO_BODY: Option<&()> = None;

/// An admin client for the nodes of one cluster.
pub struct NodeClient {
    tls: TlsConnector,
    authorization: HeaderValue,
}

/// The credentials cannot be used to build a client.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum InvalidCredentials {
    /// The CA bundle is empty or invalid.
    #[error("invalid CA bundle for the nodes: {0}")]
    Authority(String),
    /// The token is not a valid header value.
    #[error("the admin token contains invalid characters; it must be printable ASCII")]
    Token,
}

impl NodeClient {
    /// Creates a client that trusts these PEM CAs and authenticates with the admin token.
    ///
    /// # Errors
    /// If either is invalid. The error never contains the token.
    pub fn new(authorities: &str, token: &str) -> Result<Self, InvalidCredentials> {
        let invalid = |error: &dyn fmt::Display| InvalidCredentials::Authority(error.to_string());
        let mut roots = RootCertStore::empty();
        for authority in CertificateDer::pem_slice_iter(authorities.as_bytes()) {
            let authority = authority.map_err(|error| invalid(&error))?;
            roots.add(authority).map_err(|error| invalid(&error))?;
        }
        if roots.is_empty() {
            return Err(invalid(&"it contains no PEM certificate"));
        }
        let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|error| invalid(&error))?;
        let mut config = config.with_root_certificates(roots).with_no_client_auth();
        config.resumption = Resumption::disabled();
        let mut authorization = HeaderValue::from_str(&format!("Bearer {}", token.trim()))
            .map_err(|_| InvalidCredentials::Token)?;
        authorization.set_sensitive(true);
        Ok(Self {
            tls: TlsConnector::from(Arc::new(config)),
            authorization,
        })
    }

    /// Fetches a node's view of itself and its cluster.
    pub async fn report(&self, node: &Address) -> NodeReport {
        self.request(node, Method::GET, "", NO_BODY, READ_TIMEOUT)
            .await
            .into()
    }

    /// Makes an uninitialized node bootstrap or join a cluster.
    ///
    /// # Errors
    /// [`NodeError::Refused`] if the node is already initialized, or is asked to join although it has databases.
    pub async fn initialize(&self, node: &Address, bootstrap: &Bootstrap) -> Result<(), NodeError> {
        self.change(node, Method::POST, "/bootstrap", Some(bootstrap))
            .await
            .map(drop)
    }

    /// Starts a mode switch, or aborts one by requesting the current mode.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn set_mode(&self, node: &Address, desired: &DesiredMode) -> Result<StartedSwitch, NodeError> {
        read(&self.change(node, Method::PUT, "/mode", Some(desired)).await?)
    }

    /// Promotes a node, or forces a failover.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn promote(&self, node: &Address, promotion: &Promotion) -> Result<StartedSwitch, NodeError> {
        read(
            &self
                .change(node, Method::POST, "/promote", Some(promotion))
                .await?,
        )
    }

    /// Starts moving the replicas of the node `name` to other nodes.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn drain(&self, node: &Address, name: &str) -> Result<(), NodeError> {
        let path = format!("{}/drain", node_path(name));
        self.change(node, Method::POST, &path, NO_BODY).await.map(drop)
    }

    /// Cancels the drain of the node `name`.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn undrain(&self, node: &Address, name: &str) -> Result<(), NodeError> {
        let path = format!("{}/undrain", node_path(name));
        self.change(node, Method::POST, &path, NO_BODY).await.map(drop)
    }

    /// Removes the node `name`, which must be drained unless it is `lost`. An unknown node is not an error.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn remove(&self, node: &Address, name: &str, lost: bool) -> Result<(), NodeError> {
        let path = format!("{}{}", node_path(name), if lost { "?lost=true" } else { "" });
        let response = self
            .request(node, Method::DELETE, &path, NO_BODY, CHANGE_TIMEOUT)
            .await?;
        if Problem::of(&response).is("unknown-node") {
            Ok(())
        } else {
            check_status(response).map(drop)
        }
    }

    /// Sets the failover policy.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn set_failover(&self, node: &Address, failover: &Failover) -> Result<(), NodeError> {
        self.change(node, Method::PUT, "/failover", Some(failover))
            .await
            .map(drop)
    }

    /// Sets the replication factor for quorum mode.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn set_replication_factor(
        &self,
        node: &Address,
        factor: ReplicationFactor,
    ) -> Result<(), NodeError> {
        let path = "/replication-factor";
        self.change(node, Method::PUT, path, Some(&factor))
            .await
            .map(drop)
    }

    pub(super) async fn change(
        &self,
        node: &Address,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
    ) -> Result<Response, NodeError> {
        check_status(self.request(node, method, path, body, CHANGE_TIMEOUT).await?)
    }

    pub(super) async fn request(
        &self,
        node: &Address,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
        timeout: Duration,
    ) -> Result<Response, TransportError> {
        self.send(node, method, &format!("{PATH}{path}"), body, timeout)
            .await
    }

    /// Unlike in [`Self::request`], the path is absolute.
    pub(super) async fn send(
        &self,
        node: &Address,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
        timeout: Duration,
    ) -> Result<Response, TransportError> {
        // Serializing these request types cannot fail.
        let body = body.map(|body| serde_json::to_vec(body).unwrap_or_default());
        self.send_bytes(node, method, path, body.unwrap_or_default(), timeout)
            .await
    }

    pub(super) async fn send_bytes(
        &self,
        node: &Address,
        method: Method,
        path: &str,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Response, TransportError> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, &node.host)
            .header(AUTHORIZATION, &self.authorization)
            .header(CONNECTION, "close")
            .body(Full::new(Bytes::from(body)))
            .map_err(|error| TransportError::NotSent(error.to_string()))?;
        exchange(&self.tls, node, request, timeout).await
    }
}

/// Omits the token.
impl fmt::Debug for NodeClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeClient").finish_non_exhaustive()
    }
}

pub(super) fn node_path(name: &str) -> String {
    format!("/nodes/{}", utf8_percent_encode(name, NON_ALPHANUMERIC))
}

/// Turns an error status into a [`NodeError`].
pub(super) fn check_status(response: Response) -> Result<Response, NodeError> {
    if response.status.is_success() {
        Ok(response)
    } else {
        Err(NodeError::from(&response))
    }
}

pub(super) fn read<T: DeserializeOwned>(response: &Response) -> Result<T, NodeError> {
    let unreadable = |error| NodeError::Unknown(single_line(&format!("cannot parse the response: {error}")));
    serde_json::from_slice(&response.body).map_err(unreadable)
}
