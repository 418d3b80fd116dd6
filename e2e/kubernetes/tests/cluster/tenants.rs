//! Teams with databases in the cluster of another namespace.

use e2e::{Database, Namespace, TESTBED_LOCK, Testbed, run};
use serde_json::{Value, json};

use crate::schemas::run_guide;
use crate::users::{await_status, resource, token_in};

#[test]
fn tenants_page_works_as_written() {
    let guide = include_str!("../../../../docs/kubernetes/tenants.md");
    let output = run_guide(guide, "tenants-page", "", "400");
    for expected in [":6480/v1/team-a__shop", r#"{"total": 7}"#, r#""status":403"#] {
        assert!(output.contains(expected), "{expected}");
    }
}

#[test]
fn tenant_reaches_nothing_of_another() {
    let _shared = TESTBED_LOCK.read();
    let [platform, first, second, stranger] = ["platform", "first", "second", "stranger"].map(Namespace::new);
    let tenants = json!([{"namespaceSelector": {"matchLabels": {"tenant-of": "db"}}, "maxDatabases": 2}]);
    let cluster = Database::create(&platform, "db", &json!({ "tenants": tenants }));
    Testbed::kubectl(&["label", "namespace", first.name(), second.name(), "tenant-of=db"]).ok();
    let apply = |team: &Namespace, object: &str, mut spec: Value| {
        let (kind, name) = object.split_once('/').expect("KIND/NAME");
        (spec["cluster"], spec["clusterNamespace"]) = ("db".into(), platform.name().into());
        spec["deletionPolicy"] = "Delete".into();
        team.apply(&resource(kind, name, &spec)).ok();
    };
    let expect = |team: &Namespace, object: &str, spec: Value, reason: &str| {
        apply(team, object, spec);
        await_status(team, object, "Ready", reason)
    };
    let schema = json!({
        "version": 1,
        "collections": {"notes": {}},
        "endpoints": {"all": {"from": "notes", "access": {"rule": "!user.anonymous"}}},
    });
    for team in [&first, &second] {
        expect(
            team,
            "PliantDatabase/shop",
            json!({ "schema": schema }),
            "Applied",
        );
        expect(
            team,
            "PliantRole/owner",
            json!({"permissions": ["all on database *"]}),
            "Applied",
        );
        expect(
            team,
            "PliantUser/app",
            json!({"roles": ["writer", "owner"]}),
            "Applied",
        );
    }
    let token = token_in(&second, "app-credentials");
    let call = |arguments: &[&str], path: &str| {
        run(&mut Database::curl_command(
            &cluster.address(),
            &token,
            arguments,
            path,
        ))
    };
    call(&[], "e2e-second__shop/notes").ok();
    call(&[], "../api/e2e-second__shop/all").ok();
    for path in [
        "e2e-first__shop/notes",
        "../api/e2e-first__shop/all",
        "default/notes",
        "_users",
    ] {
        assert!(call(&[], path).failed_with(403), "{path}");
    }
    assert!(call(&["-X", "PUT"], "e2e-second__uncounted").failed_with(403));

    let bootstrap = json!({"backup": {"source": {"url": "s3://backups"}}});
    for (object, spec, field) in [
        (
            "PliantDatabase/other",
            json!({"name": "e2e-first__shop"}),
            "spec.name",
        ),
        (
            "PliantDatabase/copy",
            json!({ "bootstrap": bootstrap }),
            "spec.bootstrap",
        ),
        (
            "PliantRole/all",
            json!({"permissions": ["read on everything"]}),
            "spec.permissions[0]",
        ),
        (
            "PliantRole/other",
            json!({"permissions": ["read on database e2e-first__shop"]}),
            "spec.permissions[0]",
        ),
        (
            "PliantUser/root",
            json!({"roles": ["administrator"]}),
            "spec.roles",
        ),
        (
            "PliantUser/other",
            json!({"roles": ["e2e-first__owner"]}),
            "spec.roles",
        ),
    ] {
        let message = expect(&second, object, spec, "InvalidSpec");
        assert!(message.contains(field), "{message}");
    }
    expect(&stranger, "PliantDatabase/shop", json!({}), "NotAdmitted");
    expect(&stranger, "PliantUser/app", json!({"roles": []}), "NotAdmitted");
    assert_eq!(second.names("secrets"), ["app-credentials"]);

    // The name is the tenant's own, and so is what its deletion deletes.
    expect(&second, "PliantDatabase/default", json!({}), "Applied");
    expect(&second, "PliantDatabase/third", json!({}), "TooManyDatabases");
    second.kubectl(&["delete", "pliantdatabase/default"]).ok();
    await_status(&second, "PliantDatabase/third", "Ready", "Applied");
    cluster.put("ada", &json!(1));
    for team in [&platform, &first, &second] {
        assert_eq!(team.events("ShardsUnavailable"), [""; 0]);
    }
    second.kubectl(&["delete", "pliantuser/app"]).ok();
    assert!(call(&[], "e2e-second__shop/notes").failed_with(401));
    let revoked = platform.get("configmap", "pliantdb-revoked-api-keys");
    assert!(revoked["data"]["names"].is_string(), "{revoked}");
}
