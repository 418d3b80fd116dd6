//! Random writes. SQLite chooses their documents, patches them, and computes what each call returns.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusqlite::Connection;
use serde_json::{Value, json};

use super::generator::{Generator, TEXTS};
use super::{DOC, Documents, RULES, collections, documents, listing, load};
use crate::memory::{Memory, compile, prepare, user};
use crate::random::normalize;

fn column(sqlite: &Connection, sql: &str) -> Vec<String> {
    let mut statement = sqlite.prepare(sql).unwrap();
    statement
        .query_map([], |row| row.get(0))
        .unwrap()
        .map(Result::unwrap)
        .collect()
}

fn parameters(generator: &mut Generator) -> Value {
    let [id, up] = [(); 2].map(|()| format!("i{}", generator.random.random_range(5..18)));
    let (n, text, owner) = (
        generator.pick(&[0, 1, 2, 3]),
        generator.pick(&TEXTS),
        generator.pick(&["ada", "ada", "ada", "bob"]),
    );
    let members = [
        ("n", json!(n)),
        ("s", json!(text)),
        ("up", json!(up)),
        ("owner", json!(owner)),
    ];
    let changes = members
        .into_iter()
        .filter_map(|(name, value)| match generator.random.random_range(0..8) {
            0 => Some((name, Value::Null)),
            1..4 => None,
            _ => Some((name, value)),
        });
    json!({"id": id, "changes": Value::from_iter(changes)})
}

/// A write endpoint in SQL.
struct Oracle {
    verb: &'static str,
    rule: &'static str,
    targets: String,
    returning: String,
}

impl Oracle {
    /// Returns the items, or `None` if the row rule denies the call.
    fn call(&self, documents: &mut Documents, parameters: &Value) -> Option<Value> {
        let (before, mut next) = (load(documents, self.rule), documents.clone());
        let ids = match self.verb {
            "upsert" => vec![parameters["id"].as_str().unwrap().to_owned()],
            _ => column(&before, &self.targets),
        };
        for id in &ids {
            let old = next
                .extract_if(.., |(_, other, _)| other == id)
                .next()
                .map(|(.., body)| body);
            if old.is_some() {
                column(&before, &format!("SELECT id FROM visible WHERE id = '{id}'")).pop()?;
            }
            if self.verb != "delete" {
                let new = column(
                    &before,
                    &format!(
                        "SELECT json_patch('{}', '{}')",
                        old.unwrap_or(json!({})),
                        parameters["changes"]
                    ),
                )
                .remove(0);
                // The rule sees the new document, and the related ones as they were.
                column(
                    &before,
                    &format!("SELECT id FROM ({}) d WHERE {}", row(id, &new), self.rule),
                )
                .pop()?;
                next.push(("items", id.clone(), new.parse().unwrap()));
            }
        }
        let (after, previous) = (load(&next, self.rule), std::mem::replace(documents, next));
        let items = ids.iter().flat_map(|id| {
            let source = match previous.iter().find(|(_, other, _)| other == id) {
                Some((.., body)) if self.verb == "delete" => row(id, &body.to_string()),
                _ => format!("SELECT * FROM visible WHERE id = '{id}'"),
            };
            column(
                &after,
                &self
                    .returning
                    .replace("FROM visible d ", &format!("FROM ({source}) d ")),
            )
        });
        Some(items.map(|json| normalize(&json.parse().unwrap())).collect())
    }
}

fn row(id: &str, body: &str) -> String {
    let columns =
        ["n", "m", "s", "up", "pins", "owner"].map(|name| format!("'{body}' ->> '{name}' AS {name}"));
    format!("SELECT '{id}' AS id, {}", columns.join(", "))
}

/// Returns whether any document changed.
fn check(seed: u64) -> bool {
    let generator = &mut Generator {
        random: StdRng::seed_from_u64(seed),
        aliases: 0,
    };
    let (initial, rule, filter) = (
        documents(generator, 14),
        generator.pick(&RULES),
        generator.condition(DOC, 1),
    );
    let (verb, limit) = (
        generator.pick(&["upsert", "update", "delete"]),
        generator.pick(&[1, 2, 5]),
    );
    let (sort, order) = generator.pick(&[("id", "id"), ("n", "n, id"), ("-n", "n DESC, id DESC")]);
    let mut step = match verb {
        "upsert" => json!({verb: "items", "id": "params.id"}),
        _ => json!({verb: "items", "where": filter.0, "sort": [sort], "limit": limit}),
    };
    if verb != "delete" {
        step["merge"] = json!("params.changes");
    }
    let (mut returning, sql) = listing(generator, "1");
    returning.as_object_mut().unwrap().remove("sort");
    let string = json!({"type": "string"});
    let changes = json!({"type": "object", "fields": {"n": {"type": "integer"}, "s": string, "up": string, "owner": string}});
    let endpoint = json!({
        "write": [step], "returning": returning, "fallback": {"scan": {"maxDocuments": 100_000}},
        "parameters": {"n": {"type": "integer", "default": 2}, "id": {"type": "string"}, "changes": changes},
    });
    let source =
        json!({"version": 1, "collections": collections(generator, rule.0), "endpoints": {"e": endpoint}});
    let context = format!("seed {seed}\n{source}");
    let schema = match compile(&source.to_string()) {
        // A write may not depend on all related documents if the row rule filters them.
        Err(errors) if errors.to_string().contains("hides some of them") => return false,
        schema => schema.expect(&context),
    };

    let oracle = Oracle {
        verb,
        rule: rule.1,
        targets: format!(
            "SELECT id FROM visible d WHERE {} ORDER BY {order} LIMIT {limit}",
            filter.1
        ),
        returning: sql,
    };
    let (mut documents, parameters) = (initial.clone(), [(); 3].map(|()| parameters(generator)));
    let expected = parameters
        .each_ref()
        .map(|parameters| oracle.call(&mut documents, parameters));
    let stored: Value = documents
        .iter()
        .filter(|(name, ..)| *name == "items")
        .map(|(_, id, body)| (id, body.clone()))
        .collect();
    let calls = parameters.map(|parameters| prepare(&schema, "e", &parameters, &user("ada")).unwrap());
    for (shards, has_indexes, together) in [(1, false, 1), (3, true, 3)] {
        let mut database = Memory::new(&schema, shards, has_indexes, &initial);
        let responses = calls
            .chunks(together)
            .flat_map(|calls| database.write(calls, "new"));
        let actual = responses.map(|response| match response {
            Err(pliantdb_core::Error::Denied(_)) => None,
            page => Some(normalize(&page.expect(&context)["items"])),
        });
        assert_eq!(
            Value::from_iter(actual).to_string(),
            json!(expected).to_string(),
            "{shards} shards, {context}"
        );
        assert_eq!(database.documents("items"), stored, "{context}");
    }
    documents != initial
}

#[test]
fn random_writes_agree_with_sqlite() {
    let seeds = std::env::var("PLIANT_QUERY_SEEDS").map_or(60, |seeds| seeds.parse().unwrap());
    let effective = (0..seeds).filter(|seed| check(*seed)).count();
    assert!(effective as u64 > seeds / 2, "only {effective} cases write");
}
