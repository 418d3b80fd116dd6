//! `kubectl apply` rejects invalid specs with the validation rule's message.

use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, wait_for};
use serde_json::{Value, json};

use crate::rebalancing::apply;

#[test]
fn every_rule_rejects_with_its_message() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("refusals");
    let cases: [(&str, Value, &str); 40] = [
        ("no nodes", json!({"nodes": 0}), "spec.nodes"),
        (
            "JWTs without keys",
            json!({"jwt": {"audience": "us", "issuer": "them"}}),
            "set issuer to the URL of an OpenID Connect provider",
        ),
        (
            "JWTs of any issuer",
            json!({"jwt": {"audience": "us", "jwksUrl": "https://login.test/keys"}}),
            "set issuer to the iss claim",
        ),
        (
            "every client as a proxy",
            json!({"trustedProxies": ["0.0.0.0/0"]}),
            "spec.trustedProxies",
        ),
        (
            "a quorum of two",
            json!({"mode": "Quorum", "nodes": 2}),
            "Quorum mode needs at least 3 nodes",
        ),
        (
            "more replicas than nodes",
            json!({"mode": "Quorum", "nodes": 3, "replicationFactor": 5}),
            "replicationFactor cannot be greater than the number of nodes",
        ),
        (
            "an even number of replicas",
            json!({"replicationFactor": 4}),
            "replicationFactor must be 3, 5 or 7",
        ),
        (
            "automatic failover of two",
            json!({"nodes": 2, "failover": {"policy": "Automatic"}}),
            "failover.policy Automatic needs at least 3 nodes",
        ),
        (
            "a failover delay that is too short",
            json!({"nodes": 3, "failover": {"policy": "Automatic", "delay": "1s"}}),
            "delay must be from 3s to 24h",
        ),
        (
            "a failover delay of more than a day",
            json!({"nodes": 3, "failover": {"policy": "Automatic", "delay": "1d1s"}}),
            "delay must be from 3s to 24h",
        ),
        (
            "a maximum size below the size",
            json!({"storage": {"size": "2Gi", "maxSize": "1Gi"}}),
            "maxSize cannot be less than size",
        ),
        (
            "autoscaling with one leader",
            json!({"nodes": 3, "autoscaling": {"maxNodes": 6}}),
            "autoscaling needs Quorum mode",
        ),
        (
            "a maximum below the minimum",
            json!({"mode": "Quorum", "nodes": 6, "autoscaling": {"maxNodes": 3}}),
            "raise maxNodes",
        ),
        (
            "a scale-in delay beyond the history",
            json!({"mode": "Quorum", "nodes": 3, "autoscaling": {"maxNodes": 6, "scaleInAfter": "31d"}}),
            "from 1m to 30d",
        ),
        (
            "a window for added nodes",
            json!({"maintenance": {"windows": [{"name": "a", "start": "0 2 * * *", "duration": "1h", "allow": ["AddNodes"]}]}}),
            "allow Rebalance instead",
        ),
        (
            "two sources of a certificate",
            json!({"tls": {"secretName": "mine", "issuer": "SelfManaged"}}),
            "set exactly one of secretName (to use your own certificate) and issuer",
        ),
        (
            "cert-manager without an issuer",
            json!({"tls": {"issuer": "CertManager"}}),
            "issuerRef is required if issuer is CertManager",
        ),
        (
            "a start cutoff as long as the window",
            json!({"maintenance": {"windows": [{"name": "a", "start": "0 2 * * *", "duration": "1h", "startCutoff": "1h"}]}}),
            "startCutoff must be shorter than duration",
        ),
        (
            "a window with seconds",
            json!({"maintenance": {"windows": [{"name": "a", "start": "0 0 2 * * *", "duration": "1h"}]}}),
            "spec.maintenance.windows[0].start",
        ),
        (
            "version and image",
            json!({"version": "0.1.0", "image": "a:1"}),
            "set version or image, not both",
        ),
        (
            "a version with a space",
            json!({"version": "0 1"}),
            "spec.version",
        ),
        ("an empty image", json!({"image": ""}), "spec.image"),
        (
            "an invalid Secret name",
            json!({"tls": {"secretName": "Shop TLS"}}),
            "spec.tls.secretName",
        ),
        ("no storage", json!({"storage": null}), "spec.storage"),
        (
            "no size",
            json!({"storage": {}}),
            "spec.storage.size: Required value",
        ),
        (
            "a size below the minimum",
            json!({"storage": {"size": "200Mi"}}),
            "size must be at least 256Mi",
        ),
        (
            "a size in words",
            json!({"storage": {"size": "ten gigabytes"}}),
            "spec.storage.size",
        ),
        (
            "an unknown retention",
            json!({"storage": {"size": "1Gi", "retention": "Keep"}}),
            "supported values: \"Retain\", \"Delete\"",
        ),
        (
            "too little memory",
            json!({"resources": {"limits": {"memory": "64Mi"}}}),
            "limits.memory must be at least 128Mi",
        ),
        (
            "requests above limits",
            json!({"resources": {"requests": {"cpu": "2"}, "limits": {"cpu": "1500m"}}}),
            "requests cannot be greater than limits",
        ),
        (
            "integer requests above limits",
            json!({"resources": {"requests": {"cpu": 2}, "limits": {"cpu": "1500m"}}}),
            "requests cannot be greater than limits",
        ),
        (
            "too little memory as an integer",
            json!({"resources": {"limits": {"memory": 512}}}),
            "limits.memory must be at least 128Mi",
        ),
        (
            "a class without a load balancer",
            json!({"services": {"any": {"loadBalancerClass": "example.test/lb"}}}),
            "loadBalancerClass needs type LoadBalancer",
        ),
        (
            "a load balancer without TLS",
            json!({"services": {"any": {"type": "LoadBalancer"}}}),
            "services.any would expose tokens and data in plain text",
        ),
        (
            "a traffic policy without external traffic",
            json!({"services": {"any": {"externalTrafficPolicy": "Local"}}}),
            "externalTrafficPolicy needs type NodePort or LoadBalancer",
        ),
        (
            "a reserved label",
            json!({"podTemplate": {"labels": {"app.kubernetes.io/name": "x"}}}),
            "reserved for the operator",
        ),
        (
            "a reserved annotation",
            json!({"podTemplate": {"annotations": {"pliantdb.dev/build": "x"}}}),
            "reserved for the operator",
        ),
        (
            "a reserved variable",
            json!({"podTemplate": {"env": [{"name": "PLIANT_DATA", "value": "/tmp"}]}}),
            "reserved for the operator",
        ),
        (
            "a grace period that is too short",
            json!({"podTemplate": {"terminationGracePeriodSeconds": 1}}),
            "spec.podTemplate.terminationGracePeriodSeconds",
        ),
        (
            "an unknown field",
            json!({"color": "blue"}),
            "unknown field \"spec.color\"",
        ),
    ];
    for (case, spec, expected) in cases {
        let error = namespace.apply(&Database::manifest("db", &spec)).refused();
        assert!(error.contains(expected), "{case}: {error}");
    }
    for name in ["a.b", "9lives", &"a".repeat(41)] {
        let error = namespace.apply(&Database::manifest(name, &json!({}))).refused();
        assert!(
            error.contains("metadata.name must consist of at most 40"),
            "{name}: {error}"
        );
    }
    assert_eq!(namespace.names("pliantclusters"), Vec::<String>::new());
}

#[test]
fn shards_must_not_exceed_max_shards() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("max-shards");
    let spec = |shards: u32| json!({"cluster": "db", "shards": shards, "maxShards": 2});
    let error = apply(&namespace, "shop", &spec(3)).refused();
    assert!(error.contains("shards must not exceed maxShards"), "{error}");
    apply(&namespace, "shop", &spec(2)).ok();
}

#[test]
fn scale_subresource_is_validated_too() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("scale");
    // Paused, so that no pods start.
    let quorum = json!({"nodes": 3, "mode": "Quorum", "paused": true});
    namespace.apply(&Database::manifest("db", &quorum)).ok();
    let error = namespace
        .kubectl(&["scale", "pliantcluster/db", "--replicas=2"])
        .refused();
    assert!(error.contains("Quorum mode needs at least 3 nodes"), "{error}");
}

#[test]
fn default_mode_is_not_left_by_scaling_in() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("default-scale");
    let spec = json!({"nodes": 3, "mode": null, "paused": true});
    namespace.apply(&Database::manifest("db", &spec)).ok();
    let error = namespace.patch("db", &json!({"spec": {"nodes": 2}})).refused();
    assert!(error.contains("would end Quorum mode"), "{error}");
    namespace
        .patch("db", &json!({"spec": {"nodes": 2, "mode": "OneLeader"}}))
        .ok();
}

#[test]
fn limits_are_removed_only_together_with_the_size_that_they_reached() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("remove-limits");
    let spec = json!({
        "nodes": 3, "mode": "Quorum", "paused": true,
        "storage": {"size": "1Gi", "maxSize": "8Gi"}, "autoscaling": {"maxNodes": 9},
    });
    namespace.apply(&Database::manifest("db", &spec)).ok();
    let observed = || namespace.get("pliantcluster", "db")["status"]["observedGeneration"].clone();
    wait_for("the first status", Duration::from_mins(1), observed, |observed| {
        observed.as_i64() > Some(0)
    });
    // No node runs, so the operator keeps this.
    let grown = json!({"status": {"capacity": {"nodes": 6, "volumeSize": "4Gi"}}}).to_string();
    namespace
        .kubectl(&[
            "patch",
            "pliantcluster/db",
            "--subresource=status",
            "--type=merge",
            "--patch",
            &grown,
        ])
        .ok();
    for (removal, size, expected) in [
        (
            json!({"autoscaling": null}),
            json!({"autoscaling": null, "nodes": 6}),
            "also set spec.nodes",
        ),
        (
            json!({"storage": {"maxSize": null}}),
            json!({"storage": {"maxSize": null, "size": "4Gi"}}),
            "also set spec.storage.size",
        ),
    ] {
        let error = namespace.patch("db", &json!({"spec": removal})).refused();
        assert!(error.contains(expected), "{error}");
        namespace.patch("db", &json!({"spec": size})).ok();
    }
}
