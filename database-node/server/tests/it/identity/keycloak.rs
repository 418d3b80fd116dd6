//! The manual's recipe, against the Keycloak of `e2e/keycloak/run`.

use serde_json::{Value, json};

use crate::declared::ok;
use crate::node::agent;
use crate::queue::{Processes, eventually, send, send_as};

const GUIDE: &str = include_str!("../../../../../docs/develop/identity-providers.md");
const GUIDE_ISSUER: &str = "https://login.example.com/realms/REALM";

const SCHEMA: &str = "
version: 1
collections:
  notes: {fields: {owner: {type: string}, email: {type: string}}, indexes: [{fields: [owner]}]}
endpoints:
  add:
    write: [{insert: notes, set: {owner: user.id, email: user.claims.email}}]
    access: {roles: [member]}
    queued: true
  mine: {from: notes, access: {rule: doc.owner == user.id}}
";

/// Returns the `Authorization` header with the token of this `kind`.
fn sign_in(issuer: &str, client: &str, user: &str, kind: &str) -> String {
    let password = format!("{user}-password");
    let form = [
        ("grant_type", "password"),
        ("scope", "openid"),
        ("client_id", client),
        ("username", user),
        ("password", password.as_str()),
    ];
    let request = agent().post(format!("{issuer}/protocol/openid-connect/token"));
    let body = request
        .send_form(form)
        .unwrap()
        .into_body()
        .read_to_string()
        .unwrap();
    let tokens: Value = serde_json::from_str(&body).unwrap();
    assert_eq!(tokens["error_description"], Value::Null);
    format!("Bearer {}", tokens[kind].as_str().unwrap())
}

#[test]
#[ignore = "needs Keycloak: run e2e/test oidc"]
fn recipe_accepts_only_the_access_tokens_of_its_client() {
    let issuer = std::env::var("OIDC_ISSUER").expect("e2e/keycloak/run sets OIDC_ISSUER");
    let recipe = GUIDE
        .split("```")
        .find(|block| block.contains(GUIDE_ISSUER))
        .unwrap();
    let recipe = recipe
        .trim_start_matches("yaml")
        .replace(GUIDE_ISSUER, &issuer)
        .replace("CLIENT_ID", "app");
    let processes = Processes::new();
    let config = processes.path("config.yaml");
    std::fs::write(&config, recipe).unwrap();
    let node = processes.start(
        "data",
        &[
            "--config",
            config.to_str().unwrap(),
            "--jwt-default-roles=member",
            "--jwt-role-mapping={writer: writer}",
        ],
    );
    ok(send(&node, "POST /v1/default/_schema/apply", SCHEMA));

    // Only ada has the realm role `writer`.
    for (user, status) in [("ada", 200), ("bob", 403)] {
        let token = sign_in(&issuer, "app", user, "access_token");
        // The node's first fetch can time out while Keycloak warms up.
        let listing = eventually(
            || send_as(&node, &token, "GET /v1/default/notes", ""),
            |response| response.status != 401,
        );
        assert_eq!(listing.status, status, "{}", listing.body);
        ok(send_as(&node, &token, "POST /add", "{}"));
        let mine = ok(send_as(&node, &token, "GET /mine", ""));
        let emails: Value = mine["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|note| note["email"].clone())
            .collect();
        assert_eq!(emails, json!([format!("{user}@example.com")]));
    }
    for (client, kind, reason) in [
        ("other-app", "access_token", "jwtAudience"),
        ("app", "id_token", "jwtRequiredClaims"),
        ("app", "refresh_token", "kid"),
    ] {
        let token = sign_in(&issuer, client, "ada", kind);
        send_as(&node, &token, "GET /mine", "").explains(401, "unauthorized", reason);
    }
}
