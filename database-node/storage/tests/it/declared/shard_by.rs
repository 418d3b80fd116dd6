//! `shardBy`.

use pliantdb_core::{
    Change, ChangeAction, Operation, Rejection, Request, RequestId, ViewDefinition, ViewPolicy,
};
use pliantdb_storage::query::SHARD_BY_VIEW;

use super::*;

const SHOP: &str = "
version: 1
collections:
  customers: {}
  orders:
    shardBy: customer
    fields:
      customer: {type: string, required: true, references: customers, onDelete: Cascade}
      number: {type: integer}
    indexes: [{fields: [number, customer], unique: true}]
    relations: {lines: {collection: lines, foreignField: order}}
  lines:
    shardBy: order
    fields: {order: {type: string, required: true, references: orders, onDelete: Cascade}}
endpoints:
  history: {parameters: {customer: {type: string}}, from: orders, where: doc.customer == params.customer, include: [lines]}
  numbered: {from: orders, where: doc.number == 1}
  order:
    parameters: {customer: {type: string}}
    write:
      - {insert: orders, as: order, set: {customer: params.customer, number: 1}}
      - {insert: lines, set: {order: ids.order}}
";

fn shop() -> (TempDir, Database) {
    let (directory, database) = open();
    database.apply_schema(SHOP).unwrap();
    wait_for(&database, State::Ready);
    for number in 0..8 {
        let customer = format!("c{number}");
        put(&database, "customers", &customer, &json!({})).unwrap();
        call(&database, "order", &json!({"customer": customer}));
    }
    (directory, database)
}

fn assert_histories(database: &Database) {
    for customer in (0..8).map(|number| format!("c{number}")) {
        let order = &call(database, "history", &json!({"customer": customer}))[0];
        let (id, line) = (
            order["id"].as_str().unwrap(),
            order["lines"][0]["id"].as_str().unwrap(),
        );
        assert!(
            id.starts_with(&format!("{customer}:")) && line.starts_with(&format!("{id}:")),
            "{order}"
        );
        assert_eq!(get(database, "lines", line)["order"], id);
    }
    assert_eq!(
        call(database, "numbered", &json!({})).as_array().unwrap().len(),
        8
    );
}

#[test]
fn documents_survive_a_restart_and_a_dump_and_pass_the_check() {
    let (directory, database) = shop();
    let mut dump = Vec::new();
    pliantdb_storage::dump::dump(&database.storage().unwrap(), &mut dump).unwrap();
    drop(database);
    let report = pliantdb_storage::check::check(directory.path(), None).unwrap();
    assert!(report.is_sound(), "{report:?}");
    assert_histories(&Database::open::<()>(directory.path()).unwrap());

    let (_directory, copy) = open();
    pliantdb_storage::dump::load(&copy.storage().unwrap(), dump.as_slice()).unwrap();
    wait_for(&copy, State::Ready);
    assert_histories(&copy);
    delete(&copy, "customers", "c0").unwrap();
    assert_eq!(call(&copy, "history", &json!({"customer": "c0"})), json!([]));
}

#[test]
fn contradicting_ids_and_values_name_the_field() {
    let (_directory, database) = shop();
    put(&database, "orders", "c1:a:b", &json!({"customer": "c1"})).unwrap();
    for (id, customer) in [
        ("a", json!("c1")),
        ("c1:a:b", json!("c2")),
        ("c1:a:b", json!("c1:a")),
        (":a", json!("")),
        ("c1:a", Value::Null),
    ] {
        assert_eq!(
            invalid_fields(put(&database, "orders", id, &json!({"customer": customer}))),
            ["customer"]
        );
    }
    let push = |body: Value| database.push(&"orders".parse().unwrap(), Body::of(&body).unwrap());
    assert!(
        push(json!({"customer": "c2"}))
            .unwrap()
            .0
            .as_str()
            .starts_with("c2:")
    );
    assert_eq!(
        invalid_fields(push(json!({"customer": "c".repeat(2000)})).map(drop)),
        ["customer"]
    );
    assert!(matches!(
        push(json!({"customer": "c2", "number": 1})),
        Err(Error::Rejected(Rejection::NotUnique { .. }))
    ));
}

#[test]
fn invalid_declarations_are_refused() {
    let (_directory, database) = open();
    let update = "  move: {write: [{update: orders, where: doc.id == 'a', set: {customer: doc.id}}]}";
    for (source, expected) in [
        (
            SHOP.replace("shardBy: customer", "shardBy: buyer"),
            "not a declared",
        ),
        (
            SHOP.replace("shardBy: customer", "shardBy: number"),
            "type: string",
        ),
        (SHOP.replace("required: true, ", ""), "required: true"),
        (format!("{SHOP}{update}"), "immutable"),
    ] {
        let message = refusal(database.apply_schema(&source));
        assert!(
            message.contains(expected) && message.contains("shardBy"),
            "{message}"
        );
    }
}

#[test]
fn it_changes_only_while_the_collection_is_empty() {
    let plain = "{version: 1, collections: {notes: {fields: {owner: {type: string, required: true}}}}}";
    let sharded = plain.replace("{fields", "{shardBy: owner, fields");
    let (_directory, database) = open();
    for source in [&sharded, plain, &sharded, "version: 1"] {
        put(&database, "notes", "ada:1", &json!({"owner": "ada"})).unwrap();
        assert!(refusal(database.apply_schema(source)).contains("notes has documents"));
        delete(&database, "notes", "ada:1").unwrap();
        database.apply_schema(source).unwrap();
    }
}

#[test]
fn state_machine_rejects_a_change_that_a_write_has_overtaken() {
    let (_directory, database) = open();
    let view = |collection: &str, name: &str| ViewDefinition {
        collection: collection.parse().unwrap(),
        name: name.parse().unwrap(),
        version: 0,
        policy: ViewPolicy::Eager,
        reduces: false,
    };
    let define = Operation::DefineSchema {
        database: database.name().clone(),
        schema: "pliantdb.schema".parse().unwrap(),
        views: vec![
            view("pliantdb.schema", "pliantdb.pointer"),
            view("notes", SHARD_BY_VIEW),
        ],
    };
    put(&database, "notes", "ada:1", &json!({})).unwrap();
    assert!(database.propose(define.clone()).is_err());
    delete(&database, "notes", "ada:1").unwrap();
    database.propose(define).unwrap();
}

#[test]
fn explain_counts_shards_and_suggests_the_field() {
    for (source, shards, calling_all) in [
        (SHOP.to_owned(), 1, json!(["numbered"])),
        (
            SHOP.replace("shardBy:", "description:"),
            8,
            json!(["history", "numbered"]),
        ),
    ] {
        let (_directory, database) = open();
        database.apply_schema(&source).unwrap();
        let schema = database.declared_schema().unwrap().unwrap();
        let explanation = schema.current().endpoints().next().unwrap().explain(8);
        assert_eq!(json!(explanation)["queries"][0]["shardsTouched"], shards);
        assert_eq!(
            explanation
                .to_string()
                .contains("collections.orders.shardBy to customer"),
            shards > 1
        );
        assert_eq!(json!(schema.endpoints_calling_every_shard()), calling_all);
    }
}

#[test]
fn nested_collection_keeps_its_reference_while_it_has_documents() {
    let (_directory, database) = shop();
    let unlinked = SHOP.replace(
        ", references: orders, onDelete: Cascade}}",
        "}}\n    indexes: [{fields: [order]}]",
    );
    assert!(refusal(database.apply_schema(&unlinked)).contains("lines has documents"));
}

#[test]
fn a_scan_of_several_shard_keys_pages_in_id_order() {
    let (_directory, database) = open();
    let source = "
version: 1
collections:
  orders: {shardBy: customer, fields: {customer: {type: string, required: true}}}
endpoints:
  up: {from: orders, where: \"doc.customer in ['c2', 'c1', 'c10']\", sort: [id], limit: 3, fallback: {scan: {maxDocuments: 100}}}
  down: {from: orders, where: \"doc.customer in ['c2', 'c1', 'c10']\", sort: [-id], limit: 3, fallback: {scan: {maxDocuments: 100}}}
";
    database.apply_schema(source).unwrap();
    let mut expected = ["c10:a", "c10:b", "c1:a", "c1:b", "c2:a", "c2:b"];
    for id in expected.into_iter().chain(["c11:a", "c:a"]) {
        put(
            &database,
            "orders",
            id,
            &json!({"customer": id.split(':').next()}),
        )
        .unwrap();
    }
    for endpoint in ["up", "down"] {
        let page = |parameters: Value| database.endpoint::<Value>(endpoint, &parameters).unwrap();
        let first = page(json!({}));
        let second = page(json!({"after": first.next}));
        let ids: Vec<_> = first
            .items
            .iter()
            .chain(&second.items)
            .map(|order| order["id"].as_str().unwrap())
            .collect();
        assert_eq!(ids, expected);
        expected.reverse();
    }
}

#[test]
fn retry_after_a_change_of_shard_by_is_not_applied_again() {
    let (_directory, database) = open();
    let schema = |key: &str| {
        format!(
            "{{version: 1, collections: {{orders: {{{key} fields: {{customer: {{type: string, required: true}}}}}}}}}}"
        )
    };
    database.apply_schema(&schema("")).unwrap();
    let insert = |id| {
        let change = Change {
            collection: "orders".parse().unwrap(),
            action: ChangeAction::Insert {
                id: "ada:1".parse().ok(),
                body: Body::of(&json!({"customer": "ada"})).unwrap(),
            },
        };
        database.execute_once(id, Request::Transact(vec![change]))
    };
    let first = RequestId::new(database.now_ms() - 1, 1);
    insert(first).unwrap();
    delete(&database, "orders", "ada:1").unwrap();
    database.apply_schema(&schema("shardBy: customer,")).unwrap();
    let retry = insert(first);
    assert!(
        matches!(retry, Err(Error::Rejected(Rejection::RequestExpired { .. }))),
        "{retry:?}"
    );
    assert_eq!(get(&database, "orders", "ada:1"), Value::Null);
    insert(RequestId::new(database.now_ms(), 2)).unwrap();
}
