//! An aggregate skips only nulls. Any other value that it cannot use fails the call.

use serde_json::{Value, json};

use crate::memory::{Memory, compile, user};

const SCHEMA: &str = "
version: 1
collections:
  shops: {fields: {owner: {type: string}, zone: {type: string}}}
  sales:
    fields:
      price: {type: number}
      discount: {type: number}
      count: {type: integer}
      at: {type: timestamp}
      paid: {type: boolean}
      name: {type: string}
      tags: {type: array, items: {type: string}}
      shop: {type: string}
    relations: {seller: {collection: shops, field: shop}}
endpoints:
  e: {parameters: {zone: {type: string, default: Asia/Tokio}}, from: sales, fallback: {scan: {maxDocuments: 99}}, KEYS}";

/// The items or the error, which must be the same on one shard and on several. The sales get the ids `s0`, `s1` and so on.
fn run(keys: &str, sales: &Value) -> Result<Value, String> {
    let schema = compile(&SCHEMA.replace("KEYS", keys)).unwrap_or_else(|errors| panic!("{keys}\n{errors}"));
    let sales = sales.as_array().unwrap().iter().enumerate();
    let mut documents: Vec<_> = sales
        .map(|(n, body)| ("sales", format!("s{n}"), body.clone()))
        .collect();
    documents.extend(["ada", "bob"].map(|id| ("shops", id.to_owned(), json!({"owner": id, "zone": "Mars"}))));
    let [whole, sharded] = [1, 3].map(|shards| {
        let page = Memory::new(&schema, shards, true, &documents).call("e", &json!({}), &user("ada"));
        page.map(|page| page["items"].clone())
            .map_err(|error| error.to_string())
    });
    assert_eq!(whole.as_ref().ok(), sharded.as_ref().ok(), "{keys}");
    whole
}

fn total(aggregate: &str, sales: &Value) -> Result<Value, String> {
    run(&format!("aggregate: {{x: \"{aggregate}\"}}"), sales).map(|items| items[0]["x"].clone())
}

#[test]
fn arithmetic_converts_an_int_whose_type_is_not_declared() {
    let sales = json!([{"price": 100, "extra": 10.0}, {"price": 10, "discount": 1, "extra": 10.5}]);
    for (aggregate, expected) in [
        ("sum(doc.price - (has(doc.discount) ? doc.discount : 0))", 109),
        ("sum((has(doc.discount) ? doc.discount : 0) * 2 + 1)", 4),
        ("sum(doc.extra * 2.0)", 41),
        ("sum(doc.extra * 2 - 1)", 39),
        ("sum(doc.extra / 0.5)", 41),
    ] {
        assert_eq!(total(aggregate, &sales), Ok(json!(expected)), "{aggregate}");
    }
    let counted = run("where: doc.extra * 2.0 > 15.0, aggregate: {x: count()}", &sales);
    assert_eq!(counted, Ok(json!([{"x": 2}])));
}

#[test]
fn division_that_would_truncate_only_some_documents_is_refused() {
    let compile = |expression: &str| {
        compile(&SCHEMA.replace("KEYS", &format!("aggregate: {{x: \"sum({expression})\"}}")))
    };
    for expression in [
        "doc.extra / 4",
        "(doc.extra + 1) / doc.count",
        "(has(doc.price) ? doc.price : 1) / 4",
    ] {
        let error = compile(expression).map(drop).expect_err(expression).to_string();
        assert!(error.contains("double(x) / 2.0"), "{error}");
    }
    for expression in ["int(doc.extra) / 4", "doc.extra / doc.price", "doc.count / 4"] {
        compile(expression).unwrap();
    }
}

#[test]
fn null_operand_is_skipped() {
    let sales = json!([{}, {"tags": []}, {"price": 2, "count": 3, "at": "2026-01-01", "paid": true, "name": "ab", "tags": ["c"], "extra": {"n": 1}}]);
    for expression in [
        "doc.price * double(doc.count)",
        "1.0 + doc.price",
        "-doc.count + 1",
        "7 % doc.count",
        "doc.extra.n * 2",
        "2 * doc.extra.n",
        "doc.at.getFullYear()",
        "(now - doc.at).getHours()",
        "timestamp(doc.at) + duration('1h') > now",
        "(doc.paid ? 1 : 0)",
        "(!doc.paid && doc.count > 1)",
        "(1 < doc.count)",
        "size('x' + doc.name)",
        "doc.name.lowerAscii()",
        "doc.name.matches('a')",
        "size(doc.tags[0])",
        "doc.tags.map(t, size(t))[0] + 1",
    ] {
        assert_eq!(
            total(&format!("count({expression})"), &sales),
            Ok(json!(1)),
            "{expression}"
        );
    }
}

#[test]
fn unusable_value_fails_the_call_and_names_the_document() {
    let sales = json!([{"price": 1, "count": 1, "extra": 1}, {"price": "250", "count": 0, "extra": "250"}]);
    for aggregate in [
        "sum(price)",
        "avg(extra)",
        "max(price)",
        "sum(doc.price * 2.0)",
        "count(6 / doc.count)",
    ] {
        let error = total(aggregate, &sales).expect_err(aggregate);
        assert!(
            error.contains("x cannot be computed for the document \"s1\"") && !error.contains("250"),
            "{error}"
        );
    }
    assert!(
        total("max(extra)", &sales)
            .unwrap_err()
            .contains("different types")
    );
}

#[test]
fn group_key_that_cannot_be_evaluated_fails_the_call() {
    for key in [
        "doc.at.getHours(params.zone)",
        "[doc.at.getHours(params.zone)]",
        "doc.at.getHours(doc.seller.zone)",
    ] {
        let keys = format!("groupBy: [{{hour: \"{key}\"}}], aggregate: {{x: count()}}");
        let error = run(&keys, &json!([{"at": "2026-01-01", "shop": "ada"}])).expect_err(key);
        assert!(
            error.contains("hour cannot be computed for the document \"s0\", because the time zone"),
            "{error}"
        );
    }
}

#[test]
fn hidden_document_does_not_fail_the_call() {
    let keys = "access: {rule: doc.seller.owner == user.id}, aggregate: {x: sum(price)}";
    let sales = |shop: &str| json!([{"shop": "ada", "price": 1}, {"shop": shop, "price": "250"}]);
    assert_eq!(run(keys, &sales("bob")), Ok(json!([{"x": 1}])));
    assert!(run(keys, &sales("ada")).unwrap_err().contains("\"s1\""));
}
