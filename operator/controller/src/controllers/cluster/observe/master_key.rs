//! Compares the master key in its Secret with the key that each volume was encrypted with.
//!
//! A node reads the key only when it starts, so it keeps serving after the Secret has changed, and then cannot restart.
//! Each PVC therefore records a digest of its key. That record outlasts the PliantCluster, as the volume does. A node that
//! starts with that key among its previous ones rotates its volume to the current key.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use pliant_crds::{KeyReference, PliantCluster};

use super::fetch::Observed;
use crate::controllers::cluster::build::master_key_of;
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::{credentials, names};

/// The annotation of a PVC with the digest of its master key.
pub const DIGEST_ANNOTATION: &str = "pliantdb.dev/master-key-digest";

/// From this apply version, all nodes accept previous keys.
const ROTATION_APPLY_VERSION: i32 = 14;

/// The state of `spec.encryption`.
#[derive(Clone, Debug, Default)]
pub struct MasterKey {
    pub reference: Option<KeyReference>,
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
    let read = async |key: &KeyReference| {
        let secret = credentials::secret(
            context,
            &cluster.namespace().unwrap_or_default(),
            &key.secret_name,
        )
        .await?;
        let written_at = secret.as_ref().and_then(last_write);
        Ok::<_, Error>((
            secret.and_then(|secret| digest_of(&secret.data?.get(&key.key)?.0)),
            written_at,
        ))
    };
    let current = encryption.current();
    let (digest, written_at) = read(&current).await?;
    let mut keys = vec![(&current, digest.clone())];
    let version = cluster.status.as_ref().and_then(|status| status.apply_version);
    let can_rotate = version.is_none_or(|version| version >= ROTATION_APPLY_VERSION);
    for previous in &encryption.previous_keys {
        keys.push((previous, read(previous).await?.0));
    }
    let unusable = keys
        .iter()
        .find(|(_, digest)| digest.is_none())
        .map(|(key, _)| *key);
    let accepted = &keys[..if can_rotate { keys.len() } else { 1 }];
    let is_dropped = |needed: &String| accepted.iter().all(|(_, digest)| digest.as_ref() != Some(needed));
    // A node rotates its volume when it starts, and the PVC records that only once the node serves.
    let mut rotated = Vec::new();
    for pod in observed.pods() {
        let own = master_key_of(pod.spec.as_ref()).filter(|own| keys.iter().all(|(key, _)| *key != own));
        if let Some(own) = own
            && read(&own).await?.0.as_ref().is_some_and(is_dropped)
        {
            rotated.push(names::pvc(&pod.name_any()));
        }
    }
    let others = observed.pvcs().filter(|pvc| {
        let is_lost =
            |recorded| unusable.is_some() || is_dropped(recorded) || rotated.contains(&pvc.name_any());
        pvc.metadata.deletion_timestamp.is_none()
            && pvc.annotations().get(DIGEST_ANNOTATION).is_some_and(is_lost)
    });
    let others = Vec::from_iter(others.map(ResourceExt::name_any));
    let conflict = (!others.is_empty()).then(|| {
        let KeyReference { secret_name, key } = unusable.unwrap_or(&current);
        let (problem, fix) = match unusable {
            Some(key) if *key != current => ("is missing or invalid", "put it back, or remove it from spec.encryption.previousKeys"),
            Some(_) => ("is missing or is not 64 hexadecimal digits", "put the key back"),
            None if can_rotate => ("has changed", "put the previous key back, or list it in spec.encryption.previousKeys"),
            None => ("has changed", "put the previous key back; upgrade the nodes before you rotate it"),
        };
        format!(
            "the master key \"{key}\" in the Secret {secret_name} {problem}, so the nodes of these PVCs cannot start: {}. \
             Restarts, evictions, scaling and hibernation wait until you {fix}. If it is lost, export the data while the \
             nodes still run. If the volumes do have this key, remove their annotation {DIGEST_ANNOTATION}",
            others.join(", ")
        )
    });
    Ok(MasterKey {
        reference: Some(current),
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
fn digest_of(key: &[u8]) -> Option<String> {
    let key =
        Some(key.trim_ascii()).filter(|key| key.len() == 64 && key.iter().all(u8::is_ascii_hexdigit))?;
    let mut hasher = blake3::Hasher::new_derive_key("pliantdb.dev 2027-01 master key digest of a PVC");
    hasher.update(&key.to_ascii_lowercase());
    Some(hasher.finalize().to_hex().to_string())
}
