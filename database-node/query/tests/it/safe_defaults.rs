//! Endpoints that look right, and would change or reveal what their author did not mean.

use pliantdb_core::{ChangeAction, Error};
use pliantdb_query::{ScanCheck, Schema, User};
use serde_json::{Value, json};

use crate::memory::{Memory, compile, endpoint, ids, prepare, user};

const COLLECTIONS: &str = "
version: 1
collections:
  accounts:
    fields:
      tenant: {type: string}
      email: {type: string}
      token: {type: string}
      phone: {type: string}
      profile: {type: object, fields: {isAdmin: {type: boolean}}}
      name: {type: string, required: true, default: none}
    indexes: [{fields: [email], unique: true}, {fields: [token]}, {fields: [tenant]}, {fields: [name]}]
    relations:
      banks: {collection: banks, foreignField: account}
      bookings: {collection: bookings, foreignField: account}
      ban: {collection: bookings, field: token}
      files: {collection: files, foreignField: account}
      linked: {collection: files, through: {collection: banks, field: account, foreignField: file}}
  banks:
    fields: {org: {type: string}, account: {type: string}, file: {type: string}}
    indexes: [{fields: [account]}]
  bookings:
    fields: {owner: {type: string}, account: {type: string}}
    indexes: [{fields: [account]}]
    rule: doc.owner == user.id
  files:
    fields: {tenant: {type: string}, account: {type: string}}
    indexes: [{fields: [account]}]
endpoints:
  e:
    fallback: {scan: {maxDocuments: 99}}
    parameters:
      code: {type: string}
      other: {type: string}
      changes: {type: object, fields: {phone: {type: string}}}
      anything: {type: object}
      nested: {type: object, fields: {profile: {type: object}}}
";

fn try_schema(keys: &str) -> Result<Schema, String> {
    let keys = keys.replace('\n', "\n    ");
    compile(&format!("{COLLECTIONS}    {keys}")).map_err(|errors| errors.to_string())
}

fn schema(keys: &str) -> Schema {
    try_schema(keys).unwrap()
}

fn refusal(keys: &str) -> String {
    try_schema(keys).map(drop).expect_err(keys)
}

fn database(schema: &Schema) -> Memory<'_> {
    let documents = [
        (
            "accounts",
            "a",
            json!({"email": "a@", "token": "t", "phone": "1"}),
        ),
        ("accounts", "b", json!({"email": "b@"})),
        ("bookings", "1", json!({"account": "a", "owner": "ada"})),
        ("files", "f", json!({"account": "a"})),
    ];
    Memory::new(
        schema,
        2,
        true,
        &documents.map(|(name, id, body)| (name, id.to_owned(), body)),
    )
}

fn write(
    schema: &Schema,
    database: &mut Memory<'_>,
    caller: &str,
    parameters: &Value,
) -> Result<Value, Error> {
    let call = prepare(schema, "e", parameters, &user(caller))?;
    database.write(&[call], caller).remove(0)
}

fn update(condition: &str) -> String {
    format!("write: [{{update: accounts, where: \"{condition}\", set: {{phone: \"'0'\"}}}}]")
}

#[test]
fn only_a_call_that_depends_on_absence_checks_its_scans() {
    let insert = "{insert: files}";
    for (step, expected) in [
        ("get: accounts, where: doc.id == 'a'", "a"),
        ("get: accounts, where: doc.email == 'a@'", "a"),
        (
            "get: accounts, where: \"doc.id == 'a' && doc.files.exists(f, true)\"",
            "f a",
        ),
        ("upsert: accounts, id: \"'c'\"", ""),
        ("delete: accounts, where: doc.id == 'c'", "c"),
        ("delete: accounts, where: doc.id == 'b' && doc.phone == '1'", "b"),
        ("delete: accounts, where: doc.email == 'c@'", "scan scan"),
        ("get: accounts, where: doc.token == 't'", "scan scan a"),
        (
            "get: accounts, where: doc.id == 'b' && size(doc.files) == 0",
            "scan scan b",
        ),
        (
            "get: accounts, where: \"doc.id == 'b' && !doc.files.exists(f, true)\"",
            "scan scan b",
        ),
    ] {
        let schema = schema(&format!("write: [{{{step}}}, {insert}]"));
        let call = prepare(&schema, "e", &json!({}), &user("ada")).unwrap();
        let changes = database(&schema).plan(&call).unwrap().changes;
        let checks = changes.iter().filter_map(|change| match &change.action {
            ChangeAction::Check { id, .. } => Some(id.as_str()),
            _ => ScanCheck::is_collection(&change.collection).then_some("scan"),
        });
        assert_eq!(checks.collect::<Vec<_>>().join(" "), expected, "{step}");
    }
}

#[test]
fn step_cannot_decide_on_documents_that_a_rule_has_filtered() {
    for condition in [
        "size(doc.bookings) < 2",
        "!doc.bookings.exists(b, true)",
        "doc.bookings.exists(b, true) == false",
        "doc.bookings.all(b, b.account != 'x')",
        "!has(doc.ban)",
        "doc.ban.account != 'x'",
    ] {
        let error = refusal(&update(condition));
        assert!(
            error.starts_with("endpoints.e.write[0].where")
                && error.contains(&format!("rule: {condition:?}"))
                && error.contains("filter(x, x.owner == user.id)"),
            "{error}"
        );
    }
    let error = refusal("write: [{update: accounts, where: doc.id == 'a', set: {n: size(doc.bookings)}}]");
    assert!(error.starts_with("endpoints.e.write[0].set.n"), "{error}");
    for condition in [
        "doc.bookings.exists(b, true)",
        "doc.ban.account == 'x'",
        "size(doc.bookings.filter(b, b.owner == user.id)) < 2",
    ] {
        schema(&update(condition));
    }
    let tenant = "access: {rule: doc.tenant == user.claims.tenant}";
    schema(&format!("{tenant}\n{}", update("size(doc.files) == 0")));
}

#[test]
fn rule_of_a_step_counts_the_documents_of_other_users() {
    let schema = schema(
        "write:
  - {get: accounts, where: doc.id == 'a', rule: size(doc.bookings) < 2}
  - {insert: bookings, set: {account: \"'a'\", owner: user.id}}",
    );
    let mut database = database(&schema);
    let booked = ["bob", "cy", "dan"].map(|guest| write(&schema, &mut database, guest, &json!({})).is_ok());
    assert_eq!(booked, [true, false, false]);
}

#[test]
fn call_that_omits_a_compared_parameter_is_refused() {
    let read = |condition: &str| format!("from: accounts\nwhere: \"{condition}\"");
    for (keys, is_refused) in [
        (update("doc.token == params.code"), true),
        (update("params.code != doc.id"), true),
        (update("doc.keys.exists(k, k.token == params.code)"), true),
        (
            update("(doc.name == 'a' ? doc.token : doc.phone) == params.code"),
            true,
        ),
        (update("doc.token in [params.code] || doc.phone == 'a'"), true),
        (update("params.code == null || doc.token == params.code"), true),
        (read("doc.token == params.code"), true),
        (read("doc.name == params.code"), true),
        (read("doc.files.exists(f, f.tenant == params.code)"), true),
        (
            "from: accounts\naccess: {rule: doc.token == params.code}".to_owned(),
            true,
        ),
        (update("has(params.code) && doc.token == params.code"), false),
        (update("doc.id == params.code"), false),
        (
            update("doc.id == 'a' && (params.code == null || doc.token == params.code)"),
            false,
        ),
        (read("params.code == null || doc.token == params.code"), false),
        (
            read("params.code == null || doc.files.exists(f, f.tenant == params.code)"),
            false,
        ),
        (read("doc.name == params.code || doc.name == params.other"), false),
    ] {
        let schema = schema(&keys);
        for parameters in [json!({}), json!({"code": null})] {
            let error = prepare(&schema, "e", &parameters, &user("ada")).err();
            let message = error.map(|error| error.to_string()).unwrap_or_default();
            assert_eq!(
                message.contains("code: is required"),
                is_refused,
                "{keys}: {message}"
            );
        }
        prepare(&schema, "e", &json!({"code": "t"}), &user("ada")).unwrap();
    }
}

#[test]
fn omitted_parameter_keeps_a_field_and_null_clears_it() {
    for (step, parameter) in [
        ("update: accounts, where: doc.id == 'a'", "code"),
        ("upsert: accounts, id: \"'a'\"", "code"),
        ("update: accounts, where: doc.id == 'a'", "changes.phone"),
    ] {
        let schema = schema(&format!(
            "write: [{{{step}, set: {{phone: params.{parameter}}}}}]"
        ));
        let mut database = database(&schema);
        for (parameters, expected) in [
            (json!({}), json!("1")),
            (json!({"changes": {}}), json!("1")),
            (json!({"code": "2", "changes": {"phone": "2"}}), json!("2")),
            (json!({"code": null, "changes": {"phone": null}}), json!(null)),
        ] {
            write(&schema, &mut database, "ada", &parameters).unwrap();
            assert_eq!(database.documents("accounts")["a"]["phone"], expected, "{step}");
        }
    }
}

#[test]
fn collection_that_the_tenant_rule_does_not_cover_needs_its_own() {
    let tenant = "access: {rule: doc.tenant == user.claims.tenant}";
    for (keys, fix) in [
        ("from: accounts\ninclude: [banks]", "set rule to"),
        ("from: accounts\nselect: [banks.org]", "set rule to"),
        (
            "from: accounts\ninclude: [linked]",
            "set collections.banks.rule to",
        ),
        (
            "from: accounts\ncompute: {n: size(doc.banks)}",
            "set collections.banks.rule to",
        ),
        (
            "write: [{insert: accounts}, {delete: banks, where: doc.id == 'x'}]",
            "set rule to",
        ),
    ] {
        let error = refusal(&format!("{tenant}\n{keys}"));
        assert!(
            error.contains("does not hold for banks") && error.contains(fix),
            "{error}"
        );
    }
    for include in [
        "files",
        "bookings",
        "{relation: banks, rule: doc.org == user.claims.tenant}",
        "{relation: banks, rule: 'true'}",
    ] {
        schema(&format!("{tenant}\nfrom: accounts\ninclude: [{include}]"));
    }
}

#[test]
fn only_a_rule_that_names_users_admits_them() {
    for (rule, admits) in [
        ("doc.tenant == user.id", true),
        ("!user.anonymous && doc.phone != '1'", true),
        ("'staff' in user.roles || doc.tenant == user.claims.tenant", true),
        ("doc.files.exists(f, f.tenant == user.id)", true),
        ("has(user.claims.tenant)", true),
        ("doc.phone != '1'", false),
        ("true", false),
        ("(user.id in [doc.phone]) == false", false),
        ("size(user.roles) < 5", false),
        ("user.anonymous == false", true),
        ("doc.tenant != user.id", false),
        ("doc.phone == '1' || doc.tenant == user.id", false),
        ("!doc.files.exists(f, f.tenant == user.id)", false),
        ("size(doc.files.filter(f, f.tenant == user.id)) == 0", false),
    ] {
        let schema = schema(&format!("from: accounts\naccess: {{rule: \"{rule}\"}}"));
        assert_eq!(endpoint(&schema, "e").rule_admits_users(), admits, "{rule}");
    }
}

#[test]
fn attributes_of_a_user_are_those_that_the_endpoint_reads() {
    let with = |claims: Value| User {
        claims: claims.as_object().unwrap().clone(),
        ..user("ada")
    };
    for (keys, reads_tenant, reads_name) in [
        ("write: [{insert: files, set: {account: user.id}}]", false, false),
        (
            "write: [{insert: files, set: {tenant: user.claims.tenant}}]",
            true,
            false,
        ),
        (
            "write: [{insert: files, set: {named: has(user.claims.tenant)}}]",
            true,
            false,
        ),
        (
            "write: [{insert: files}]\naccess: {rule: \"user.claims['tenant'] == 'a'\"}",
            true,
            false,
        ),
        ("write: [{insert: files, set: {all: user.claims}}]", true, true),
    ] {
        let schema = schema(keys);
        let [first, renewed, moved, renamed] = [
            json!({"tenant": "a", "name": "x", "exp": 1}),
            json!({"tenant": "a", "name": "x", "exp": 2}),
            json!({"tenant": "b", "name": "x", "exp": 1}),
            json!({"tenant": "a", "name": "y", "exp": 1}),
        ]
        .map(|claims| with(claims).attributes(endpoint(&schema, "e").user_attributes()));
        assert_eq!(
            (first == renewed, first != moved, first != renamed),
            (true, reads_tenant, reads_name),
            "{keys}"
        );
    }
}

#[test]
fn merge_needs_a_list_of_fields() {
    let error = refusal("write: [{update: accounts, where: doc.id == 'a', merge: params.anything}]");
    assert!(
        error.starts_with("endpoints.e.write[0].merge") && error.contains("anything: {type: object, fields:"),
        "{error}"
    );
}

#[test]
fn merge_needs_the_fields_of_a_declared_object() {
    let error = refusal("write: [{update: accounts, where: doc.id == 'a', merge: params.nested}]");
    assert!(
        error.contains("nested.profile: {type: object, fields:"),
        "{error}"
    );
}

#[test]
fn own_rule_does_not_drop_the_tenant_rule_silently() {
    let step = |rule: &str| {
        format!(
            "access: {{rule: doc.tenant == user.id}}\nwrite: [{{delete: accounts, where: doc.id == 'a', rule: {rule:?}}}]"
        )
    };
    let error = refusal(&step("size(doc.files) < 2"));
    for fix in [
        "(doc.tenant == user.id) && (size(doc.files) < 2)",
        "true && (size(doc.files) < 2)",
    ] {
        assert!(error.contains(fix), "{error}");
        schema(&step(fix));
    }
}

#[test]
fn rules_of_collections_must_keep_tenants_apart() {
    let compile = |accounts: &str, files: &str, keys: &str| {
        let source = COLLECTIONS
            .replace("  accounts:\n", &format!("  accounts:\n    rule: {accounts:?}\n"))
            .replace("  files:\n", &format!("  files:\n    rule: {files:?}\n"));
        compile(&format!("{source}    {}", keys.replace('\n', "\n    "))).is_ok()
    };
    let (tenant, count) = ("doc.tenant == user.claims.tenant", update("size(doc.files) < 2"));
    for keys in [
        "from: accounts\ninclude: [files]",
        "from: accounts\ncompute: {n: size(doc.files)}",
    ] {
        assert!(!compile(tenant, "doc.account != 'x'", keys), "{keys}");
        assert!(compile(tenant, "true && doc.account != 'x'", keys) && compile(tenant, tenant, keys));
    }
    let shared = "doc.tenant == 'public' || doc.tenant == user.id";
    assert!(compile(tenant, tenant, &count) && !compile(shared, shared, &count));
    assert!(compile(
        shared,
        shared,
        &update("size(doc.files.filter(f, f.tenant == user.id)) < 2")
    ));
}

#[test]
fn set_reads_what_merge_has_changed() {
    let schema = schema(
        "write: [{update: accounts, where: doc.id == 'a', merge: params.changes, set: {token: doc.phone}}]",
    );
    let mut database = database(&schema);
    let response = write(&schema, &mut database, "ada", &json!({"changes": {"phone": "2"}}));
    assert_eq!(ids(&response.unwrap()), "a");
    assert_eq!(database.documents("accounts")["a"]["token"], "2");
}
