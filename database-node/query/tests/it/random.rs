//! Random endpoints over random data, compared with a naive evaluation, with and without indexes and shards.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::memory::{Memory, compile};

const SCALARS: [&str; 7] = ["text", "count", "price", "flag", "at", "place.city", "serial"];
const TEXTS: [&str; 6] = ["", "a", "a\0", "ab", "b", "é"];
/// With their order. Two are the same instant.
const TIMES: [(&str, u8); 4] = [
    ("2026-01-01T00:30:00+01:00", 0),
    ("2026-01-01", 1),
    ("2026-01-01T01:00:00+01:00", 1),
    ("2026-01-01 00:00:00.5", 2),
];

fn declaration(field: &str) -> Value {
    json!({"type": match field { "count" | "serial" => "integer", "price" => "number", "flag" => "boolean", "at" => "timestamp", _ => "string" }})
}

fn value(random: &mut StdRng, field: &str) -> Value {
    match field {
        "count" if random.random_bool(0.2) => json!(f64::from(random.random_range(-2..3))),
        "count" => json!(random.random_range(-2..3)),
        "serial" => json!(random.random_range(0..40)),
        "price" if random.random_bool(0.3) => json!(random.random_range(-1..3)),
        "price" => json!(f64::from(random.random_range(-4..8)) / 4.0),
        "flag" => json!(random.random_bool(0.5)),
        "at" => json!(TIMES.choose(random).unwrap().0),
        "id" => json!(format!("d{}", random.random_range(0..45))),
        _ => json!(TEXTS.choose(random).unwrap()),
    }
}

fn get(item: &Value, field: &str) -> Value {
    field.split('.').fold(item, |value, name| &value[name]).clone()
}

/// Null sorts first.
fn compare(one: &Value, other: &Value) -> Ordering {
    let time = |text: &str| {
        TIMES
            .iter()
            .find(|(time, _)| *time == text)
            .map(|(_, order)| *order)
    };
    match (one, other) {
        (Value::Number(one), Value::Number(other)) => one.as_f64().partial_cmp(&other.as_f64()).unwrap(),
        (Value::String(one), Value::String(other)) if time(one).is_some() => time(one).cmp(&time(other)),
        (Value::String(one), Value::String(other)) => one.cmp(other),
        (Value::Bool(one), Value::Bool(other)) => one.cmp(other),
        _ => other.is_null().cmp(&one.is_null()),
    }
}

/// `None` is an evaluation error, like SQL's unknown.
type Test = Box<dyn Fn(&Value) -> Option<bool>>;

struct Generator {
    random: StdRng,
    declared: serde_json::Map<String, Value>,
    arguments: serde_json::Map<String, Value>,
}

impl Generator {
    fn parameter(&mut self, declaration: Value, value: &Value) -> String {
        let name = format!("p{}", self.declared.len());
        self.declared.insert(name.clone(), declaration);
        self.arguments.insert(name.clone(), value.clone());
        format!("params.{name}")
    }

    fn condition(&mut self, fields: &[&'static str], depth: u8) -> (String, Test) {
        let field = *fields.choose(&mut self.random).unwrap();
        let operand = value(&mut self.random, field);
        if field == "tags" || field == "parts.sku" {
            let name = self.parameter(declaration("text"), &operand);
            let source = if field == "tags" {
                format!("{name} in doc.tags")
            } else {
                format!("doc.parts.exists(part, part.sku == {name})")
            };
            let test = move |item: &Value| {
                Some(
                    item[field.split('.').next()?]
                        .as_array()?
                        .iter()
                        .any(|member| *member == operand || member["sku"] == operand),
                )
            };
            return (source, Box::new(test));
        }
        match self.random.random_range(0..if depth < 2 { 14 } else { 11 }) {
            0 => {
                let values: Vec<_> = (0..self.random.random_range(0..4))
                    .map(|_| value(&mut self.random, field))
                    .collect();
                let name = self.parameter(
                    json!({"type": "array", "items": declaration(field)}),
                    &json!(values),
                );
                (
                    format!("doc.{field} in {name}"),
                    Box::new(move |item| {
                        Some(
                            values
                                .iter()
                                .any(|value| compare(&get(item, field), value).is_eq()),
                        )
                    }),
                )
            }
            1 if declaration(field)["type"] == "string" => {
                let name = self.parameter(declaration(field), &operand);
                (
                    format!("doc.{field}.startsWith({name})"),
                    Box::new(move |item| Some(get(item, field).as_str()?.starts_with(operand.as_str()?))),
                )
            }
            2 => (
                format!("doc.{field} == null"),
                Box::new(move |item| Some(get(item, field).is_null())),
            ),
            3 => {
                let operand = if self.random.random_bool(0.5) {
                    Value::Null
                } else {
                    operand
                };
                let name = self.parameter(declaration(field), &operand);
                (
                    format!("({name} == null || doc.{field} == {name})"),
                    Box::new(move |item| {
                        Some(operand.is_null() || compare(&get(item, field), &operand).is_eq())
                    }),
                )
            }
            11 => {
                let (source, test) = self.condition(fields, depth + 2);
                (
                    format!("!({source})"),
                    Box::new(move |item| test(item).map(|holds| !holds)),
                )
            }
            12.. => {
                let ((one, first), (other, second)) = (
                    self.condition(&SCALARS, depth + 1),
                    self.condition(fields, depth + 1),
                );
                let test = move |item: &Value| match (first(item), second(item)) {
                    (Some(true), _) | (_, Some(true)) => Some(true),
                    (first, second) => first.and(second),
                };
                (format!("({one} || {other})"), Box::new(test))
            }
            _ => {
                type Operator = (&'static str, &'static str, fn(Ordering) -> bool);
                let operators: [Operator; 8] = [
                    ("==", "==", Ordering::is_eq),
                    ("==", "==", Ordering::is_eq),
                    ("==", "==", Ordering::is_eq),
                    ("!=", "!=", Ordering::is_ne),
                    ("<", ">", Ordering::is_lt),
                    ("<=", ">=", Ordering::is_le),
                    (">", "<", Ordering::is_gt),
                    (">=", "<=", Ordering::is_ge),
                ];
                let (operator, mirrored, holds) = *operators.choose(&mut self.random).unwrap();
                let name = self.parameter(declaration(field), &operand);
                let source = if self.random.random_bool(0.7) {
                    format!("doc.{field} {operator} {name}")
                } else {
                    format!("{name} {mirrored} doc.{field}")
                };
                let test = move |item: &Value| {
                    Some(get(item, field))
                        .filter(|value| operator == mirrored || !value.is_null())
                        .map(|value| holds(compare(&value, &operand)))
                };
                (source, Box::new(test))
            }
        }
    }

    fn document(&mut self, serial: usize) -> Value {
        let random = &mut self.random;
        let mut members = |wrap: fn(Value) -> Value| {
            (0..random.random_range(0..4))
                .map(|_| wrap(value(random, "text")))
                .collect::<Vec<_>>()
        };
        let mut body = json!({"tags": members(|tag| tag), "parts": members(|sku| json!({"sku": sku})), "serial": serial});
        body["place"] = json!({"city": value(random, "text")});
        body["parent"] = value(random, "id");
        for field in ["text", "count", "price", "flag", "at"] {
            body[field] = value(random, field);
        }
        body.as_object_mut().unwrap().retain(|_, value| {
            if random.random_bool(0.05) {
                *value = Value::Null;
            }
            random.random_bool(0.9)
        });
        body
    }
}

fn sort(items: &mut [Value], order: &[String]) {
    let by = |entry: &String, one: &Value, other: &Value| match entry.strip_prefix('-') {
        Some(field) => compare(&get(other, field), &get(one, field)),
        None => compare(&get(one, entry), &get(other, entry)),
    };
    let id = if order.last().is_some_and(|last| last.starts_with('-')) {
        "-id"
    } else {
        "id"
    }
    .to_owned();
    items.sort_by(|one, other| {
        order
            .iter()
            .chain([&id])
            .map(|entry| by(entry, one, other))
            .fold(Ordering::Equal, Ordering::then)
    });
}

fn aggregate(items: &[Value]) -> Vec<Value> {
    let mut groups = BTreeMap::<Option<String>, Vec<&Value>>::new();
    for item in items {
        groups
            .entry(item["text"].as_str().map(str::to_owned))
            .or_default()
            .push(item);
    }
    let group = |(text, items): (Option<String>, Vec<&Value>)| {
        let prices: Vec<f64> = items.iter().filter_map(|item| item["price"].as_f64()).collect();
        let (sum, low, high) = (
            prices.iter().copied().reduce(|a, b| a + b),
            prices.iter().copied().reduce(f64::min),
            prices.iter().copied().reduce(f64::max),
        );
        json!({"text": text, "all": items.len(), "priced": prices.len(), "sum": sum, "avg": sum.map(|sum| sum / prices.len() as f64), "min": low, "max": high})
    };
    groups.into_iter().map(group).collect()
}

/// Makes 2 and 2.0 equal. It rounds, because serde_json can parse the last digit wrongly.
pub(crate) fn normalize(value: &Value) -> Value {
    match value {
        Value::Number(number) => json!(number.as_f64().map(|number| number as f32)),
        Value::Array(members) => members.iter().map(normalize).collect(),
        Value::Object(members) => members
            .iter()
            .map(|(name, member)| (name.clone(), normalize(member)))
            .collect(),
        other => other.clone(),
    }
}

fn check(seed: u64) -> usize {
    let mut generator = Generator {
        random: StdRng::seed_from_u64(seed),
        declared: Default::default(),
        arguments: Default::default(),
    };
    let documents: Vec<_> = (0..40)
        .map(|serial| ("items", format!("d{serial}"), generator.document(serial)))
        .collect();
    // Few fields per case, so that indexes, conditions and sort orders meet.
    let mut scalars = SCALARS.to_vec();
    scalars.shuffle(&mut generator.random);
    scalars.truncate(3);
    let indexed = [
        scalars.as_slice(),
        &[*["tags", "parts.sku"].choose(&mut generator.random).unwrap()],
    ]
    .concat();
    let filtered = [indexed.as_slice(), &scalars, &["id"]].concat();
    let conditions: Vec<_> = (0..generator.random.random_range(0..4))
        .map(|_| generator.condition(&filtered, 0))
        .collect();
    let (child_source, child_test) = generator.condition(&filtered, 0);
    let random = &mut generator.random;
    let mut pick = |from: &[&'static str], count| {
        let (mut fields, count) = (from.to_vec(), random.random_range(count));
        fields.shuffle(random);
        fields.into_iter().take(count).collect::<Vec<_>>()
    };
    let mut indexes: Vec<_> = (0..5).map(|_| pick(&indexed, 1..4)).collect();
    indexes.push([vec!["parent"], pick(&scalars, 0..2)].concat());
    indexes.sort();
    indexes.dedup();
    let indexes: Vec<_> = indexes
        .iter()
        .map(|fields| json!({"fields": fields, "unique": fields.contains(&"serial")}))
        .collect();
    let (order, child_order) = (pick(&scalars, 0..3), pick(&scalars, 1..3));
    let descends = random.random_bool(0.5);
    let [order, child_order] = [order, child_order].map(|fields| {
        fields
            .iter()
            .map(|field| {
                if descends == random.random_bool(0.85) {
                    format!("-{field}")
                } else {
                    (*field).to_owned()
                }
            })
            .collect::<Vec<_>>()
    });
    let (limit, child_limit) = (random.random_range(2..12), random.random_range(1..4));

    let sources: Vec<_> = conditions.iter().map(|(source, _)| source.as_str()).collect();
    let mut endpoint = json!({"parameters": generator.declared, "from": "items", "limit": limit, "fallback": {"scan": {"maxDocuments": 10_000}}});
    if !sources.is_empty() {
        endpoint["where"] = json!(sources.join(" && "));
    }
    let (mut find, mut total) = (endpoint.clone(), endpoint);
    find["sort"] = json!(order);
    find["include"] = json!([{"relation": "children", "where": child_source, "sort": child_order, "limit": child_limit, "select": ["id"]}, {"relation": "owner", "select": ["id"]}]);
    total["groupBy"] = json!(["text"]);
    total["aggregate"] = json!({"all": "count()", "priced": "count(price)", "sum": "sum(price)", "avg": "avg(price)", "min": "min(price)", "max": "max(price)"});
    let mut fields = json!({
        "place": {"type": "object", "fields": {"city": declaration("text")}},
        "tags": {"type": "array", "items": declaration("text")},
        "parts": {"type": "array", "items": {"type": "object", "fields": {"sku": declaration("text")}}},
    });
    for field in ["text", "count", "price", "flag", "at", "serial", "parent"] {
        fields[field] = declaration(field);
    }
    let relations = json!({"children": {"collection": "items", "foreignField": "parent"}, "owner": {"collection": "items", "field": "parent"}});
    let source = json!({"version": 1, "collections": {"items": {"fields": fields, "indexes": indexes, "relations": relations}}, "endpoints": {"find": find, "total": total}}).to_string();
    let schema = compile(&source).unwrap_or_else(|errors| panic!("seed {seed}: {errors}"));

    let with_id = |(_, id, body): &(&str, String, Value)| {
        body.as_object()
            .unwrap()
            .clone()
            .into_iter()
            .chain([("id".to_owned(), json!(id))])
            .collect()
    };
    let all: Vec<Value> = documents.iter().map(with_id).collect();
    let mut expected: Vec<_> = all
        .iter()
        .filter(|item| conditions.iter().all(|(_, test)| test(item) == Some(true)))
        .cloned()
        .collect();
    sort(&mut expected, &order);
    for item in &mut expected {
        let mut children: Vec<_> = all
            .iter()
            .filter(|child| child["parent"] == item["id"] && child_test(child) == Some(true))
            .cloned()
            .collect();
        sort(&mut children, &child_order);
        item["children"] = children
            .iter()
            .take(child_limit)
            .map(|child| json!({"id": child["id"]}))
            .collect();
        item["owner"] = json!(
            all.iter()
                .find(|owner| owner["id"] == item["parent"])
                .map(|owner| json!({"id": owner["id"]}))
        );
    }
    let (arguments, mut results) = (Value::Object(generator.arguments), Vec::new());
    for (shards, has_indexes) in [(1, true), (1, false), (3, true), (4, false)] {
        let database = Memory::new(&schema, shards, has_indexes, &documents);
        let context = format!("seed {seed}, {shards} shards, indexes: {has_indexes}\n{source}\n{arguments}");
        let mut found = database.all("find", &arguments);
        results.push(found.clone());
        assert_eq!(results[0], found, "{context}");
        if order.is_empty() {
            sort(&mut found, &order);
        }
        assert_eq!(found, expected, "{context}");
        assert_eq!(
            normalize(&json!(database.all("total", &arguments))),
            normalize(&json!(aggregate(&expected))),
            "{context}"
        );
    }
    expected.len()
}

/// `PLIANT_QUERY_SEEDS` sets the number of cases.
#[test]
fn random_endpoints_agree_with_a_naive_evaluation() {
    let seeds = std::env::var("PLIANT_QUERY_SEEDS").map_or(100, |seeds| seeds.parse().unwrap());
    let with_results = (0..seeds).filter(|seed| check(*seed) > 0).count();
    assert!(
        with_results as u64 > seeds / 2,
        "only {with_results} cases match any document"
    );
}
