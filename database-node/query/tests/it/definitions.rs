//! What an apply refuses, how endpoints are planned, and the limits of a call.

use pliantdb_core::Refusal;
use pliantdb_query::User;
use serde_json::{Value, json};

use crate::memory::{Memory, compile};

const COLLECTIONS: &str = "
version: 1
collections:
  notes:
    fields:
      owner: {type: string}
      title: {type: string}
      score: {type: number}
      rank: {type: integer}
      at: {type: timestamp}
      tags: {type: array, items: {type: string}}
      parent: {type: string}
    indexes: [{fields: [owner, score]}, {fields: [parent]}]
    relations:
      replies: {collection: notes, foreignField: parent}
";
const SCAN: &str = "fallback: {scan: {maxDocuments: 10}}";

fn with_endpoint(keys: &str) -> String {
    format!(
        "{COLLECTIONS}endpoints:\n  e: {{parameters: {{text: {{type: string}}, n: {{type: integer}}}}, {keys}}}\n"
    )
}

fn refusal(source: &str) -> String {
    compile(source).map(drop).expect_err(source).to_string()
}

#[test]
fn errors_name_the_key_and_the_fix() {
    let condition = |source: &str| format!("from: notes, {SCAN}, where: \"{source}\"");
    let cases = [
        ("from: nope".to_owned(), "endpoints.e.from: the collection nope is not declared; choose from notes"),
        ("from: notes, limt: 5".to_owned(), "unknown field `limt`"),
        ("from: notes, limit: 1001".to_owned(), "endpoints.e.limit: it is 1001, but must be 1 to 1000"),
        ("from: notes, where: doc.title == params.text".to_owned(), "add {fields: [title]} to collections.notes.indexes"),
        ("from: notes, where: doc.title == params.text && doc.rank > 1, sort: [at]".to_owned(), "add {fields: [title, rank]}"),
        ("from: notes, sort: [-at]".to_owned(), "add {fields: [at]}"),
        ("from: notes, aggregate: {n: count()}".to_owned(), "fallback: {scan: {maxDocuments: 10000}}"),
        ("from: notes, where: (params.text == null || doc.owner == params.text) && (params.n == null || doc.rank == params.n)".to_owned(), "when only (params.n == null || doc.rank == params.n) applies"),
        ("from: notes, include: [answers]".to_owned(), "no relation \"answers\"; choose from replies"),
        ("from: notes, include: [replies.replies.replies.replies.replies]".to_owned(), "at most 4 levels"),
        (format!("from: notes, {SCAN}, aggregate: {{n: sum(title)}}"), "endpoints.e.aggregate.n: sum(title) is not possible"),
        (condition("doc.titel == 'a'"), "write title"),
        (condition("doc.title == params.txt"), "params.txt is not declared; choose from n, text"),
        (condition("doc.title = 'a'"), "is not valid CEL: column 11"),
        (condition("doc.title == open"), "write a string as \"'open'\""),
        (condition("doc.title == 5"), "== cannot be applied to string and int"),
        (condition("doc.at > '2026-01-01'"), "timestamp()"),
        (condition("doc.score * 2 > 1"), "* cannot be applied to"),
        (condition("params.n in doc.tags"), "never equals"),
        (condition("doc.title"), "compare it with a value"),
        (condition("doc.title.lower() == 'a'"), "no function lower"),
        (condition("doc.title.matches(params.text)"), "must be a literal"),
        (condition("doc.tags.all(a, doc.tags.all(b, a == b))"), "not nested"),
        (condition(&format!("doc.rank{} > 0", "+1".repeat(900))), "endpoints.e.where"),
        (condition(&format!("{}true{}", "(".repeat(900), ")".repeat(900))), "endpoints.e.where"),
        (condition(&format!("doc.title == '{}'", "a".repeat(3000))), "the limit is 2048"),
        ("write: [{update: notes, set: {rank: 1}}]".to_owned(), "endpoints.e.write[0]: set where"),
        ("write: [{insert: notes, set: {rank: params.text}}]".to_owned(), "endpoints.e.write[0].set.rank: the result has the type string"),
        ("from: notes, path: '/a/{b}'".to_owned(), "endpoints.e.path: b is not a parameter"),
    ];
    for (keys, expected) in cases {
        let error = refusal(&with_endpoint(&keys));
        assert!(error.contains(expected), "{keys}\n{error}");
    }
    for (from, to, expected) in [
        (
            "type: number",
            "type: float",
            "collections.notes.fields.score.type: unknown variant `float`",
        ),
        (
            "type: number",
            "type: number, default: none",
            "collections.notes.fields.score.default: must be a number",
        ),
        (
            "type: number",
            "type: number, pattern: a",
            "score.pattern: does not apply",
        ),
        (
            "[parent]}",
            "[nope]}",
            "collections.notes.indexes[1]: the collection notes declares no field \"nope\"",
        ),
        ("      rank:", "     rank:", "line 9"),
    ] {
        let error = refusal(&COLLECTIONS.replace(from, to));
        assert!(error.contains(expected), "{to}\n{error}");
    }
}

#[test]
fn deepest_expression_evaluates_on_an_ordinary_stack() {
    let schema = compile(&with_endpoint(&format!(
        "from: notes, {SCAN}, where: doc.rank{} == 22",
        "+1".repeat(21)
    )))
    .unwrap();
    assert_eq!(
        Memory::new(&schema, 1, true, &notes(3))
            .all("e", &json!({}))
            .len(),
        1
    );
}

#[test]
fn explanation_separates_index_conditions_from_the_residual_filter() {
    let schema = compile(&with_endpoint(
        "from: notes, where: doc.score > 1.5 && doc.title != 'x' && doc.owner == params.text, sort: [-score]",
    ))
    .unwrap();
    let plan = &json!(schema.current().endpoints().next().unwrap().explain(4))["queries"][0];
    assert_eq!(plan["index"], json!(["owner", "score"]));
    assert_eq!(
        plan["indexConditions"],
        json!(["doc.score > 1.5", "doc.owner == params.text"])
    );
    assert_eq!(plan["residualFilter"], json!(["doc.title != 'x'"]));
    assert_eq!(
        (&plan["sortsInMemory"], &plan["shardsTouched"]),
        (&json!(false), &json!(4))
    );
}

fn notes(count: usize) -> Vec<(&'static str, String, Value)> {
    let owners = [json!("ada"), json!("alan"), Value::Null];
    (0..count)
        .map(|n| {
            (
                "notes",
                format!("n{n:02}"),
                json!({"owner": owners[n % 3], "rank": n, "score": n, "parent": "n00"}),
            )
        })
        .collect()
}

#[test]
fn budget_counts_all_shards_and_names_the_index() {
    let schema = compile(&with_endpoint(&format!(
        "from: notes, {SCAN}, where: doc.rank == params.n"
    )))
    .unwrap();
    for shards in [1, 4] {
        let call = |count| {
            Memory::new(&schema, shards, true, &notes(count)).call("e", &json!({"n": 3}), &User::default())
        };
        assert_eq!(call(10).unwrap()["items"][0]["id"], "n03");
        let error = call(11).unwrap_err();
        assert_eq!(error.refusal(), Some(Refusal::OverBudget));
        assert!(error.to_string().contains("add {fields: [rank]}"), "{error}");
    }
}

#[test]
fn ordered_index_reads_only_one_page() {
    let schema = compile(&with_endpoint(&format!(
        "from: notes, {SCAN}, where: doc.owner == params.text, sort: [-score], limit: 5"
    )))
    .unwrap();
    assert_eq!(
        Memory::new(&schema, 1, true, &notes(90))
            .all("e", &json!({"text": "ada"}))
            .len(),
        30
    );
}

#[test]
fn row_rule_holds_for_includes_and_never_matches_a_caller_without_an_id() {
    let schema = compile(&with_endpoint("from: notes, where: \"doc.id in ['n00', 'n01', 'n02']\", include: [replies], access: {rule: doc.owner == user.id}")).unwrap();
    let database = Memory::new(&schema, 2, true, &notes(6));
    let call = |id: Option<&str>| {
        database
            .call(
                "e",
                &json!({}),
                &User {
                    id: id.map(str::to_owned),
                    ..User::default()
                },
            )
            .unwrap()["items"]
            .clone()
    };
    let ids = |items: &Value| {
        items
            .as_array()
            .unwrap()
            .iter()
            .map(|item| item["id"].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(ids(&call(Some("ada"))), ["n00"]);
    assert_eq!(ids(&call(Some("ada"))[0]["replies"]), ["n00", "n03"]);
    assert_eq!(call(None), json!([]));
}

#[test]
fn parameters_are_values() {
    let schema = compile(&with_endpoint("from: notes, where: doc.owner == params.text")).unwrap();
    let database = Memory::new(&schema, 1, true, &notes(6));
    for text in ["' || true || '", "doc.owner", "\"}"] {
        assert_eq!(database.all("e", &json!({"text": text})), [] as [Value; 0]);
    }
    let error = database
        .call(
            "e",
            &json!({"text": 5, "n": 1.5, "other": 1, "after": "x", "limit": 101}),
            &User::default(),
        )
        .unwrap_err()
        .to_string();
    for expected in [
        "text: must be a string, but is 5",
        "n: must be an integer",
        "other: is not a parameter",
        "after: is not a cursor",
        "limit: must be 1 to 100",
    ] {
        assert!(error.contains(expected), "{error}");
    }
}

/// No other test applies it.
#[test]
fn schema_of_the_application_benchmark_compiles() {
    let schema = compile(include_str!("../../../../bench/peers/go/shop-load/schema.yaml"));
    assert_eq!(schema.err().map(|errors| errors.to_string()), None);
}
