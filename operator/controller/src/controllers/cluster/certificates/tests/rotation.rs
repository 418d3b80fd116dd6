//! The timing of issuance and rotation.

use jiff::SignedDuration;
use rcgen::KeyPair;
use serde_json::{Value, json};

use super::*;
use crate::maintenance::window_permits::Permit;

const NODES: &str = "shop-nodes-tls";
const CLIENTS: &str = "shop-tls";
const AUTHORITY: &str = "shop-authority";

#[tokio::test]
async fn new_cluster_gets_certificates_immediately() {
    let mut fixture = Fixture::new(self_managed(), quarterly());
    let state = fixture.ensure().await.expect("ensured");
    assert!(
        state.pending.is_empty() && state.obstacle.is_none(),
        "the first issuance does not wait"
    );
    let authorities = state.authorities.expect("authorities");
    assert_eq!(authorities, fixture.value(NODES, "ca.crt"));
    assert_eq!(authorities, fixture.value(AUTHORITY, "tls.crt"));
    let (nodes, clients) = (fixture.value(NODES, "tls.crt"), fixture.value(CLIENTS, "tls.crt"));
    assert!(verifies_as_client(&authorities, &nodes, fixture.now));
    for name in [NODE, "shop-11.shop-nodes.store.svc", "localhost", "127.0.0.1"] {
        assert!(
            verifies_as_server(&authorities, &nodes, name, fixture.now),
            "{name}"
        );
        assert!(
            verifies_as_server(&authorities, &clients, name, fixture.now),
            "{name}"
        );
    }
    for name in [
        "shop",
        "shop-leader.store",
        "shop-replicas.store.svc",
        "shop.store.svc.cluster.local",
    ] {
        assert!(
            verifies_as_server(&authorities, &clients, name, fixture.now),
            "{name}"
        );
        assert!(
            !verifies_as_server(&authorities, &nodes, name, fixture.now),
            "{name}"
        );
    }
    assert!(
        !verifies_as_client(&authorities, &clients, fixture.now),
        "the certificate for clients must not authenticate a node"
    );
    let secret = fixture.secret(NODES).expect("a Secret");
    assert_eq!(secret.type_.as_deref(), Some("kubernetes.io/tls"));
    assert_eq!(
        secret.metadata.owner_references,
        Some(vec![fixture.cluster.owner.clone()])
    );

    let writes = fixture.writes();
    fixture.settle().await;
    fixture.advance(days(50));
    fixture.settle().await;
    assert_eq!(fixture.writes(), writes, "an idle cluster causes no writes");
}

#[tokio::test]
async fn certificate_is_renewed_after_two_thirds_of_its_lifetime() {
    let mut fixture = Fixture::new(Value::Null, Value::Null);
    fixture.settle().await;
    assert!(fixture.secret(CLIENTS).is_none(), "spec.tls is unset");
    let (first, key) = (fixture.value(NODES, "tls.crt"), fixture.value(NODES, "tls.key"));
    fixture.advance(days(59));
    fixture.settle().await;
    assert_eq!(fixture.value(NODES, "tls.crt"), first);
    fixture.advance(days(1));
    fixture.settle().await;
    assert_ne!(fixture.value(NODES, "tls.crt"), first);
    assert_ne!(fixture.value(NODES, "tls.key"), key);
    assert_eq!(
        fixture.value(NODES, "ca.crt"),
        fixture.value(AUTHORITY, "tls.crt")
    );
}

#[tokio::test]
async fn rotation_waits_for_a_window_unless_expiry_is_near() {
    let mut fixture = Fixture::new(Value::Null, quarterly());
    fixture.now = "2026-01-10T00:00:00Z".parse().expect("a time");
    fixture.settle().await;
    let first = fixture.value(NODES, "tls.crt");
    fixture.advance(days(61));
    let pending = fixture.ensure().await.expect("ensured").pending;
    let opens = Permit::At("2026-04-01T02:00:00Z".parse().expect("a time"));
    let [(operation, permit)] = pending.as_slice() else {
        panic!("{pending:?}");
    };
    assert_eq!(
        (operation.name.as_str(), *permit),
        ("shop-nodes-tls-2026-04-10", opens)
    );
    fixture.now = "2026-04-01T01:00:00Z".parse().expect("a time");
    let state = fixture.ensure().await.expect("ensured");
    assert!(
        state.pending.is_empty(),
        "less than a tenth of its lifetime is left"
    );
    assert_ne!(fixture.value(NODES, "tls.crt"), first);

    // The next window is on July 1, after this certificate has expired.
    let second = fixture.value(NODES, "tls.crt");
    fixture.now = "2026-06-05T00:00:00Z".parse().expect("a time");
    assert_eq!(fixture.ensure().await.expect("ensured").pending.len(), 1);
    let name = fixture
        .cluster
        .schedule
        .published_name("shop-nodes-tls-2026-06-30");
    let decided = json!({"apply": {"certificateRotation": "InWindow"}, "decisions": [{"operation": name}], "windows": quarterly()["windows"]});
    fixture.cluster = cluster(Value::Null, decided);
    assert!(
        fixture.ensure().await.expect("ensured").pending.is_empty(),
        "the rotation was approved"
    );
    assert_ne!(fixture.value(NODES, "tls.crt"), second);
}

#[tokio::test]
async fn next_ca_is_trusted_long_before_it_issues() {
    let mut fixture = Fixture::new(self_managed(), Value::Null);
    fixture.settle().await;
    let old = fixture.value(AUTHORITY, "tls.crt");
    let both = |fixture: &Fixture| [old.clone(), fixture.value(AUTHORITY, "next.crt")].concat();
    let trusted = |fixture: &Fixture| [NODES, CLIENTS].map(|name| fixture.value(name, "ca.crt"));
    while fixture.value(AUTHORITY, "next.crt").is_empty() {
        fixture.advance(days(7));
        fixture.settle().await;
    }
    assert!(
        fixture.now > "2032-08-25T00:00:00Z".parse().expect("a time"),
        "{}",
        fixture.now
    );
    let next = fixture.value(AUTHORITY, "next.crt");
    assert_eq!(trusted(&fixture), [both(&fixture), both(&fixture)]);
    fixture.advance(days(28));
    fixture.settle().await;
    let presented = fixture.value(NODES, "tls.crt");
    assert!(
        verifies_as_server(&old, &presented, NODE, fixture.now),
        "the old one still issues"
    );

    fixture.advance(days(3));
    let recheck_at = fixture
        .ensure()
        .await
        .expect("ensured")
        .recheck_at
        .expect("more to do");
    for name in [NODES, CLIENTS] {
        let presented = fixture.value(name, "tls.crt");
        assert!(
            verifies_as_server(&next, &presented, NODE, fixture.now)
                && !verifies_as_server(&old, &presented, NODE, fixture.now)
        );
    }
    assert_eq!(
        trusted(&fixture),
        [both(&fixture), both(&fixture)],
        "the new certificates have not propagated yet"
    );
    assert_eq!(recheck_at, fixture.now + SignedDuration::from_mins(10));
    fixture.settle().await;
    assert_eq!(trusted(&fixture), [next.clone(), next.clone()]);
    assert_eq!(fixture.value(AUTHORITY, "tls.crt"), next);
    assert!(fixture.value(AUTHORITY, "next.key").is_empty());
}

#[tokio::test]
async fn deleted_ca_is_replaced_within_an_hour() {
    let mut fixture = Fixture::new(self_managed(), quarterly());
    fixture.settle().await;
    let (old, presented) = (
        fixture.value(AUTHORITY, "tls.crt"),
        fixture.value(NODES, "tls.crt"),
    );
    fixture.advance(days(10));
    fixture.remove(AUTHORITY);
    fixture.ensure().await.expect("ensured");
    let new = fixture.value(AUTHORITY, "tls.crt");
    assert_eq!(
        fixture.value(NODES, "ca.crt"),
        [old.clone(), new.clone()].concat()
    );
    assert_eq!(
        fixture.value(NODES, "tls.crt"),
        presented,
        "the new CA has not propagated yet"
    );
    let removed = fixture.now;
    fixture.settle().await;
    assert!(
        fixture.now < removed + SignedDuration::from_hours(1),
        "the rotation does not wait for a window"
    );
    for name in [NODES, CLIENTS] {
        assert_eq!(fixture.value(name, "ca.crt"), new);
        assert!(verifies_as_server(
            &new,
            &fixture.value(name, "tls.crt"),
            NODE,
            fixture.now
        ));
    }
}

#[tokio::test]
async fn corrupt_secret_is_repaired() {
    let mut fixture = Fixture::new(Value::Null, Value::Null);
    fixture.settle().await;
    let authority = fixture.value(AUTHORITY, "tls.crt");
    let other_key = KeyPair::generate().expect("a key").serialize_pem();
    let damage = [
        ("tls.crt", "no certificate"),
        ("tls.key", &other_key),
        ("ca.crt", "-----BEGIN"),
    ];
    for (key, text) in damage {
        let before = fixture.value(NODES, key);
        let text = serde_json::to_value(k8s_openapi::ByteString(text.into())).expect("JSON");
        let path = format!("{SECRETS}/{NODES}");
        fixture.api.objects().by_path.get_mut(&path).expect("a Secret")["data"][key] = text;
        let state = fixture.ensure().await.expect("ensured");
        assert_eq!(state.authorities.as_ref(), Some(&authority));
        assert_eq!(fixture.value(NODES, "ca.crt"), authority);
        assert!(
            verifies_as_server(&authority, &fixture.value(NODES, "tls.crt"), NODE, fixture.now),
            "{key}"
        );
        assert_eq!(fixture.value(NODES, key) == before, key == "ca.crt");
        fixture.settle().await;
    }
}

#[tokio::test]
async fn expired_certificate_is_renewed_after_operator_downtime() {
    let mut fixture = Fixture::new(Value::Null, quarterly());
    fixture.settle().await;
    fixture.advance(days(365));
    let state = fixture.ensure().await.expect("ensured");
    assert!(state.pending.is_empty(), "an expired certificate does not wait");
    assert!(verifies_as_server(
        &state.authorities.expect("authorities"),
        &fixture.value(NODES, "tls.crt"),
        NODE,
        fixture.now
    ));
}

#[tokio::test]
async fn changed_cluster_domain_reissues_the_certificate() {
    let mut fixture = Fixture::new(Value::Null, quarterly());
    fixture.settle().await;
    fixture.cluster.domain = "example.test".into();
    let authorities = fixture
        .ensure()
        .await
        .expect("ensured")
        .authorities
        .expect("authorities");
    let name = "shop-0.shop-nodes.store.svc.example.test";
    assert!(verifies_as_server(
        &authorities,
        &fixture.value(NODES, "tls.crt"),
        name,
        fixture.now
    ));
}

#[tokio::test]
async fn changed_names_reissue_the_certificate() {
    let mut fixture = Fixture::new(self_managed(), Value::Null);
    fixture.settle().await;
    let nodes = fixture.value(NODES, "tls.crt");
    let names = [
        "db.example.test",
        "*.db.example.test",
        "192.0.2.10",
        "2001:db8::1",
    ];
    fixture.cluster = cluster(json!({"issuer": "SelfManaged", "names": names}), Value::Null);
    fixture.settle().await;
    let (authorities, presented) = (
        fixture.value(CLIENTS, "ca.crt"),
        fixture.value(CLIENTS, "tls.crt"),
    );
    for name in [
        "db.example.test",
        "eu.db.example.test",
        "192.0.2.10",
        "2001:db8::1",
        "shop",
    ] {
        assert!(
            verifies_as_server(&authorities, &presented, name, fixture.now),
            "{name}"
        );
    }
    let writes = fixture.writes();
    fixture.settle().await;
    assert_eq!(fixture.writes(), writes, "an idle cluster causes no writes");

    fixture.cluster = cluster(self_managed(), Value::Null);
    fixture.settle().await;
    let presented = fixture.value(CLIENTS, "tls.crt");
    assert!(!verifies_as_server(
        &authorities,
        &presented,
        "db.example.test",
        fixture.now
    ));
    assert!(verifies_as_server(&authorities, &presented, "shop", fixture.now));
    assert_eq!(
        fixture.value(NODES, "tls.crt"),
        nodes,
        "the node certificate is unaffected"
    );
}

#[tokio::test]
async fn foreign_secret_is_not_modified() {
    let fixture = Fixture::new(Value::Null, Value::Null);
    let theirs = json!({"metadata": {"name": NODES, "resourceVersion": "1"}, "data": {}});
    fixture
        .api
        .objects()
        .by_path
        .insert(format!("{SECRETS}/{NODES}"), theirs.clone());
    assert!(matches!(fixture.ensure().await, Err(Error::NameTaken { .. })));
    assert_eq!(
        fixture.api.objects().by_path,
        [(format!("{SECRETS}/{NODES}"), theirs)].into()
    );
}
