//! Records which databases were restored from which source, so that a new resource with the same `spec.bootstrap` adopts one.
//!
//! The ConfigMap has no owner, because a database outlives its resource, and volumes outlive their cluster.

use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams, PostParams};
use pliant_crds::{DatabaseSource, PliantCluster};
use pliantdb_core::DatabaseName;
use serde_json::json;

use crate::metrics::Verb;
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::fingerprint::fingerprint;
use crate::runtime::names::RESTORED_DATABASES;
use crate::runtime::resources;

/// The entry of one database.
pub(super) struct Record<'a> {
    cluster: &'a PliantCluster,
    key: String,
    list: Option<ConfigMap>,
}

impl<'a> Record<'a> {
    pub(super) async fn read(
        context: &Context,
        cluster: &'a PliantCluster,
        name: &DatabaseName,
    ) -> Result<Self, Error> {
        let id = cluster
            .status
            .as_ref()
            .and_then(|status| status.cluster.as_deref());
        Ok(Self {
            cluster,
            key: format!("{}.{name}", id.unwrap_or_default()),
            list: resources::read(context, cluster, RESTORED_DATABASES).await?,
        })
    }

    /// `None` stands for a database that was not restored.
    pub(super) fn is(&self, source: Option<&DatabaseSource>) -> bool {
        let stored = self
            .list
            .as_ref()
            .and_then(|list| list.data.as_ref()?.get(&self.key));
        stored == source.map(fingerprint).as_ref()
    }

    pub(super) async fn set(&self, context: &Context, source: Option<&DatabaseSource>) -> Result<(), Error> {
        if self.is(source) {
            return Ok(());
        }
        let api = context.api::<ConfigMap>(&self.cluster.namespace().unwrap_or_default());
        let (key, value) = (self.key.clone(), source.map(fingerprint));
        let written = if self.list.is_some() {
            context.metrics.record_write(Verb::Patch, "ConfigMap");
            let patch = Patch::Merge(json!({"data": {key: value}}));
            api.patch(RESTORED_DATABASES, &PatchParams::default(), &patch)
                .await
        } else {
            context.metrics.record_write(Verb::Create, "ConfigMap");
            let mut list = ConfigMap::default();
            (list.metadata.name, list.data) = (
                Some(RESTORED_DATABASES.into()),
                value.map(|value| [(key, value)].into()),
            );
            api.create(&PostParams::default(), &list).await
        };
        written
            .map(drop)
            .map_err(Error::api(format!("write the ConfigMap {RESTORED_DATABASES}")))
    }
}

/// For a database that is deleted, or created empty.
pub(super) async fn forget(
    context: &Context,
    cluster: &PliantCluster,
    name: &DatabaseName,
) -> Result<(), Error> {
    Record::read(context, cluster, name)
        .await?
        .set(context, None)
        .await
}
