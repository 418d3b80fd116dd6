//! Compares the master key in its Secret with the key that each volume was encrypted with.
//!
//! A node reads the key only when it starts, so it keeps serving after the Secret has changed, and then cannot restart.
//! Each PVC therefore records a digest of its key. That record outlasts the PliantCluster, as the volume does.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use pliant_crds::PliantCluster;

use super::fetch::Observed;
use crate::runtime::context::Context;
use crate::runtime::credentials;
use crate::runtime::error::Error;

/// The annotation of a PVC with the digest of its master key.
pub const DIGEST_ANNOTATION: &str = "pliantdb.dev/master-key-digest";

/// The state of `spec.encryption`.
#[derive(Clone, Debug, Default)]
pub struct MasterKey {
    /// The digest of the key in the Secret, if there is one.
    pub digest: Option<String>,
    /// The last write to the Secret. A node that started earlier may have another key.
    pub written_at: Option<Timestamp>,
    /// Why some nodes could not start with this Secret, and the fix.
    pub conflict: Option<String>,
}

pub(super) async fn observe(
    context: &Context,
    cluster: &PliantCluster,
    observed: &Observed,
) -> Result<MasterKey, Error> {
    let Some(encryption) = &cluster.spec.encryption else {
        return Ok(MasterKey::default());
    };
    let (name, key) = (&encryption.secret_name, &encryption.key);
    let secret = credentials::secret(context, &cluster.namespace().unwrap_or_default(), name).await?;
    let written_at = secret.as_ref().and_then(last_write);
    let digest = secret.and_then(|secret| Some(digest_of(&secret.data?.get(key)?.0)));
    let others = observed.pvcs().filter(|pvc| {
        let recorded = pvc.annotations().get(DIGEST_ANNOTATION);
        pvc.metadata.deletion_timestamp.is_none() && recorded.is_some() && recorded != digest.as_ref()
    });
    let others = Vec::from_iter(others.map(ResourceExt::name_any));
    let conflict = (!others.is_empty()).then(|| {
        let problem = if digest.is_some() { "has changed" } else { "is missing" };
        format!(
            "the master key \"{key}\" in the Secret {name} {problem}, so the nodes of these PVCs cannot start: {}. Restarts, \
             evictions, scaling and hibernation wait until you put the previous key back. If it is lost, export the data \
             while the nodes still run. If the volumes do have this key, remove their annotation {DIGEST_ANNOTATION}",
            others.join(", ")
        )
    });
    Ok(MasterKey {
        digest,
        written_at,
        conflict,
    })
}

fn last_write(secret: &Secret) -> Option<Timestamp> {
    let writes = secret
        .managed_fields()
        .iter()
        .filter_map(|entry| entry.time.as_ref());
    let created = secret.metadata.creation_timestamp.as_ref();
    writes.chain(created).map(|time| time.0).max()
}

/// Ignores case and surrounding white space, as the nodes do. The key has 256 random bits, so the digest does not reveal it.
fn digest_of(key: &[u8]) -> String {
    let mut hasher = blake3::Hasher::new_derive_key("pliantdb.dev 2027-01 master key digest of a PVC");
    hasher.update(&key.trim_ascii().to_ascii_lowercase());
    hasher.finalize().to_hex().to_string()
}
