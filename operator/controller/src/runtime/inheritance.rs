//! Gives objects the labels and annotations of `spec.inheritedMetadata`.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pliant_crds::InheritedMetadata;
use serde_json::{Value, json};

use super::context::Context;
use super::error::Error;
use super::resources::{self, Namespaced};

/// These list the inherited keys of an object, separated by commas, so that they can be changed and removed.
const LABELS_ANNOTATION: &str = "pliantdb.dev/inherited-labels";
const ANNOTATIONS_ANNOTATION: &str = "pliantdb.dev/inherited-annotations";

type Entries = Option<BTreeMap<String, String>>;

/// Replaces the entries that `metadata` has inherited. Its own entries stay.
pub fn inherit(metadata: &mut ObjectMeta, inherited: &InheritedMetadata) {
    let mut take = |key| metadata.annotations.as_mut()?.remove(key);
    let (labels, annotations) = (take(LABELS_ANNOTATION), take(ANNOTATIONS_ANNOTATION));
    let labels = replace(&mut metadata.labels, labels.as_deref(), &inherited.labels);
    let annotations = replace(
        &mut metadata.annotations,
        annotations.as_deref(),
        &inherited.annotations,
    );
    for (key, list) in [(LABELS_ANNOTATION, labels), (ANNOTATIONS_ANNOTATION, annotations)] {
        if !list.is_empty() {
            metadata
                .annotations
                .get_or_insert_default()
                .insert(key.into(), list);
        }
    }
}

/// Returns the list of the added keys.
fn replace(entries: &mut Entries, earlier: Option<&str>, inherited: &BTreeMap<String, String>) -> String {
    if let Some((entries, earlier)) = entries.as_mut().zip(earlier) {
        entries.retain(|key, _| earlier.split(',').all(|old| old != key));
    }
    let mut added = Vec::new();
    for (key, value) in inherited {
        let entries = entries.get_or_insert_default();
        if !entries.contains_key(key) {
            entries.insert(key.clone(), value.clone());
            added.push(key.as_str());
        }
    }
    added.join(",")
}

/// Patches an object that is not written by server-side apply, if that changes anything.
pub async fn update(
    context: &Context,
    live: &impl Namespaced,
    inherited: &InheritedMetadata,
) -> Result<(), Error> {
    let (before, mut after) = (live.meta(), live.meta().clone());
    inherit(&mut after, inherited);
    if after == *before {
        return Ok(());
    }
    let changes = json!({
        "labels": changes(before.labels.as_ref(), after.labels.unwrap_or_default()),
        "annotations": changes(before.annotations.as_ref(), after.annotations.unwrap_or_default()),
    });
    resources::patch_metadata(context, live, changes).await
}

/// The merge patch between two maps.
fn changes(before: Option<&BTreeMap<String, String>>, after: BTreeMap<String, String>) -> Value {
    let keys = before.into_iter().flat_map(BTreeMap::keys);
    let mut changes = BTreeMap::from_iter(keys.map(|key| (key.clone(), None)));
    changes.extend(after.into_iter().map(|(key, value)| (key, Some(value))));
    changes.retain(|key, value| before.and_then(|before| before.get(key)) != value.as_ref());
    json!(changes)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Secret;

    use super::*;
    use crate::samples;
    use crate::samples::api::Api;

    #[tokio::test]
    async fn inherited_entries_follow_the_spec_and_own_ones_stay() {
        const PATH: &str = "/api/v1/namespaces/store/secrets/a";
        let api = Api::default();
        let secret = json!({"metadata": {"name": "a", "namespace": "store", "labels": {"own": "1"}}});
        api.objects().by_path.insert(PATH.into(), secret);
        for (labels, expected, writes) in [
            (json!({}), json!({"own": "1"}), 0),
            (
                json!({"own": "2", "a": "1", "b": "1"}),
                json!({"own": "1", "a": "1", "b": "1"}),
                1,
            ),
            (json!({"a": "2"}), json!({"own": "1", "a": "2"}), 2),
            (json!({"a": "2"}), json!({"own": "1", "a": "2"}), 2),
            (json!({}), json!({"own": "1"}), 3),
        ] {
            let live: Secret = serde_json::from_value(api.objects().by_path[PATH].clone()).expect("a Secret");
            let inherited = serde_json::from_value(json!({ "labels": labels })).expect("labels");
            update(&samples::context(&api), &live, &inherited)
                .await
                .expect("patched");
            let objects = api.objects();
            assert_eq!(
                (&objects.by_path[PATH]["metadata"]["labels"], objects.writes),
                (&expected, writes)
            );
        }
    }
}
