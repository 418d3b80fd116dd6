use std::path::Path;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use serde_json::{Value, json};

use super::*;

const ISSUER: &str = "https://issuer";

fn open(path: &Path) -> Result<JwtVerifier, JwksError> {
    JwtVerifier::open(Source::new(path), "pliantdb", ISSUER, ClaimSettings::default())
}

/// Generates a private key and its public JWK.
fn key(id: &str) -> (EncodingKey, Value) {
    let _ = jsonwebtoken::crypto::aws_lc::DEFAULT_PROVIDER.install_default();
    let random = SystemRandom::new();
    let pair = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
    let key = EncodingKey::from_ec_der(pair.as_ref());
    let mut public = serde_json::to_value(Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap()).unwrap();
    public["kid"] = id.into();
    public["use"] = "sig".into();
    (key, public)
}

fn write(path: &Path, keys: &[&Value]) {
    std::fs::write(path, json!({ "keys": keys }).to_string()).unwrap();
}

fn sign(key: &EncodingKey, algorithm: Algorithm, id: Option<&str>, claims: &Value) -> Secret {
    let mut header = Header::new(algorithm);
    header.kid = id.map(str::to_owned);
    Secret::new(encode(&header, claims, key).unwrap())
}

fn now() -> u64 {
    jsonwebtoken::get_current_timestamp()
}

#[test]
fn verifies_signature_validity_audience_and_issuer() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (key_a, public_a) = key("a");
    let (key_b, public_b) = key("b");
    let (foreign, _) = key("a");
    write(file.path(), &[&public_a, &public_b]);
    let jwt = open(file.path()).unwrap();
    let claims = |change: &dyn Fn(&mut Value)| {
        let mut claims = json!({
            "sub": "ada", "aud": "pliantdb", "iss": ISSUER, "exp": now() + 300,
            "roles": ["clerk", "not a role!"],
        });
        change(&mut claims);
        claims
    };
    let good = claims(&|_| {});
    for (key, id) in [(&key_a, "a"), (&key_b, "b")] {
        let verified = jwt.verify(&sign(key, Algorithm::ES256, Some(id), &good)).unwrap();
        assert_eq!(
            (verified.sub.as_str(), verified.roles.clone()),
            ("ada", vec!["clerk".parse().unwrap()])
        );
        assert!(verified.is_valid_at(now()) && !verified.is_valid_at(now() + 1000));
    }
    let refused = |key: &EncodingKey, id: Option<&str>, claims: &Value| {
        jwt.verify(&sign(key, Algorithm::ES256, id, claims)).unwrap_err()
    };
    refused(&foreign, Some("a"), &good);
    refused(&key_a, Some("b"), &good);
    refused(&key_a, Some("c"), &good);
    refused(&key_a, None, &good);
    for wrong in [
        claims(&|claims| claims["exp"] = (now() - 61).into()),
        claims(&|claims| claims["nbf"] = (now() + 120).into()),
        claims(&|claims| claims["aud"] = "others".into()),
        claims(&|claims| claims["iss"] = "https://others".into()),
        claims(&|claims| drop(claims.as_object_mut().unwrap().remove("exp"))),
        claims(&|claims| drop(claims.as_object_mut().unwrap().remove("aud"))),
        claims(&|claims| drop(claims.as_object_mut().unwrap().remove("iss"))),
    ] {
        refused(&key_a, Some("a"), &wrong);
    }
    let late = claims(&|claims| claims["exp"] = (now() - 30).into());
    assert!(
        jwt.verify(&sign(&key_a, Algorithm::ES256, Some("a"), &late))
            .is_ok(),
        "clock skew is tolerated"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_from_a_url_survive_an_outage_at_startup_and_follow_a_rotation() {
    check_outage_and_rotation(|issuer| Source::new(Path::new(&format!("{issuer}keys")))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn discovered_keys_survive_an_outage_at_startup_and_follow_a_rotation() {
    check_outage_and_rotation(Source::issuer).await;
}

async fn check_outage_and_rotation(source: fn(&str) -> Source) {
    let served = Arc::new(RwLock::new(None::<String>));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let issuer = format!("http://{}/", listener.local_addr().unwrap());
    let current = Arc::clone(&served);
    let routes = axum::Router::new().fallback(move || {
        std::future::ready(
            current
                .read()
                .clone()
                .ok_or(axum::http::StatusCode::SERVICE_UNAVAILABLE),
        )
    });
    let document = json!({"issuer": issuer, "jwks_uri": format!("{issuer}keys")}).to_string();
    let discovery = axum::routing::get(move || std::future::ready(document.clone()));
    let routes = routes.route("/.well-known/openid-configuration", discovery);
    let limits = crate::protocol::connections::Limits {
        connections: 4,
        header_timeout: RELOAD_INTERVAL,
        idle_timeout: RELOAD_INTERVAL,
        send_timeout: RELOAD_INTERVAL,
        linger: Duration::ZERO,
        max_age: RELOAD_INTERVAL,
    };
    tokio::spawn(crate::protocol::connections::serve(
        listener,
        routes,
        None,
        limits,
        None,
        None,
        Default::default(),
    ));
    let jwt =
        Arc::new(JwtVerifier::open(source(&issuer), "pliantdb", ISSUER, ClaimSettings::default()).unwrap());
    let watched = Arc::clone(&jwt);
    tokio::spawn(async move { watched.watch().await });
    let claims = json!({"aud": "pliantdb", "iss": ISSUER, "exp": now() + 300});
    let mut tokens = Vec::new();
    for id in ["first", "second"] {
        let (signing, public) = key(id);
        let token = sign(&signing, Algorithm::ES256, Some(id), &claims);
        assert!(jwt.verify(&token).is_err());
        *served.write() = Some(json!({"keys": [public]}).to_string());
        let began = Instant::now();
        while jwt.verify(&token).is_err() {
            assert!(
                began.elapsed() < FETCH_INTERVAL / 2,
                "the key {id} was not fetched"
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        tokens.push(token);
    }
    assert!(jwt.verify(&tokens[0]).is_err(), "the withdrawn key still works");
}

#[test]
fn rejects_algorithm_confusion_and_tampering() {
    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
    let file = tempfile::NamedTempFile::new().unwrap();
    let (signing, public) = key("a");
    write(file.path(), &[&public]);
    let jwt = open(file.path()).unwrap();
    let claims = json!({ "sub": "eve", "aud": "pliantdb", "iss": ISSUER, "exp": now() + 300, "roles": ["administrator"] });
    // Algorithm confusion: each encoding of the public key is tried as an HMAC secret.
    let texts = [public.to_string(), public["x"].as_str().unwrap().to_owned()];
    let point = [
        &[4][..],
        &BASE64.decode(public["x"].as_str().unwrap()).unwrap(),
        &BASE64.decode(public["y"].as_str().unwrap()).unwrap(),
    ]
    .concat();
    for secret in [texts[0].as_bytes(), texts[1].as_bytes(), &point] {
        let forged = sign(
            &EncodingKey::from_secret(secret),
            Algorithm::HS256,
            Some("a"),
            &claims,
        );
        assert!(jwt.verify(&forged).is_err());
    }
    let part = |value: &Value| BASE64.encode(value.to_string());
    for none in ["none", "None", "NONE"] {
        for signature in ["", "AAAA"] {
            let unsigned = format!(
                "{}.{}.{signature}",
                part(&json!({ "alg": none, "kid": "a" })),
                part(&claims)
            );
            assert!(jwt.verify(&Secret::new(unsigned)).is_err());
        }
    }
    let valid = sign(&signing, Algorithm::ES256, Some("a"), &claims);
    assert!(jwt.verify(&valid).is_ok());
    let parts: Vec<_> = valid.expose().split('.').collect();
    let mut other = claims.clone();
    other["sub"] = "root".into();
    for forged in [
        format!("{}.{}.{}", parts[0], part(&other), parts[2]),
        format!("{}.{}.", parts[0], parts[1]),
        "a.b.c".to_owned(),
    ] {
        assert!(jwt.verify(&Secret::new(forged)).is_err());
    }
}

fn valid_claims() -> Value {
    json!({ "aud": "pliantdb", "iss": ISSUER, "exp": now() + 300 })
}

fn without_alg(mut key: Value) -> Value {
    key.as_object_mut().unwrap().remove("alg");
    key
}

fn es512() -> Value {
    json!({ "kty": "EC", "crv": "P-521", "alg": "ES512", "kid": "p521", "x": "AA", "y": "AA" })
}

#[test]
fn a_key_without_alg_allows_only_the_algorithms_of_its_type() {
    use aws_lc_rs::encoding::AsDer;
    use aws_lc_rs::rsa::{KeyPair, KeySize};
    let (ec, ec_public) = key("ec");
    let pkcs8 = KeyPair::generate(KeySize::Rsa2048).unwrap().as_der().unwrap();
    // The PKCS #1 key follows a header of 26 bytes.
    let rsa = EncodingKey::from_rsa_der(&pkcs8.as_ref()[26..]);
    let mut pinned = json!(Jwk::from_encoding_key(&rsa, Algorithm::RS256).unwrap());
    let mut rsa_public = without_alg(pinned.clone());
    (pinned["kid"], rsa_public["kid"]) = ("pinned".into(), "rsa".into());
    let hmac = EncodingKey::from_secret(rsa_public["n"].as_str().unwrap().as_bytes());
    let file = tempfile::NamedTempFile::new().unwrap();
    write(file.path(), &[&without_alg(ec_public), &rsa_public, &pinned]);
    let jwt = open(file.path()).unwrap();
    for (key, algorithm, id, is_accepted) in [
        (&ec, Algorithm::ES256, "ec", true),
        (&rsa, Algorithm::RS256, "rsa", true),
        (&rsa, Algorithm::PS384, "rsa", true),
        (&rsa, Algorithm::RS256, "pinned", true),
        (&rsa, Algorithm::PS384, "pinned", false),
        (&rsa, Algorithm::RS256, "ec", false),
        (&ec, Algorithm::ES256, "rsa", false),
        (&hmac, Algorithm::HS256, "rsa", false),
    ] {
        let verified = jwt.verify(&sign(key, algorithm, Some(id), &valid_claims()));
        assert_eq!(verified.is_ok(), is_accepted, "{algorithm:?} {id}: {verified:?}");
    }
}

#[test]
fn a_rotation_with_unsupported_keys_takes_effect() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let ((old, old_public), (new, new_public)) = (key("old"), key("new"));
    write(file.path(), &[&old_public]);
    let jwt = open(file.path()).unwrap();
    let accepted = || {
        [(&old, "old"), (&new, "new")].map(|(key, id)| {
            jwt.verify(&sign(key, Algorithm::ES256, Some(id), &valid_claims()))
                .is_ok()
        })
    };
    let rotate = |keys: &[&Value]| {
        write(file.path(), keys);
        jwt.replace_keys(KeySet::read(&Source::new(file.path())).unwrap());
    };
    assert_eq!(accepted(), [true, false]);
    rotate(&[&es512(), &json!({ "kty": "AKP" }), &json!(7), &new_public]);
    assert_eq!(accepted(), [false, true]);
    rotate(&[&es512()]);
    assert_eq!(accepted(), [false, false]);
}

#[test]
fn dates_may_have_fractions() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (signing, public) = key("a");
    write(file.path(), &[&public]);
    let jwt = open(file.path()).unwrap();
    let verify = |nbf: f64, exp: f64| {
        let claims =
            json!({ "aud": "pliantdb", "iss": ISSUER, "nbf": now() as f64 + nbf, "exp": now() as f64 + exp });
        jwt.verify(&sign(&signing, Algorithm::ES256, None, &claims))
    };
    let claims = verify(-0.5, 300.25).unwrap();
    assert!(claims.is_valid_at(now()) && !claims.is_valid_at(now() + 1000));
    assert!(verify(-300.5, -120.5).is_err());
    assert!(verify(120.5, 300.5).is_err());
}

#[test]
fn startup_needs_one_usable_key() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let refused = |text: String| {
        std::fs::write(file.path(), text).unwrap();
        open(file.path()).err().unwrap().to_string()
    };
    let changed = |field: &str, value: Value| {
        let (_, mut key) = key("a");
        key[field] = value;
        json!([key])
    };
    let symmetric = json!({ "kty": "oct", "k": "c2VjcmV0", "alg": "HS256", "kid": "s" });
    for (keys, part) in [
        (changed("alg", "RS256".into()), "does not match"),
        (changed("alg", "ES384".into()), "does not match"),
        (changed("x", "!".into()), "malformed"),
        (changed("use", "enc".into()), "no usable signing key"),
        (changed("key_ops", json!(["deriveKey"])), "no usable signing key"),
        (json!([es512(), without_alg(symmetric)]), "keys[1] (kid \"s\")"),
        (json!([]), "no usable signing key"),
    ] {
        let error = refused(json!({ "keys": keys }).to_string());
        assert!(error.contains(part) && !error.contains("c2VjcmV0"), "{error}");
    }
    assert!(refused("{".to_owned()).contains("not a JSON Web Key Set"));
    assert!(refused(" ".repeat(2 << 20)).contains("larger than"));
    assert!(open(Path::new("/not/there")).is_err());
}

#[test]
fn verified_token_is_refused_once_its_key_is_replaced() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let ((private, public), (_, replacement)) = (key("a"), key("a"));
    write(file.path(), &[&public]);
    let jwt = open(file.path()).unwrap();
    let reload = || jwt.replace_keys(KeySet::read(&jwt.source).unwrap());
    let token = sign(&private, Algorithm::ES256, Some("a"), &valid_claims());
    let first = jwt.verify(&token).unwrap();
    reload();
    assert!(Arc::ptr_eq(&first, &jwt.verify(&token).unwrap()));
    write(file.path(), &[&replacement]);
    reload();
    jwt.verify(&token).unwrap_err();
}
