//! Expressions follow the CEL specification. Stored index keys and migrations change only with an apply.

use std::cell::RefCell;
use std::sync::Arc;

use pliantdb_core::{CollectionName, Error, Page, Request, Response, ViewStatus};
use pliantdb_query::Schema;
use pliantdb_query::admin::{self, Command, Host, Report, Stored};
use serde_json::{Value, json};

use crate::memory::{Memory, compile};

const LATE: &str = "2026-01-31T23:30:00-05:00";

#[test]
fn times_and_patterns_follow_the_specification() {
    for (expression, text, expected) in [
        ("timestamp(doc.s).getHours()", LATE, json!(4)),
        ("timestamp(doc.s).getMonth()", LATE, json!(1)),
        ("timestamp(doc.s).getHours('-05:00')", LATE, json!(23)),
        ("duration('1.001s') == duration('1001ms')", "", json!(true)),
        ("duration(doc.s) == duration('1001ms')", "1.001s", json!(true)),
        ("duration(doc.s).getMilliseconds()", "123.321456789s", json!(321)),
        (
            "timestamp(doc.s).getMilliseconds()",
            "2026-01-01T00:00:01.5Z",
            json!(500),
        ),
        (r"doc.s.matches(r'\<b\>')", "a b", json!(false)),
        (r"doc.s.matches(r'\<b\>')", "<b>", json!(true)),
        (r"doc.s.matches(r'^[a&&b][c~~c][+--]$')", "&c,", json!(true)),
        (r"doc.s.matches(r'^[a[b]]$')", "[]", json!(true)),
        (
            r"doc.s.matches(r'^[^]a][[:digit:]\d]&&\\<$')",
            r"b1&&\<",
            json!(true),
        ),
    ] {
        let endpoint = json!({"from": "c", "compute": {"x": expression}});
        let source = json!({"version": 1, "collections": {"c": {"fields": {"s": {"type": "string"}}}}, "endpoints": {"e": endpoint}});
        let schema = compile(&source.to_string()).unwrap();
        let database = Memory::new(&schema, 1, true, &[("c", "a".to_owned(), json!({"s": text}))]);
        assert_eq!(database.all("e", &json!({}))[0]["x"], expected, "{expression}");
    }
}

/// An empty database in a cluster with some apply version.
#[derive(Default)]
struct Cluster {
    apply_version: u16,
    schema: RefCell<Option<Arc<Schema>>>,
}

impl Host for Cluster {
    fn schema(&self) -> Result<Option<Arc<Schema>>, Error> {
        Ok(self.schema.borrow().clone())
    }

    fn execute(&self, request: Request) -> Result<Response, Error> {
        Ok(match request {
            Request::List { .. } => Response::Page(Page::default()),
            _ => Response::ViewStatus(ViewStatus::Building {
                documents: 0,
                slots_done: 0,
                slots: 1,
                serves_previous: false,
            }),
        })
    }

    fn has_rust_views(&self, _: &CollectionName) -> Result<bool, Error> {
        Ok(false)
    }

    fn apply_version(&self) -> u16 {
        self.apply_version
    }

    fn install(&self, base: u64, schema: &Schema) -> Result<(), Error> {
        let stored = json!({"generation": base + 1, "record": schema.record()});
        let schema = serde_json::from_value::<Stored>(stored).unwrap().compile()?;
        self.schema.replace(Some(Arc::new(schema)));
        Ok(())
    }
}

impl Cluster {
    fn apply(&mut self, apply_version: u16, source: &str) -> Result<Report, String> {
        self.apply_version = apply_version;
        let command = Command::Apply {
            source: source.to_owned(),
            dry_run: false,
        };
        admin::change(self, &command).map_err(|failure| failure.to_string())
    }

    fn stored(&self) -> Arc<Schema> {
        self.schema().unwrap().unwrap()
    }

    /// The items of the endpoint `e` over one document.
    fn items(&self, parameters: &Value) -> Vec<Value> {
        Memory::new(
            &self.stored(),
            1,
            true,
            &[("c", "a".to_owned(), json!({"s": LATE}))],
        )
        .all("e", parameters)
    }
}

#[test]
fn apply_rebuilds_only_the_affected_index_once_all_nodes_can() {
    let source = "
version: 1
collections:
  c:
    fields: {s: {type: string}, k: {type: integer}}
    indexes: [{expression: timestamp(doc.s).getHours()}, {expression: doc.k * 2 + size(doc.s + doc.s), unique: true}]
endpoints: {e: {from: c, where: timestamp(doc.s).getHours() == 4}}";
    let mut cluster = Cluster::default();
    cluster.apply(11, source).unwrap();
    let before = cluster.stored();
    assert!(!json!(before.record()).to_string().contains("corrected"));
    assert_eq!(
        cluster.items(&json!({})).len(),
        1,
        "a scan replaces the index, whose keys are those of older nodes"
    );

    let report = cluster.apply(12, source).unwrap();
    assert_eq!(
        report.changes,
        ["rebuild collections.c index [timestamp(doc.s).getHours()]"]
    );
    let views = cluster.stored().views();
    assert_eq!(
        views.iter().filter(|view| !before.views().contains(view)).count(),
        1
    );
    assert_eq!(cluster.items(&json!({})).len(), 1);
    assert!(!cluster.apply(12, source).unwrap().applied);
}

const OLD: &str = "{version: 1, collections: {c: {fields: {s: {type: string}}}}}";

#[test]
fn migration_keeps_the_results_that_it_was_opened_with() {
    let new = "
version: 2
migration: {steps: {c: [{compute: hour, up: timestamp(doc.s).getHours()}]}}
collections: {c: {fields: {s: {type: string}, hour: {type: integer}}}}
endpoints: {e: {from: c}}";
    for (opened_at, hour) in [(11, 23), (12, 4)] {
        let mut cluster = Cluster::default();
        cluster.apply(opened_at, OLD).unwrap();
        cluster.apply(opened_at, new).unwrap();
        cluster
            .apply(12, &format!("{new}\ncors: {{origins: ['*']}}"))
            .unwrap();
        assert_eq!(cluster.items(&json!({"schemaVersion": 2}))[0]["hour"], hour);
    }
}

#[test]
fn steps_that_older_nodes_refuse_need_apply_version_12() {
    for (step, fields) in [
        ("{add: s}", "{s: {type: string, default: a}}"),
        ("{drop: s, lossy: true}", "{}"),
    ] {
        let new = format!(
            "{{version: 2, migration: {{steps: {{c: [{step}]}}}}, collections: {{c: {{fields: {fields}}}}}}}"
        );
        let mut cluster = Cluster::default();
        cluster.apply(11, OLD).unwrap();
        assert!(
            cluster
                .apply(11, &new)
                .unwrap_err()
                .contains("needs apply version 12")
        );
        cluster.apply(12, &new).unwrap();
    }
}

#[test]
fn migration_has_limits_only_if_all_nodes_had_them_when_it_was_opened() {
    let new = format!(
        "
version: 2
migration: {{steps: {{c: [{{compute: n, up: \"size(doc.s.replace('a', '{}'))\"}}]}}}}
collections: {{c: {{fields: {{s: {{type: string}}, n: {{type: integer}}}}}}}}
endpoints: {{e: {{from: c, select: [n]}}}}",
        "b".repeat(250)
    );
    let documents = [("c", "a".to_owned(), json!({"s": "a".repeat(150_000)}))];
    for (opened_at, size) in [(11, json!(37_500_000)), (12, Value::Null)] {
        let mut cluster = Cluster::default();
        cluster.apply(opened_at, OLD).unwrap();
        cluster.apply(opened_at, &new).unwrap();
        cluster
            .apply(12, &format!("{new}\ncors: {{origins: ['*']}}"))
            .unwrap();
        let items =
            Memory::new(&cluster.stored(), 1, true, &documents).all("e", &json!({"schemaVersion": 2}));
        assert_eq!(items[0]["n"], size);
    }
}

#[test]
fn patterns_that_older_nodes_refuse_need_apply_version_12() {
    for (collection, path) in [
        (
            r"{fields: {s: {type: string, pattern: '^\w{3,30}$'}}}",
            "collections.c.fields.s.pattern",
        ),
        (
            r#"{fields: {s: {type: string}}, rule: 'doc.s.matches(r"^\pL{3,60}$")'}"#,
            "collections.c.rule",
        ),
    ] {
        let source = format!("{{version: 1, collections: {{c: {collection}}}}}");
        let error = Cluster::default().apply(11, &source).unwrap_err();
        assert!(
            error.contains(&format!("{path}: it needs apply version 12")),
            "{error}"
        );
        Cluster::default().apply(12, &source).unwrap();
    }
}
