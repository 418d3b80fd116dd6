//! How a pod gets its master keys.

use k8s_openapi::api::core::v1::{
    EnvVar, KeyToPath, PodSpec, ProjectedVolumeSource, SecretProjection, SecretVolumeSource, Volume,
    VolumeProjection,
};
use pliant_crds::{Encryption, KeyReference};

pub(super) const VOLUME: &str = "pliantdb-master-key";
pub(super) const FOLDER: &str = "/etc/pliantdb/encryption";
const CURRENT_FILE: &str = "key";
/// Not world-readable.
const MODE: Option<i32> = Some(0o440);

fn previous_files(encryption: &Encryption) -> impl Iterator<Item = (&KeyReference, String)> {
    (encryption.previous_keys.iter().zip(1..)).map(|(key, number)| (key, format!("previous-{number}")))
}

pub(super) fn variables(encryption: &Encryption) -> impl Iterator<Item = EnvVar> {
    let previous = previous_files(encryption).map(|(_, file)| format!("{FOLDER}/{file}"));
    let values = [
        ("PLIANT_MASTER_KEY_FILE", format!("{FOLDER}/{CURRENT_FILE}")),
        (
            "PLIANT_PREVIOUS_MASTER_KEY_FILES",
            Vec::from_iter(previous).join(":"),
        ),
    ];
    let set = values.into_iter().filter(|(_, value)| !value.is_empty());
    set.map(|(name, value)| EnvVar {
        name: name.into(),
        value: Some(value),
        value_from: None,
    })
}

pub(super) fn volume(encryption: &Encryption) -> Volume {
    let items = |key: &KeyReference, path| {
        Some(vec![KeyToPath {
            key: key.key.clone(),
            path,
            mode: None,
        }])
    };
    let (current, mut volume) = (encryption.current(), Volume::default());
    volume.name = VOLUME.into();
    if encryption.previous_keys.is_empty() {
        volume.secret = Some(SecretVolumeSource {
            items: items(&current, CURRENT_FILE.into()),
            secret_name: Some(current.secret_name),
            default_mode: MODE,
            optional: None,
        });
        return volume;
    }
    let files = std::iter::once((&current, CURRENT_FILE.into())).chain(previous_files(encryption));
    let sources = files.map(|(key, file)| VolumeProjection {
        secret: Some(SecretProjection {
            name: key.secret_name.clone(),
            items: items(key, file),
            optional: None,
        }),
        ..VolumeProjection::default()
    });
    volume.projected = Some(ProjectedVolumeSource {
        sources: Some(sources.collect()),
        default_mode: MODE,
    });
    volume
}

/// The current key of a pod, which may be older than the spec.
pub fn master_key_of(pod: Option<&PodSpec>) -> Option<KeyReference> {
    let mut volumes = pod?.volumes.as_ref()?.iter();
    let volume = volumes.find(|volume| volume.name == VOLUME)?;
    let (name, items) = match &volume.secret {
        Some(secret) => (secret.secret_name.as_ref()?, &secret.items),
        None => {
            let first = volume
                .projected
                .as_ref()?
                .sources
                .as_ref()?
                .first()?
                .secret
                .as_ref()?;
            (&first.name, &first.items)
        }
    };
    Some(KeyReference {
        secret_name: name.clone(),
        key: items.as_ref()?.first()?.key.clone(),
    })
}
