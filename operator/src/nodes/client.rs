//! What can be asked of a node.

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

use super::error::{NodeError, Problem, line};
use super::exchange::{Address, Answer, Broken, exchange};
use super::standing::Standing;

/// How long a node may take to say how its cluster is. It looks for the one that decides for three seconds, and says
/// also that there is none.
pub(super) const TELLING: Duration = Duration::from_secs(5);
/// How long a change may take: a node looks for the one that decides for a while, and waits for it.
pub(super) const CHANGING: Duration = Duration::from_secs(45);

/// No body.
pub(super) const NOTHING: Option<&()> = None;

/// Access to the nodes of one cluster, as its administrator.
pub struct NodeClient {
    tls: TlsConnector,
    authorization: HeaderValue,
}

/// Why nodes cannot be asked at all.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Unusable {
    /// There is nothing by which a node could be known.
    #[error("the nodes' authority cannot be used: {0}")]
    Authority(String),
    /// The token cannot be sent.
    #[error("the administrator's token has characters that no token can have; it must be printable ASCII")]
    Token,
}

impl NodeClient {
    /// Access to nodes whose certificates rest on one of these authorities (PEM), with the administrator's token.
    ///
    /// # Errors
    /// [`Unusable`], which does not repeat the token.
    pub fn new(authorities: &str, token: &str) -> Result<Self, Unusable> {
        let unusable = |error: &dyn fmt::Display| Unusable::Authority(error.to_string());
        let mut roots = RootCertStore::empty();
        for authority in CertificateDer::pem_slice_iter(authorities.as_bytes()) {
            let authority = authority.map_err(|error| unusable(&error))?;
            roots.add(authority).map_err(|error| unusable(&error))?;
        }
        if roots.is_empty() {
            return Err(unusable(&"there is no certificate in PEM in it"));
        }
        let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|error| unusable(&error))?;
        let mut config = config.with_root_certificates(roots).with_no_client_auth();
        config.resumption = Resumption::disabled();
        let mut authorization =
            HeaderValue::from_str(&format!("Bearer {}", token.trim())).map_err(|_| Unusable::Token)?;
        authorization.set_sensitive(true);
        Ok(Self {
            tls: TlsConnector::from(Arc::new(config)),
            authorization,
        })
    }

    /// What a node says of itself and its cluster.
    pub async fn standing(&self, node: &Address) -> Standing {
        self.ask(node, Method::GET, "", NOTHING, TELLING).await.into()
    }

    /// Tells a node that waits for it how it becomes part of a cluster.
    ///
    /// # Errors
    /// [`NodeError::Refused`] when it does not wait, or has databases and is to join.
    pub async fn form(&self, node: &Address, formation: &Bootstrap) -> Result<(), NodeError> {
        self.change(node, Method::POST, "/formation", Some(formation))
            .await
            .map(drop)
    }

    /// Brings the cluster into a mode, or back into that of before.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn set_mode(&self, node: &Address, wanted: &DesiredMode) -> Result<StartedSwitch, NodeError> {
        read(&self.change(node, Method::PUT, "/mode", Some(wanted)).await?)
    }

    /// Lets another node lead.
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

    /// Lets others take over what the node `name` holds.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn drain(&self, node: &Address, name: &str) -> Result<(), NodeError> {
        let path = format!("{}/drain", path_of(name));
        self.change(node, Method::POST, &path, NOTHING).await.map(drop)
    }

    /// Lets the node `name` hold data again.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn undrain(&self, node: &Address, name: &str) -> Result<(), NodeError> {
        let path = format!("{}/undrain", path_of(name));
        self.change(node, Method::POST, &path, NOTHING).await.map(drop)
    }

    /// Takes the node `name` out of the cluster: one that holds nothing any more, or one that is `lost` with what it
    /// holds. One that is no part of it is out.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn remove(&self, node: &Address, name: &str, lost: bool) -> Result<(), NodeError> {
        let path = format!("{}{}", path_of(name), if lost { "?lost=true" } else { "" });
        let answer = self.ask(node, Method::DELETE, &path, NOTHING, CHANGING).await?;
        match Problem::of(&answer).is("unknown-node") {
            true => Ok(()),
            false => done(answer).map(drop),
        }
    }

    /// Says what happens when the leader is gone.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn set_failover(&self, node: &Address, failover: &Failover) -> Result<(), NodeError> {
        self.change(node, Method::PUT, "/failover", Some(failover))
            .await
            .map(drop)
    }

    /// Says on how many nodes the data is to be in quorum mode.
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
    ) -> Result<Answer, NodeError> {
        done(self.ask(node, method, path, body, CHANGING).await?)
    }

    pub(super) async fn ask(
        &self,
        node: &Address,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
        patience: Duration,
    ) -> Result<Answer, Broken> {
        // Names, numbers and choices can always be written.
        let body = body.map(|body| serde_json::to_vec(body).unwrap_or_default());
        let request = Request::builder()
            .method(method)
            .uri(format!("{PATH}{path}"))
            .header(HOST, &node.host)
            .header(AUTHORIZATION, &self.authorization)
            .header(CONNECTION, "close")
            .body(Full::new(Bytes::from(body.unwrap_or_default())))
            .map_err(|error| Broken::Unsent(error.to_string()))?;
        exchange(&self.tls, node, request, patience).await
    }
}

/// Without the token.
impl fmt::Debug for NodeClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeClient").finish_non_exhaustive()
    }
}

pub(super) fn path_of(name: &str) -> String {
    format!("/nodes/{}", utf8_percent_encode(name, NON_ALPHANUMERIC))
}

/// The answer, if the node did what it was asked for.
pub(super) fn done(answer: Answer) -> Result<Answer, NodeError> {
    match answer.status.is_success() {
        true => Ok(answer),
        false => Err(NodeError::from(&answer)),
    }
}

pub(super) fn read<T: DeserializeOwned>(answer: &Answer) -> Result<T, NodeError> {
    let unreadable = |error| NodeError::Unknown(line(&format!("the answer cannot be read: {error}")));
    serde_json::from_slice(&answer.body).map_err(unreadable)
}
