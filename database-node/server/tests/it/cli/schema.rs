//! `pliant-node schema`, and the shell and import on a database with a declared schema.

use std::fs;
use std::process::Output;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{failed, json as lines, ok, run_at, run_on};
use crate::node::{Node, run_ok};

const VERSION_1: &str = "
version: 1
collections:
  customers:
    fields:
      number: {type: integer}
      name: {type: string, required: true}
      postalCode: {type: string}
    indexes: [{fields: [postalCode]}]
endpoints:
  by_code:
    parameters: {code: {type: string, required: true}}
    from: customers
    where: doc.postalCode == params.code
";

const CUSTOMERS: &str = "number,name,postalCode\n1,Ana,05021\n2,Maria,12209\n3,Yang,NULL\n";

fn version_2() -> String {
    let renamed = VERSION_1
        .replace("version: 1", "version: 2")
        .replace(" name:", " fullName:");
    renamed + "migration:\n  steps:\n    customers: [{rename: name, to: fullName}]\n"
}

/// A node, and commands on its database `shop`.
struct Shop {
    node: Node,
    directory: TempDir,
}

impl Shop {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let node = Node::start(&directory.path().join("data"));
        Self { node, directory }
    }

    fn with_customers() -> Self {
        let shop = Self::start();
        ok(&shop.schema("apply", VERSION_1));
        ok(&shop.import(CUSTOMERS));
        shop
    }

    fn file(&self, name: &str, content: &str) -> String {
        let path = self.directory.path().join(name);
        fs::write(&path, content).unwrap();
        path.display().to_string()
    }

    fn run(&self, arguments: &[&str]) -> Output {
        run_at(&self.node, &[arguments, &["--database", "shop"]].concat())
    }

    /// The standard output of a successful command in text format.
    fn text(&self, arguments: &[&str]) -> String {
        run_ok(
            &[
                arguments,
                &["--database", "shop", "--server", &self.node.quic_url()],
            ]
            .concat(),
        )
    }

    fn schema(&self, subcommand: &str, source: &str) -> Output {
        self.run(&["schema", subcommand, &self.file("schema.yaml", source)])
    }

    fn import(&self, csv: &str) -> Output {
        let file = self.file("customers.csv", csv);
        self.run(&[
            "import",
            "customers",
            "--from",
            &file,
            "--id-column",
            "number",
            "--null",
            "NULL",
        ])
    }

    fn shell(&self, line: &str) -> Value {
        ok(&self.run(&["shell", "-c", line])).remove(0)
    }
}

#[track_caller]
fn assert_contains(text: &Value, part: &str) {
    assert!(text.as_str().unwrap().contains(part), "{text}");
}

#[test]
fn only_a_valid_apply_creates_the_database() {
    let shop = Shop::start();
    let error = failed(&shop.schema("apply", &VERSION_1.replace("integer", "int")), 3);
    assert_contains(&error["message"], "collections.customers.fields.number.type");
    let diff = ok(&shop.schema("diff", VERSION_1)).remove(0);
    assert_eq!(diff["applied"], false);
    assert_contains(
        &failed(&shop.run(&["schema", "status"]), 1)["message"],
        "no database",
    );

    let applied = ok(&shop.schema("apply", VERSION_1));
    assert_eq!(applied[0]["applied"], true);
    assert_eq!(applied[0]["changes"], diff["changes"]);
    assert_eq!(applied[1]["state"], "Ready");

    let printed = shop.text(&["schema", "get"]);
    assert_eq!(ok(&shop.schema("apply", &printed))[0]["changes"], json!([]));
}

#[test]
fn apply_works_on_a_data_directory() {
    let directory = tempfile::tempdir().unwrap();
    let (data, file) = (
        directory.path().join("data"),
        directory.path().join("schema.yaml"),
    );
    Node::start(&data).stop();
    fs::write(&file, VERSION_1).unwrap();
    ok(&run_on(&data, &["schema", "apply", file.to_str().unwrap()]));
    assert_eq!(ok(&run_on(&data, &["schema", "status"]))[0]["version"], 1);
}

#[test]
fn apply_reports_documents_that_do_not_fit_without_control_characters() {
    let shop = Shop::start();
    shop.shell("create shop");
    shop.shell("put customers 1 {\"name\": \"Ana\", \"number\": \"\u{9b}2J\"}");
    let text = shop.text(&["schema", "apply", &shop.file("schema.yaml", VERSION_1)]);
    assert!(text.contains("number: must be an integer"), "{text}");
    assert!(!text.contains(|c: char| c.is_control() && c != '\n'), "{text:?}");
}

#[test]
fn import_uses_declared_types_and_rejects_rows_by_line() {
    let shop = Shop::with_customers();
    assert_eq!(
        shop.shell("get customers 1")["body"],
        json!({"number": 1, "name": "Ana", "postalCode": "05021"})
    );

    let output = shop.import("number,name,postalCode\n4,Ada,1\nfive,Alan,2\n6,NULL,3\n7,Grace,4\n");
    failed(&output, 2);
    assert_eq!(lines(&output.stdout)[0]["imported"], 2);
    let notes = lines(&output.stderr);
    for part in [
        "line 3 was rejected: the column \"number\"",
        "line 4 was rejected: it does not fit the schema: name: is required",
    ] {
        let mut texts = notes.iter().filter_map(|note| note["note"].as_str());
        assert!(texts.any(|text| text.contains(part)), "{notes:?}");
    }
    assert_eq!(shop.shell("count customers")["count"], 5);
}

#[test]
fn shell_calls_endpoints_with_pairs_or_json() {
    let shop = Shop::with_customers();
    for line in [
        "call by_code code=12209 limit=1",
        r#"call by_code {"code": "12209"}"#,
    ] {
        assert_eq!(shop.shell(line)["value"]["items"][0]["name"], "Maria", "{line}");
    }
    let error = failed(&shop.run(&["shell", "-c", "call by_cod code=1"]), 3);
    assert_contains(&error["message"], "choose from by_code");
}

#[test]
fn inferred_schema_can_be_applied() {
    let shop = Shop::start();
    shop.shell("create shop");
    shop.shell(r#"put things 1 {"size": 1, "mixed": 1}"#);
    shop.shell(r#"put things 2 {"size": 2.5, "mixed": "x"}"#);
    let yaml = shop.text(&["schema", "infer"]);
    assert!(yaml.contains("#   \"things.mixed\""), "{yaml}");
    assert_eq!(ok(&shop.schema("apply", &yaml))[0]["invalid"], json!([]));
    let definition = ok(&shop.run(&["schema", "get"])).remove(0);
    assert_eq!(
        definition["collections"]["things"]["fields"],
        json!({"size": {"type": "number", "required": true}})
    );
}

#[test]
fn explain_and_export_describe_the_endpoints() {
    let shop = Shop::with_customers();
    let explanation = ok(&shop.run(&["schema", "explain", "by_code"])).remove(0);
    assert_eq!(explanation["queries"][0]["index"], json!(["postalCode"]));
    assert_eq!(explanation["queries"][0]["shards"], 1);

    assert!(shop.text(&["schema", "export"]).contains("postalCode"));
    let file = shop.file("types.json", "");
    ok(&shop.run(&["schema", "export", "--format", "json-schema", "--to", &file]));
    let exported: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    assert!(exported["$defs"].is_object());
    failed(&shop.run(&["schema", "export", "--schema-version", "9"]), 3);
}

#[test]
fn migration_can_be_rolled_back_or_confirmed() {
    let shop = Shop::with_customers();
    let diff = ok(&shop.schema("diff", &version_2())).remove(0);
    assert_eq!(diff["samples"][0]["after"]["fullName"], "Ana");

    for (subcommand, version, field) in [("rollback", 1, "name"), ("confirm", 2, "fullName")] {
        assert_eq!(ok(&shop.schema("apply", &version_2()))[1]["state"], "Migrating");
        assert_contains(&failed(&shop.run(&["schema", subcommand]), 3)["message"], "--yes");
        let status = ok(&shop.run(&["schema", subcommand, "--yes", "--wait"])).remove(1);
        assert_eq!(
            (&status["state"], &status["version"]),
            (&json!("Ready"), &json!(version))
        );
        assert_eq!(shop.shell("get customers 1")["body"][field], "Ana");
    }
}

#[test]
fn export_during_a_migration_must_name_the_old_version() {
    let shop = Shop::with_customers();
    ok(&shop.schema("apply", &version_2()));
    let export = |flags: &[&str]| {
        shop.run(&[&["export", "customers", "--to", "-", "--format", "jsonl"], flags].concat())
    };
    assert_contains(&failed(&export(&[]), 3)["message"], "--schema-version 1");
    failed(&export(&["--schema-version", "2"]), 3);
    assert_eq!(ok(&export(&["--schema-version", "1"]))[0]["name"], "Ana");
}

#[test]
fn conversion_waits_for_its_maintenance_window() {
    let shop = Shop::with_customers();
    ok(&shop.schema("apply", &(version_2() + "  maintenanceWindow: true\n")));
    let status = ok(&shop.run(&["schema", "confirm", "--yes", "--wait"])).remove(1);
    assert_eq!(status["state"], "Converting");
    assert_eq!(
        ok(&shop.run(&["schema", "convert", "--pause"]))[0]["convertUntil"],
        0
    );
    assert_ne!(
        ok(&shop.run(&["schema", "convert", "--for", "1h"]))[0]["convertUntil"],
        0
    );
}
