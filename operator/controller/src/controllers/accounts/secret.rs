//! The Secret of a `PliantUser`. Its annotations describe the current API key. Pure.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use pliant_crds::{PliantUser, Rotation};
use pliantdb_core::protocol;

use super::secret_template;
use crate::runtime::connection::NotReady;
use crate::runtime::fingerprint::fingerprint;
use crate::runtime::resources::has_elapsed;

/// `CLUSTER/USER`, after `NAMESPACE/` if the cluster is in another.
const USER_ANNOTATION: &str = "pliantdb.dev/user";
const KEY_ANNOTATION: &str = "pliantdb.dev/api-key";
const ISSUED_ANNOTATION: &str = "pliantdb.dev/issued-at";
const REVISION_ANNOTATION: &str = "pliantdb.dev/rotation-revision";
const TOKEN: &str = "token";
/// A fingerprint of the names of the operator's keys, labels and annotations. It reveals those that must be removed.
const FIELDS_ANNOTATION: &str = "pliantdb.dev/fields";

pub(super) struct IssuedKey {
    pub(super) name: String,
    pub(super) token: protocol::Secret,
    pub(super) issued_at: Timestamp,
    /// `spec.rotation.revision` at that time.
    pub(super) revision: i64,
}

impl IssuedKey {
    pub(super) fn read(secret: &Secret) -> Option<Self> {
        let annotation = |name| secret.annotations().get(name);
        let ByteString(token) = secret
            .data
            .as_ref()?
            .get(TOKEN)
            .filter(|token| !token.0.is_empty())?;
        Some(Self {
            name: annotation(KEY_ANNOTATION)?.clone(),
            token: protocol::Secret::new(str::from_utf8(token).ok()?),
            issued_at: annotation(ISSUED_ANNOTATION)?.parse().ok()?,
            revision: annotation(REVISION_ANNOTATION)?.parse().ok()?,
        })
    }

    /// Whether the key is among the user's `keys`, which it may not be after a restore, and no rotation is due.
    pub(super) fn is_current(&self, rotation: &Rotation, keys: &[String], now: Timestamp) -> bool {
        let is_old = rotation
            .interval
            .as_ref()
            .filter(|_| check_rotation(rotation).is_ok())
            .is_some_and(|interval| has_elapsed(interval, self.issued_at, now));
        keys.contains(&self.name) && self.revision == rotation.revision && !is_old
    }
}

/// With a shorter interval, each rotation would restart the grace period before any key is revoked.
pub(super) fn check_rotation(rotation: &Rotation) -> Result<(), NotReady> {
    let grace = &rotation.grace_period;
    match &rotation.interval {
        Some(interval) if interval.seconds().unwrap_or(0) < grace.seconds().unwrap_or(0) + 120 => Err((
            "InvalidSpec",
            format!(
                "spec.rotation.interval: {interval} must be at least 2m longer than gracePeriod ({grace})"
            ),
        )),
        _ => Ok(()),
    }
}

fn subject(user: &PliantUser) -> String {
    let subject = user.subject();
    let namespace = subject.tenant.map(|_| format!("{}/", subject.cluster_namespace));
    format!(
        "{}{}/{}",
        namespace.unwrap_or_default(),
        subject.cluster,
        subject.name
    )
}

pub(super) fn check_owner(user: &PliantUser, live: Option<&Secret>) -> Result<(), NotReady> {
    if live.is_none_or(|live| live.annotations().get(USER_ANNOTATION) == Some(&subject(user))) {
        return Ok(());
    }
    let name = user.secret_name();
    Err((
        "NameTaken",
        format!("the Secret {name} exists and is not this user's; delete it, or use another spec.secretName"),
    ))
}

pub(super) fn build(
    user: &PliantUser,
    key: &IssuedKey,
    urls: Vec<(&str, String)>,
    authority: Option<Vec<u8>>,
) -> Secret {
    let (account, template) = (
        user.subject(),
        user.spec.secret_template.clone().unwrap_or_default(),
    );
    let prefix = account.tenant.map(|_| ("database-prefix", account.prefix()));
    let credentials = [("username", account.name), (TOKEN, key.token.expose().to_owned())];
    let data = urls.into_iter().chain(credentials).chain(prefix);
    let data = data.map(|(name, value)| (name, value.into_bytes()));
    let data = data.chain(authority.map(|authority| ("ca.crt", authority)));
    let mut data = BTreeMap::from_iter(data.map(|(name, value)| (name.to_owned(), value)));
    secret_template::extend(&mut data, &template);
    let own = [
        (USER_ANNOTATION, subject(user)),
        (KEY_ANNOTATION, key.name.clone()),
        (ISSUED_ANNOTATION, key.issued_at.to_string()),
        (REVISION_ANNOTATION, key.revision.to_string()),
    ];
    let mut annotations = template.annotations;
    annotations.extend(own.map(|(name, value)| (name.to_owned(), value)));
    Secret {
        metadata: ObjectMeta {
            name: Some(user.secret_name()),
            namespace: user.namespace(),
            labels: Some(template.labels).filter(|labels| !labels.is_empty()),
            annotations: Some(annotations),
            ..ObjectMeta::default()
        },
        data: Some(
            data.into_iter()
                .map(|(name, value)| (name, ByteString(value)))
                .collect(),
        ),
        ..Secret::default()
    }
}

/// Finishes a Secret for [`matches`].
pub(super) fn seal(secret: &mut Secret) {
    let keys = Vec::from_iter(secret.data.iter().flat_map(BTreeMap::keys));
    let metadata = [secret.labels(), secret.annotations()].map(|entries| Vec::from_iter(entries.keys()));
    let fields = fingerprint(&(keys, metadata));
    secret.annotations_mut().insert(FIELDS_ANNOTATION.into(), fields);
}

/// Whether applying `desired` would change nothing. Other tools may add keys, labels and annotations.
pub(super) fn matches(live: &Secret, desired: &Secret) -> bool {
    fn contains<V: PartialEq>(all: Option<&BTreeMap<String, V>>, some: Option<&BTreeMap<String, V>>) -> bool {
        let mut some = some.into_iter().flatten();
        some.all(|(key, value)| all.and_then(|all| all.get(key)) == Some(value))
    }
    contains(live.data.as_ref(), desired.data.as_ref())
        && contains(Some(live.labels()), Some(desired.labels()))
        && contains(Some(live.annotations()), Some(desired.annotations()))
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;
    use serde_json::json;

    use super::*;

    #[test]
    fn key_is_replaced_when_it_is_old_unknown_or_of_another_revision() {
        let spec = json!({"cluster": "shop", "roles": [], "deletionPolicy": "Retain", "rotation": {"interval": "1h"}});
        let mut user: PliantUser =
            serde_json::from_value(json!({"metadata": {"name": "app", "uid": "1"}, "spec": spec}))
                .expect("a user");
        let issued = IssuedKey {
            name: "k".into(),
            token: protocol::Secret::new("t"),
            issued_at: Timestamp::UNIX_EPOCH,
            revision: 0,
        };
        let retained = build(&user, &issued, Vec::new(), None);
        let key = IssuedKey::read(&retained).expect("a key");
        let (keys, after) = (["k".to_owned()], |minutes| {
            Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minutes)
        });
        assert!(key.is_current(&user.spec.rotation, &keys, after(59)));
        assert!(!key.is_current(&user.spec.rotation, &keys, after(60)));
        assert!(!key.is_current(&user.spec.rotation, &[], after(0)));
        user.spec.rotation.revision = 1;
        assert!(!key.is_current(&user.spec.rotation, &keys, after(0)));

        assert!(
            check_owner(&user, Some(&retained)).is_ok()
                && check_owner(&user, Some(&Secret::default())).is_err()
        );
        let sealed = |authority| {
            let mut secret = build(&user, &key, Vec::new(), authority);
            seal(&mut secret);
            secret
        };
        let (plain, with_tls) = (sealed(None), sealed(Some(b"ca".to_vec())));
        assert!(matches(&plain, &plain) && !matches(&plain, &with_tls) && !matches(&with_tls, &plain));
    }
}
