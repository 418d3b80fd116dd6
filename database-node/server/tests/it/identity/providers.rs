//! The test plays the identity provider, and signs its own tokens.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde_json::json;

use crate::node::{command, fail};
use crate::queue::{Processes, send_as};

#[test]
fn incomplete_jwt_settings_are_refused() {
    for (settings, missing) in [
        (&["--jwt-issuer=https://login.test"][..], "jwtAudience is not"),
        (
            &["--jwks-file=keys.json", "--jwt-audience=us"],
            "jwtIssuer is not",
        ),
    ] {
        let error = fail(command().arg("check").args(settings), 3);
        assert!(error.contains(missing), "{error}");
    }
}

#[test]
fn provider_roles_grant_built_in_roles_only_through_a_mapping() {
    let (processes, key) = (Processes::new(), Ed25519KeyPair::generate().unwrap());
    let keys = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": BASE64.encode(key.public_key())}]});
    std::fs::write(processes.path("keys"), keys.to_string()).unwrap();
    let file = format!("--jwks-file={}", processes.path("keys").display());
    let token = |role: &str| {
        let claims = json!({"iss": "them", "aud": "us", "exp": u32::MAX, "roles": [role]});
        let signed = [json!({"alg": "EdDSA"}), claims]
            .map(|part| BASE64.encode(part.to_string()))
            .join(".");
        format!("Bearer {signed}.{}", BASE64.encode(key.sign(signed.as_bytes())))
    };
    let mapping = "--jwt-role-mapping={reader: reader, /Back Office: writer, writer: author}";
    for (more, expected) in [(&[][..], [403; 4]), (&[mapping], [403, 403, 200, 200])] {
        let provider = [file.as_str(), "--jwt-issuer=them", "--jwt-audience=us"];
        let node = processes.start("data", &[&provider, more].concat());
        let statuses = ["administrator", "writer", "reader", "/Back Office"]
            .map(|role| send_as(&node, &token(role), "GET /v1/default/notes", "").status);
        assert_eq!(statuses, expected, "{more:?}");
    }
}
