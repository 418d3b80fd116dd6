//! Nothing that one tenant gets depends on another's data.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{apply, ok, wait_for};
use crate::node::{HttpResponse, Node};

const SCHEMA: &str = "
version: 1
collections:
  accounts:
    fields:
      tenant: {type: string}
      name: {type: string}
      balance: {type: integer, default: 0, maximum: 1000}
    indexes: [{fields: [tenant, name], unique: true}, {fields: [name]}]
    relations: {notes: {collection: notes, field: name, foreignField: about}}
    rule: doc.tenant == user.claims.tenant
  notes:
    fields: {tenant: {type: string}, about: {type: string}, text: {type: string}}
    indexes: [{fields: [about]}]
    rule: doc.tenant == user.claims.tenant
  wallets: {fields: {balance: {type: integer, default: 0, maximum: 1000}}}
endpoints:
  open:
    parameters: &parameters
      id: {type: string, required: true}
      name: {type: string}
      amount: {type: integer, required: true}
    write:
      - {insert: accounts, id: user.claims.tenant + params.id, set: {tenant: user.claims.tenant, name: params.name}}
    returning: {}
    access: &users {rule: '!user.anonymous'}
  note:
    parameters: *parameters
    write:
      - insert: notes
        id: user.claims.tenant + params.id
        set: {tenant: user.claims.tenant, about: params.name, text: user.claims.tenant}
    access: *users
  credit:
    parameters: *parameters
    write: [{update: accounts, where: doc.name == params.name, set: {balance: doc.balance + params.amount}}]
    returning: {include: [notes]}
    access: *users
  close:
    parameters: *parameters
    write: [{delete: accounts, where: doc.name == params.name && size(doc.notes) < 2, required: true}]
    access: *users
  list:
    parameters: *parameters
    from: accounts
    compute: {noted: size(doc.notes)}
    total: true
    access: *users
  sum: {parameters: *parameters, from: accounts, aggregate: {all: sum(balance)}, access: *users}
  pay:
    parameters: {amount: {type: integer, required: true}}
    write: [{upsert: wallets, id: \"'other'\", set: {balance: doc.balance + params.amount}}]
    access: {anonymous: true}
";

struct Service {
    node: Node,
    key: Ed25519KeyPair,
    _folder: TempDir,
}

impl Service {
    fn start(databases: &[&str]) -> Self {
        let (folder, key) = (tempfile::tempdir().unwrap(), Ed25519KeyPair::generate().unwrap());
        let (data, keys) = (folder.path().join("data"), folder.path().join("keys.json"));
        let open = Node::start(&data);
        for database in databases {
            ok(open.put(&format!("/v1/{database}"), "{}"));
            ok(apply(&open, database, SCHEMA));
            wait_for(&open, database, "Ready");
        }
        drop(open);
        let public = json!({"kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode(key.public_key())});
        std::fs::write(&keys, json!({"keys": [public]}).to_string()).unwrap();
        let arguments = [
            "--jwt-issuer=them",
            "--jwt-audience=us",
            "--jwks-file",
            keys.to_str().unwrap(),
        ];
        Self {
            node: Node::start_with(&data, &arguments),
            key,
            _folder: folder,
        }
    }

    /// Calls as the user `ada`, who has a token for each tenant. No two tokens are the same.
    fn call(&self, tenant: &str, path: &str, key: Option<&str>, parameters: &Value) -> HttpResponse {
        let claims = json!({
            "iss": "them", "aud": "us", "sub": "ada", "exp": 9_999_999_999_u64,
            "jti": rand::random::<u32>().to_string(), "tenant": tenant,
        });
        let signed = [json!({"alg": "EdDSA"}), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let signed = signed.join(".");
        let token = format!(
            "Bearer {signed}.{}",
            URL_SAFE_NO_PAD.encode(self.key.sign(signed.as_bytes()))
        );
        let headers = [
            Some(("Authorization", token.as_str())),
            key.map(|key| ("Idempotency-Key", key)),
        ];
        let headers: Vec<_> = headers.into_iter().flatten().collect();
        self.node.send("POST", path, &headers, &parameters.to_string())
    }

    /// Makes a random call, and returns its status and body.
    fn step(&self, database: &str, tenant: &str, number: usize, random: &mut StdRng) -> (u16, String) {
        let endpoint =
            ["open", "note", "credit", "credit", "close", "list", "sum"][random.random_range(0..7)];
        let parameters = json!({
            "id": number.to_string(),
            "name": ([Some("a"), Some("b"), Some("c"), None][random.random_range(0..4)]),
            "amount": random.random_range(0..700),
        });
        let key = (!matches!(endpoint, "list" | "sum")).then(|| number.to_string());
        let response = self.call(
            tenant,
            &format!("/api/{database}/{endpoint}"),
            key.as_deref(),
            &parameters,
        );
        (response.status, response.body.replace(database, ""))
    }
}

#[test]
fn responses_of_a_tenant_are_the_same_with_and_without_another() {
    let service = Service::start(&["alone", "shared"]);
    let [mut alone, mut shared, mut other] = [1, 1, 2].map(StdRng::seed_from_u64);
    let mut statuses = std::collections::BTreeSet::new();
    for number in 0..120 {
        service.step("shared", "y", number, &mut other);
        let expected = service.step("alone", "x", number, &mut alone);
        assert_eq!(
            service.step("shared", "x", number, &mut shared),
            expected,
            "call {number}"
        );
        statuses.insert(expected.0);
    }
    assert_eq!(Vec::from_iter(statuses), [200, 400, 409, 422]);
}

#[test]
fn idempotency_key_is_scoped_to_the_tenant_and_survives_a_new_token() {
    let service = Service::start(&["bank"]);
    let parameters = json!({"id": "1", "amount": 0});
    let open = |tenant| ok(service.call(tenant, "/api/bank/open", Some("key"), &parameters));
    let ids = ["x", "y", "x", "y"].map(|tenant| open(tenant)["items"][0]["id"].take());
    assert_eq!(ids, ["x1", "y1", "x1", "y1"]);

    let pay = |key| {
        let headers = [("Idempotency-Key", key)];
        service
            .node
            .send("POST", "/api/bank/pay", &headers, r#"{"amount": 1}"#)
    };
    pay("order-1").explains(422, "unfit-request", "random UUID");
    ok(pay("7d444840-9dc0-41d1-b245-5ffdce74fad2"));
}

#[test]
fn error_does_not_quote_a_value_that_the_caller_cannot_read() {
    let service = Service::start(&["bank"]);
    let pay = |amount: u32| service.call("x", "/api/bank/pay", None, &json!({"amount": amount}));
    ok(pay(777));
    let problem = pay(1000).problem(422, "unfit-document");
    assert_eq!(problem["errors"][0]["message"], "must be at most 1000");
    assert!(!problem.to_string().contains("777"), "{problem}");
}
