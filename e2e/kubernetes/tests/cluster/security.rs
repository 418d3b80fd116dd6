//! `spec.encryption` and `spec.jwt`.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use e2e::{Database, Namespace, TESTBED_LOCK, restricted_pod, run, wait_for};
use rcgen::{KeyPair, PKCS_ED25519, SigningKey};
use serde_json::{Value, json};

use crate::schemas::run_guide;

#[test]
fn security_page_works_as_written() {
    let check = "```sh\nkubectl exec vault-0 -- pliant-node cluster status --output json\n\
        kubectl patch pliantcluster vault --type json -p '[{\"op\": \"remove\", \"path\": \"/spec/encryption\"}]' 2>&1 || true\n```";
    let guide = format!(
        "{}{check}",
        include_str!("../../../../docs/kubernetes/security.md")
    );
    let output = run_guide(&guide, "security-page", "", "400");
    assert!(output.contains(r#""encrypted":"yes""#) && output.contains("cannot be turned on or off"));
}

#[test]
fn servers_accept_jwts_signed_by_the_keys_at_the_url() {
    let _shared = TESTBED_LOCK.read();
    let (namespace, timeout) = (Namespace::new("jwt"), Duration::from_secs(120));
    let key = KeyPair::generate_for(&PKCS_ED25519).expect("a key");
    let keys = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": BASE64.encode(key.public_key_raw())}]});
    namespace
        .kubectl(&[
            "create",
            "configmap",
            "keys",
            &format!("--from-literal=jwks.json={keys}"),
        ])
        .ok();
    let provider = json!({
        "name": "provider", "image": "pliantdb.invalid/busybox:1", "command": ["httpd", "-f", "-p", "8080", "-h", "/keys"],
        "volumeMounts": [{"name": "keys", "mountPath": "/keys"}],
    });
    namespace
        .apply(&restricted_pod(
            "provider",
            provider,
            &json!([{"name": "keys", "configMap": {"name": "keys"}}]),
        ))
        .ok();
    let address = wait_for(
        "the provider",
        timeout,
        || namespace.get("pod", "provider")["status"]["podIP"].take(),
        Value::is_string,
    );
    let url = format!("http://{}:8080/jwks.json", address.as_str().expect("an address"));
    let audience = "$(PLIANT_DATA)";
    let tenant = "$(PLIANT_DATA),a=b";
    let cluster = Database::create(
        &namespace,
        "db",
        &json!({"trustedProxies": ["192.0.2.0/24"], "jwt": {
            "jwksUrl": url, "issuer": "them", "audience": audience, "rolesClaim": "app.role",
            "roleMapping": {"staff": "reader"}, "requiredClaims": {"tenant": tenant},
        }}),
    );

    let read = |audience: &str, tenant: &str| {
        let expiry = jiff::Timestamp::now().as_second() + 600;
        let claims = json!({"iss": "them", "aud": audience, "exp": expiry, "tenant": tenant, "app": {"role": "staff"}});
        let signed = [json!({"alg": "EdDSA"}), claims]
            .map(|part| BASE64.encode(part.to_string()))
            .join(".");
        let token = format!(
            "{signed}.{}",
            BASE64.encode(key.sign(signed.as_bytes()).expect("a signature"))
        );
        run(&mut Database::curl_command(
            &cluster.address(),
            &token,
            &[],
            "default/things",
        ))
    };
    for roles in ["AllInOne", "ServerWorker"] {
        cluster.change(&json!({"roles": roles, "servers": {"replicas": 1}}));
        cluster.await_ready();
        wait_for(
            "an accepted JWT",
            timeout,
            || read(audience, tenant),
            |output| output.success,
        );
        assert!(read("others", tenant).failed_with(401));
        assert!(read(audience, "others").failed_with(401));
    }
}
