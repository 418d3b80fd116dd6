//! The two Secrets that the operator needs to call a cluster's nodes.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use pliant_crds::PliantCluster;

use super::context::Context;
use super::error::Error;
use super::names;
use crate::controllers::cluster::build::TOKEN_KEY;
use crate::nodes::NodeClient;

/// The key of the CA bundle in the node certificate's Secret.
const AUTHORITY_KEY: &str = "ca.crt";

/// The Secrets for calling the nodes, as read from the API server.
pub struct AdminCredentials {
    /// The Secret with the admin token.
    pub admin: Option<Secret>,
    /// The Secret with the certificate that nodes present to each other and to the operator.
    pub certificate: Option<Secret>,
}

impl AdminCredentials {
    /// Reads both Secrets. A missing Secret is not an error.
    pub async fn read(context: &Context, cluster: &PliantCluster) -> Result<Self, Error> {
        let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
        let (admin, certificate) = (names::admin_secret(&name), names::node_certificate(&name));
        let (admin, certificate) = tokio::try_join!(
            secret(context, &namespace, &admin),
            secret(context, &namespace, &certificate)
        )?;
        Ok(Self { admin, certificate })
    }

    /// The CA bundle of the nodes.
    pub fn authority(&self) -> Option<String> {
        value(self.certificate.as_ref()?, AUTHORITY_KEY)
    }

    /// A client for the nodes, or `None` until both the certificate and the token exist.
    pub fn client(&self, cluster: &str) -> Option<NodeClient> {
        let authority = self.authority()?;
        let token = value(self.admin.as_ref()?, TOKEN_KEY)?;
        NodeClient::new(&authority, &token)
            .inspect_err(|error| tracing::warn!(cluster, %error, "Cannot create a client for the nodes"))
            .ok()
    }
}

/// Reads a Secret, if it exists.
pub async fn secret(context: &Context, namespace: &str, name: &str) -> Result<Option<Secret>, Error> {
    let found = context.api::<Secret>(namespace).get_opt(name).await;
    found.map_err(Error::api(format!("read the Secret {name}")))
}

fn value(secret: &Secret, key: &str) -> Option<String> {
    let ByteString(value) = secret.data.as_ref()?.get(key)?;
    Some(String::from_utf8_lossy(value).into_owned())
}
