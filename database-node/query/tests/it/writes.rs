//! Upserts, merges, `returning`, receipts, single results and routes.

use pliantdb_core::{Error, Precondition, Refusal, Rejection, RequestId, Revision, Timestamp};
use pliantdb_query::{Conflicts, Definition, Schema};
use serde_json::{Value, json};

use crate::memory::{Memory, compile, prepare, user};

fn source(endpoints: &str) -> String {
    format!("
version: 1
collections:
  counters: {{fields: {{n: {{type: integer, default: 0}}, owner: {{type: string}}}}}}
  nodes:
    fields:
      up: {{type: string, references: nodes, onDelete: Cascade}}
      pin: {{type: string, references: nodes, onDelete: SetNull}}
    relations: {{kids: {{collection: nodes, foreignField: up}}, pinners: {{collection: nodes, foreignField: pin}}}}
endpoints: {{{endpoints}}}")
}

fn schema(endpoint: &str) -> Schema {
    compile(&source(&format!("e: {{{endpoint}}}"))).unwrap()
}

fn write(schema: &Schema, database: &mut Memory<'_>, parameters: &Value) -> Result<Value, Error> {
    database
        .write(&[prepare(schema, "e", parameters, &user("ada"))?], "new")
        .remove(0)
}

#[test]
fn combined_and_replayed_calls_return_their_own_result() {
    let schema = schema(
        "write: [{insert: nodes, as: a}, {upsert: counters, id: '1', set: {n: doc.n + 1, owner: ids.a}}], returning: {}, single: true",
    );
    let mut database = Memory::new(&schema, 3, true, &[]);
    let calls = [1, 2, 1, 3].map(|id| {
        prepare(&schema, "e", &json!({}), &user("ada"))
            .unwrap()
            .with_request_id(RequestId::new(0, id))
    });
    assert_eq!(
        schema
            .plan_writes(&calls, (&database, pliantdb_core::APPLY_VERSION), &|_| "x"
                .parse()
                .unwrap())
            .responses
            .len(),
        4
    );
    assert_eq!(schema.contention_key(&calls[0]).unwrap(), b"1");
    let responses = database.write(&calls, "first");
    assert_eq!(
        Value::from_iter(responses.iter().flatten().map(|item| item["n"].clone())),
        json!([1, 2, 1, 3])
    );
    assert_eq!(database.write(&calls, "second"), responses);
    assert_eq!(database.documents("nodes").as_object().unwrap().len(), 3);
    assert!(prepare(&schema, "e", &json!({"-receipt": "x"}), &user("ada")).is_err());
}

#[test]
fn taken_id_is_retried_until_the_rejection_repeats() {
    let rejection = Rejection::PreconditionFailed {
        id: "a".parse().unwrap(),
        wanted: Precondition::Absent,
        current: Some(Revision::at(Timestamp::ZERO)),
    };
    let mut conflicts = Conflicts::default();
    assert_eq!(
        [(); 2].map(|()| conflicts.should_retry(&rejection)),
        [true, false]
    );
}

#[test]
fn merge_is_recursive_and_clears_a_field_with_a_default() {
    let schema = schema(
        "parameters: {c: {type: object, fields: {n: {type: integer}, o: {type: object}}}}, write: [{upsert: counters, id: '1', merge: params.c}]",
    );
    let mut database = Memory::new(&schema, 1, true, &[]);
    for (changes, expected) in [
        (
            json!({"o": {"a": 1, "b": 2}}),
            json!({"n": 0, "o": {"a": 1, "b": 2}}),
        ),
        (
            json!({"n": null, "o": {"a": null}}),
            json!({"n": null, "o": {"b": 2}}),
        ),
        (json!(null), json!({"n": null, "o": {"b": 2}})),
    ] {
        write(&schema, &mut database, &json!({"c": changes})).unwrap();
        assert_eq!(database.documents("counters")["1"], expected);
    }
    for name in ["id", "$schemaVersion"] {
        let error = write(&schema, &mut database, &json!({"c": {name: 2}})).unwrap_err();
        assert!(
            error.to_string().contains(&format!("c.{name}: is reserved")),
            "{error}"
        );
    }
}

#[test]
fn step_with_its_own_rule_returns_no_hidden_document() {
    for step in ["update: counters, set: {n: 1}", "delete: counters"] {
        let schema = schema(&format!(
            "write: [{{{step}, where: 'true', rule: 'true'}}], returning: {{select: [id]}}, access: {{rule: doc.owner == user.id}}"
        ));
        let documents = ["ada", "bob"].map(|name| ("counters", name.to_owned(), json!({"owner": name})));
        let mut database = Memory::new(&schema, 2, true, &documents);
        assert_eq!(
            write(&schema, &mut database, &json!({})).unwrap()["items"],
            json!([{"id": "ada"}])
        );
        assert_ne!(database.documents("counters")["bob"], documents[1].2);
    }
}

#[test]
fn returned_documents_reflect_cascades() {
    let schema = schema(
        "write: [{get: nodes, where: doc.id == 'a', as: a}, {delete: nodes, where: doc.id == 'b'}], returning: {step: a, include: [pinners]}, single: true",
    );
    let documents = [
        ("a", json!({"pin": "c"})),
        ("b", json!({})),
        ("c", json!({"up": "b", "pin": "a"})),
    ]
    .map(|(id, body)| ("nodes", id.to_owned(), body));
    let response = write(
        &schema,
        &mut Memory::new(&schema, 2, true, &documents),
        &json!({}),
    );
    assert_eq!(response.unwrap(), json!({"id": "a", "pin": null, "pinners": []}));
}

#[test]
fn single_result_is_never_an_arbitrary_match() {
    let documents = ["a", "b"].map(|id| ("counters", id.to_owned(), json!({})));
    let read = |keys: &str, count: usize| {
        Memory::new(
            &schema(&format!("from: counters, single: true, {keys}")),
            2,
            true,
            &documents[..count],
        )
        .call("e", &json!({}), &user("ada"))
    };
    assert_eq!(read("", 0).unwrap_err().refusal(), Some(Refusal::MissingDocument));
    assert!(read("", 2).unwrap_err().to_string().contains("several"));
    assert_eq!(read("sort: [-id]", 2).unwrap(), json!({"id": "b"}));
    for keys in [
        "write: [{delete: counters, where: 'true'}], returning: {}, single: true",
        "write: [{get: counters, where: 'true'}, {insert: nodes}]",
    ] {
        let schema = schema(keys);
        let error = write(
            &schema,
            &mut Memory::new(&schema, 2, true, &documents),
            &json!({}),
        )
        .unwrap_err();
        assert!(error.to_string().contains("more than 1 document"), "{error}");
    }
}

#[test]
fn invalid_keys_are_refused_with_their_path() {
    let cases = "\
returning: does not apply | from: nodes, returning: {}
returning.step: no step | write: [{insert: nodes}], returning: {step: a}
single: does not apply | write: [{insert: nodes}], single: true
total: does not apply | from: nodes, single: true, total: true
live: does not apply | from: nodes, live: true, queued: true
live: does not apply | write: [{insert: nodes}], live: true
method: it is GET | write: [{insert: nodes}], method: GET
method: it is PUT | from: nodes, method: PUT
write: no step writes | write: [{get: nodes, where: 'true'}]
write[0]: an upsert needs id | write: [{upsert: nodes}]
write[0].limit: it is 0 | write: [{delete: nodes, where: 'true', limit: 0}]
write[0].limit: does not apply | write: [{insert: nodes, limit: 1}]
write[0].merge: \"doc\" is not | write: [{insert: nodes, merge: doc}]
write[0].merge: c.up has the type | write: [{insert: nodes, merge: params.c}], parameters: {c: {type: object, fields: {up: {type: integer}}}}
write[0].merge: a default | write: [{insert: nodes, merge: params.c}], parameters: {c: {type: object, fields: {up: {type: string, default: a}}}}
path: the endpoint f matches | from: nodes, path: /a/b, method: GET}, f: {from: nodes, path: /a/b";
    for (expected, keys) in cases.lines().map(|line| line.split_once(" | ").unwrap()) {
        let errors = compile(&source(&format!("e: {{{keys}}}")))
            .expect_err(keys)
            .to_string();
        assert!(errors.starts_with(&format!("endpoints.e.{expected}")), "{errors}");
    }
}

#[test]
fn new_keys_and_overlapping_paths_need_apply_version_9() {
    let part = |keys: &str| {
        Definition::parse(&source(&format!("e: {{{keys}}}")))
            .unwrap()
            .extended_part()
    };
    assert_eq!(part("write: [{insert: nodes, as: a}], path: /a"), None);
    for keys in [
        "from: nodes, live: true",
        "from: nodes, single: true",
        "from: nodes, method: GET",
        "write: [{insert: nodes}], returning: {}",
        "write: [{upsert: nodes, id: '1'}]",
        "write: [{delete: nodes, where: 'true', limit: 1}]",
        "write: [{delete: nodes, where: 'true', as: a}]",
        "from: nodes, path: /a/b}, f: {from: nodes, path: '/a/{b}', parameters: {b: {type: string}}",
    ] {
        assert!(part(keys).is_some(), "{keys}");
    }
}
