//! Evictions through the API that `kubectl drain` uses.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::command::{run_with_input, wait_for};
use crate::namespace::Namespace;

const TIMEOUT: Duration = Duration::from_secs(180);

/// A pod that has stopped. A finalizer keeps its StatefulSet from replacing it until this is dropped, so a test can check
/// that the cluster works without it.
#[derive(Debug)]
pub struct EvictedPod<'a> {
    namespace: &'a Namespace,
    name: String,
}

impl Namespace {
    /// Whether the PodDisruptionBudgets allow the eviction of a pod now.
    pub fn may_evict(&self, pod: &str) -> bool {
        self.request_eviction(pod, &json!({"dryRun": ["All"]}))
    }

    /// Evicts a pod as soon as that is allowed, and waits until it has stopped. `None` if it is refused until `timeout`.
    pub fn evict(&self, pod: &str, timeout: Duration) -> Option<EvictedPod<'_>> {
        let deadline = Instant::now() + timeout;
        let evicted = EvictedPod {
            namespace: self,
            name: pod.to_owned(),
        };
        // The first step fails while the pod is missing or terminating.
        while !(evicted.set_finalizers(&["e2e.pliantdb.dev/hold"]) && self.request_eviction(pod, &json!({})))
        {
            if Instant::now() > deadline {
                return None;
            }
            std::thread::sleep(Duration::from_millis(300));
        }
        // The kubelet deletes the pod again without a grace period, once its containers have stopped.
        let grace_period = || self.get("pod", pod)["metadata"]["deletionGracePeriodSeconds"].take();
        wait_for(&format!("{pod} to stop"), TIMEOUT, grace_period, |seconds| {
            *seconds == 0
        });
        Some(evicted)
    }

    fn request_eviction(&self, pod: &str, options: &serde_json::Value) -> bool {
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}, "deleteOptions": options});
        let path = format!("/api/v1/namespaces/{}/pods/{pod}/eviction", self.name());
        let output = run_with_input(
            self.command().args(["create", "--raw", &path, "-f", "-"]),
            &eviction.to_string(),
        );
        assert!(
            output.success || output.stderr.contains("disruption budget"),
            "{output:?}"
        );
        output.success
    }
}

impl EvictedPod<'_> {
    /// Lets the pod return with an empty volume, as on a new Kubernetes node with local disks.
    pub fn replace_volume(self) {
        self.namespace
            .kubectl(&["delete", "pvc", &format!("data-{}", self.name), "--wait=false"])
            .ok();
    }

    fn set_finalizers(&self, finalizers: &[&str]) -> bool {
        let patch = json!({"metadata": {"finalizers": finalizers}}).to_string();
        self.namespace
            .kubectl(&["patch", "pod", &self.name, "--type=merge", "-p", &patch])
            .success
    }
}

impl Drop for EvictedPod<'_> {
    fn drop(&mut self) {
        self.set_finalizers(&[]);
    }
}
