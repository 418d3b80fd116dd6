//! Reads certificate Secrets by name, and updates them with optimistic concurrency.

use k8s_openapi::api::core::v1::Secret;
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::json;

use super::authority::Authority;
use super::content::{self, Content};
use super::renewal::Credentials;
use crate::controllers::cluster::build::{inheriting, metadata};
use crate::controllers::cluster::validate::ValidCluster;
use crate::metrics::Verb;
use crate::runtime::apply::check_owner;
use crate::runtime::context::Context;
use crate::runtime::credentials::secret;
use crate::runtime::error::Error;
use crate::runtime::inheritance;

/// A Secret as last read, which may not exist.
pub struct ManagedSecret {
    pub name: String,
    live: Option<Secret>,
}

impl ManagedSecret {
    /// Reads a Secret. Fails if it has another owner.
    pub async fn read(context: &Context, cluster: &ValidCluster, name: &str) -> Result<Self, Error> {
        let live = secret(context, &cluster.namespace, name).await?;
        Self::new(cluster, name, live)
    }

    /// Wraps a Secret that was already read. Fails if it has another owner.
    pub fn new(cluster: &ValidCluster, name: &str, live: Option<Secret>) -> Result<Self, Error> {
        if let Some(live) = &live {
            check_owner(cluster, "Secret", &live.metadata)?;
        }
        let name = name.to_owned();
        Ok(Self { name, live })
    }

    pub fn credentials(&self) -> Credentials {
        self.live.as_ref().map(content::credentials).unwrap_or_default()
    }

    /// The CAs in the Secret, oldest first.
    pub fn authorities(&self) -> impl Iterator<Item = Authority> {
        self.live.iter().flat_map(content::authorities)
    }

    /// Writes `content` unless the Secret already has it. Fails if the Secret has changed since it was read.
    pub async fn write(
        &self,
        context: &Context,
        cluster: &ValidCluster,
        content: &Content,
    ) -> Result<(), Error> {
        let (name, api) = (&self.name, context.api::<Secret>(&cluster.namespace));
        let mut metadata = metadata(cluster, name.clone());
        metadata.annotations = content.annotations();
        let Some(live) = &self.live else {
            let secret = Secret {
                metadata: inheriting(cluster, metadata),
                type_: Some(content::TYPE.into()),
                data: Some(content.values()),
                ..Secret::default()
            };
            context.metrics.record_write(Verb::Create, "Secret");
            let created = api.create(&PostParams::default(), &secret).await;
            return created
                .map(drop)
                .map_err(Error::api(format!("create the Secret {name}")));
        };
        // This also adopts a Secret that an earlier cluster of the same name left behind.
        let mut owners = live.metadata.owner_references.iter().flatten();
        if owners.any(|owner| owner.uid == cluster.uid) && content.is_in(live) {
            return inheritance::update(context, live, &cluster.inherited).await;
        }
        metadata.resource_version = live.metadata.resource_version.clone();
        let patch = Patch::Merge(json!({"metadata": metadata, "data": content.data}));
        context.metrics.record_write(Verb::Patch, "Secret");
        let patched = api.patch(name, &PatchParams::default(), &patch).await;
        patched
            .map(drop)
            .map_err(Error::api(format!("update the Secret {name}")))
    }

    pub fn issue_error(&self, source: rcgen::Error) -> Error {
        let secret = self.name.clone();
        Error::Certificate { secret, source }
    }
}
