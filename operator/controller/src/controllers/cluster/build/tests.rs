//! The objects that are built for a spec.

use super::*;
use crate::controllers::cluster::validate::validate;
use crate::samples;
use serde_json::{Value, json};

#[test]
fn pods_meet_the_restricted_pod_security_level() {
    let cluster = samples::valid_cluster();
    let pod = release(&cluster, &cluster.groups[0])
        .template
        .spec
        .expect("a pod");
    let security = pod.security_context.expect("a pod security context");
    assert_eq!(security.run_as_non_root, Some(true));
    assert_eq!(
        security.seccomp_profile.expect("a profile").type_,
        "RuntimeDefault"
    );
    assert_eq!(pod.automount_service_account_token, Some(false));
    for container in &pod.containers {
        let security = container.security_context.as_ref().expect("a security context");
        assert_eq!(security.allow_privilege_escalation, Some(false));
        assert_eq!(security.read_only_root_filesystem, Some(true));
        let dropped = security.capabilities.as_ref().and_then(|caps| caps.drop.clone());
        assert_eq!(dropped, Some(vec!["ALL".to_string()]));
    }
}

fn valid(mut spec: Value) -> ValidCluster {
    spec["storage"] = json!({"size": "1Gi"});
    let mut cluster = samples::cluster();
    cluster.spec = serde_json::from_value(spec).expect("a spec");
    validate(&cluster, &samples::settings()).expect("valid")
}

fn pod(spec: Value) -> Value {
    let cluster = valid(spec);
    json!(release(&cluster, &cluster.groups[0]).template.spec)
}

/// One field of each item of a list.
fn each(list: &Value, field: &str) -> Vec<Value> {
    let items = list.as_array().expect("a list").iter();
    items.map(|item| item[field].clone()).collect()
}

#[test]
fn fields_that_are_unset_do_not_change_the_request_of_a_released_operator() {
    let request = |spec| valid(spec).groups.remove(0).spec_fingerprint;
    // The fingerprint of `["u-1",null,null,null,{"labels":{"team":"a"}}]`. Another one would restart every database.
    let released = "1f4a564ee872d750";
    let template = json!({"labels": {"team": "a"}, "sidecars": []});
    let spec = json!({"podTemplate": template, "serviceAccount": {"annotations": {"a": "b"}}});
    assert_eq!(request(spec), released);
    let group = |storage: Value| json!({"nodeGroups": [{"name": "a", "nodes": 1, "storage": storage}]});
    assert_eq!(
        request(group(json!({"size": "5Gi"}))),
        request(group(Value::Null))
    );
}

/// The arguments of a node, a server and a worker.
fn command_lines(spec: Value) -> [String; 3] {
    let mut cluster = valid(spec);
    cluster.role_plan.image = Some(cluster.image.clone());
    let [server, worker] = [names::Component::Server, names::Component::Worker].map(|component| {
        let built = deployment(&cluster, component).expect("a Deployment");
        built.spec.expect("a spec").template
    });
    [release(&cluster, &cluster.groups[0]).template, server, worker].map(|template| {
        let container = template.spec.expect("a pod").containers.remove(0);
        container.args.expect("arguments").join(" ")
    })
}

#[test]
fn released_jwt_settings_keep_their_fingerprint_and_arguments() {
    let mut spec = json!({"jwt": {"jwksUrl": "https://login.test/keys", "audience": "us"}});
    let released = "4ccf187a31906990";
    assert_eq!(valid(spec.clone()).groups[0].spec_fingerprint, released);
    assert_eq!(
        command_lines(spec.clone()),
        [
            "serve --config /etc/pliantdb/config/config.yaml",
            "serve --role=server",
            "serve --role=worker"
        ]
    );
    spec["trustedProxies"] = json!(["192.0.2.1"]);
    assert_ne!(valid(spec).groups[0].spec_fingerprint, released);
}

#[test]
fn claim_and_proxy_settings_are_flags_of_every_role() {
    let spec = json!({
        "trustedProxies": ["192.0.2.0/24", "::1"],
        "jwt": {
            "issuer": "https://login.test", "audience": "us", "audienceClaim": "azp", "rolesClaim": "a.b",
            "roleMapping": {"ops": "writer"}, "defaultRoles": ["c", "d"], "requiredClaims": {"e": "$(F),g"},
        },
    });
    let flags = concat!(
        " --trusted-proxies=192.0.2.0/24,::1 --jwt-audience-claim=azp --jwt-roles-claim=a.b",
        r#" --jwt-role-mapping={"ops":"writer"}"#,
        r#" --jwt-default-roles=c,d --jwt-required-claims={"e":"$$(F),g"}"#
    );
    for line in command_lines(spec.clone()) {
        assert!(line.ends_with(flags), "{line}");
    }
    let variables = each(&pod(spec)["containers"][0]["env"], "name");
    assert!(variables.contains(&json!("PLIANT_JWT_ISSUER")));
    assert!(!variables.contains(&json!("PLIANT_JWKS_FILE")));
}

#[test]
fn hostname_spreading_does_not_depend_on_zone_labels() {
    let preferred = |pod: &Value| {
        pod["affinity"]["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"].clone()
    };
    let default = pod(json!({}));
    assert_eq!(
        each(&default["topologySpreadConstraints"], "topologyKey"),
        [names::ZONE_LABEL]
    );
    assert_eq!(
        preferred(&default)[0]["podAffinityTerm"]["topologyKey"],
        "kubernetes.io/hostname"
    );

    let term = json!({"weight": 7, "podAffinityTerm": {"topologyKey": "rack"}});
    let affinity = json!({"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [term]}});
    let merged = pod(json!({"podTemplate": {"affinity": affinity}}));
    assert_eq!(each(&preferred(&merged), "weight"), [7, 100]);

    let constraint = json!({"maxSkew": 1, "topologyKey": "rack", "whenUnsatisfiable": "DoNotSchedule"});
    let replaced = pod(json!({"podTemplate": {"topologySpreadConstraints": [constraint]}}));
    assert_eq!(replaced["affinity"], Value::Null);
}

#[test]
fn pre_stop_sleep_and_shutdown_fit_in_the_grace_period() {
    for (grace, sleep, timeout) in [(5, 1, 1), (12, 4, 4), (30, 5, 21), (3600, 5, 3591)] {
        let spec = json!({"podTemplate": {"terminationGracePeriodSeconds": grace}});
        let config = config_map::text(&valid(spec.clone()));
        assert!(
            config.contains(&format!("shutdownTimeout: {timeout}s")),
            "{config}"
        );
        assert_eq!(
            pod(spec)["containers"][0]["lifecycle"]["preStop"]["sleep"]["seconds"],
            sleep
        );
    }
}

#[test]
fn spec_overrides_default_variables_without_duplicates() {
    let env = json!([{"name": "PLIANT_DUAL_STACK", "value": "false"}]);
    let pod = pod(json!({"podTemplate": {"env": env}}));
    let values = |name: &str| {
        let variables = pod["containers"][0]["env"].as_array().expect("variables").iter();
        Vec::from_iter(variables.filter(|it| it["name"] == name).map(|it| &it["value"]))
    };
    assert_eq!(values("PLIANT_DUAL_STACK"), ["false"]);
    assert_eq!(values("PLIANT_TRANSFER_ON_SHUTDOWN"), ["true"]);
}

#[test]
fn additions_reach_the_pod() {
    let pod = pod(json!({"podTemplate": {
        "sidecars": [{"name": "log", "image": "a"}],
        "initContainers": [{"name": "seed", "image": "a", "securityContext": {"runAsUser": 7}}],
        "volumes": [{"name": "keys", "emptyDir": {}}],
        "volumeMounts": [{"name": "keys", "mountPath": "/keys"}],
        "securityContext": {"runAsUser": 1000}
    }}));
    assert_eq!(each(&pod["containers"], "name"), ["node", "log"]);
    assert_eq!(
        pod["containers"][1]["securityContext"]["capabilities"]["drop"],
        json!(["ALL"])
    );
    assert_eq!(
        pod["initContainers"][0]["securityContext"],
        json!({"runAsUser": 7})
    );
    assert_eq!(
        each(&pod["volumes"], "name"),
        ["config", "admin", "nodes", "keys"]
    );
    assert!(each(&pod["containers"][0]["volumeMounts"], "mountPath").contains(&json!("/keys")));
    let security = &pod["securityContext"];
    assert_eq!([&security["runAsUser"], &security["fsGroup"]], [1000, 65_532]);
}

#[test]
fn load_balancer_mixes_tcp_and_udp_only_on_request_or_if_it_already_does() {
    let build = |template: Value, live: &[Service]| {
        let [any, ..] = auxiliary_objects(&valid(json!({"services": {"any": template}})), live).services;
        any
    };
    let protocols =
        |template, live: &[Service]| each(&json!(build(template, live).spec)["ports"], "protocol");
    let load_balancer = || json!({"type": "LoadBalancer"});
    let mixed = || json!({"type": "LoadBalancer", "protocols": ["QUIC", "HTTP"]});
    assert_eq!(protocols(json!({"type": "NodePort"}), &[]), ["TCP", "UDP"]);
    assert_eq!(protocols(load_balancer(), &[]), ["TCP"]);
    assert_eq!(protocols(mixed(), &[]), ["TCP", "UDP"]);

    assert_eq!(protocols(load_balancer(), &[build(json!({}), &[])]), ["TCP"]);
    let live = [build(mixed(), &[])];
    assert_eq!(protocols(load_balancer(), &live), ["TCP", "UDP"]);
    assert_eq!(
        protocols(json!({"type": "LoadBalancer", "protocols": ["QUIC"]}), &live),
        ["UDP"]
    );
}

#[test]
fn service_and_service_account_settings_are_passed_on() {
    let leader = json!({"type": "LoadBalancer", "loadBalancerClass": "example.test/lb", "externalTrafficPolicy": "Local"});
    let spec = json!({
        "services": {"leader": leader}, "tls": {"issuer": "SelfManaged"},
        "serviceAccount": {"annotations": {"example.test/role": "backups"}}
    });
    let built = auxiliary_objects(&valid(spec), &[]);
    assert_eq!(
        json!(built.service_account)["metadata"]["annotations"]["example.test/role"],
        "backups"
    );
    let services = built.services.map(|service| json!(service.spec));
    assert_eq!(services[1]["loadBalancerClass"], "example.test/lb");
    assert_eq!(services[1]["externalTrafficPolicy"], "Local");
    assert!(
        services
            .iter()
            .all(|service| service["ports"][0]["appProtocol"] == "https")
    );
    let plain = auxiliary_objects(&valid(json!({})), &[]).services;
    assert_eq!(json!(plain[0].spec)["ports"][0]["appProtocol"], Value::Null);
}

#[test]
fn unready_pod_is_evicted_only_within_the_budget_unless_it_is_the_only_one() {
    let policy = |nodes: i32| {
        let budget = node_budget(&valid(json!({"nodes": nodes})), false);
        json!(budget.spec)["unhealthyPodEvictionPolicy"].clone()
    };
    assert_eq!([policy(1), policy(3)], ["AlwaysAllow", "IfHealthyBudget"]);
}
