//! What queries through relations cost, how writes use them, and what an apply refuses.

use pliantdb_core::{ChangeAction, Error, Refusal};
use pliantdb_query::admin::Stored;
use pliantdb_query::{Definition, ScanCheck, Schema};
use serde_json::{Value, json};

use crate::memory::{Memory, compile, endpoint, ids, prepare, user};

const COLLECTIONS: &str = "
version: 1
collections:
  teams:
    fields: {name: {type: string}, plan: {type: string}, motto: {type: string}}
    indexes: [{fields: [name]}, {fields: [plan]}]
    relations: {members: {collection: members, foreignField: teamId}, tasks: {collection: tasks, foreignField: teamId}}
  members:
    fields: {teamId: {type: string}, user: {type: string}}
    indexes: [{fields: [teamId]}, {fields: [user]}]
    relations: {team: {collection: teams, field: teamId}, named: {collection: teams, field: user, foreignField: motto}}
  tasks:
    fields: {teamId: {type: string}, state: {type: string}, n: {type: integer}, tags: {type: array}}
    indexes: [{fields: [teamId]}, {fields: [state]}, {fields: [n]}]
    relations: {team: {collection: teams, field: teamId}}
";
pub(crate) const MEMBERS_ONLY: &str = "access: {rule: 'doc.team.members.exists(m, m.user == user.id)'}";
const SCAN: &str = "fallback: {scan: {maxDocuments: 9000}}";

pub(crate) fn source(keys: &str) -> String {
    format!("{COLLECTIONS}endpoints:\n  e: {{{keys}}}\n")
}

/// Each team has one member and two tasks.
pub(crate) fn teams(count: usize) -> Vec<(&'static str, String, Value)> {
    let team = |n| {
        let id = format!("t{n}");
        let task = json!({"teamId": id, "state": "open", "n": n});
        [
            (
                "members",
                format!("m{n}"),
                json!({"teamId": id, "user": format!("u{n}")}),
            ),
            ("tasks", format!("a{n}"), task.clone()),
            ("tasks", format!("b{n}"), task),
            ("teams", id, json!({"name": format!("n{n}"), "plan": "free"})),
        ]
    };
    (0..count).flat_map(team).collect()
}

#[test]
fn planner_starts_from_the_more_selective_side_and_batches_its_reads() {
    for (keys, items, max_examined) in [
        ("where: doc.state == 'open' && doc.team.name == 'n7'", 2, 3),
        ("where: doc.n == 7 && doc.team.plan == 'free'", 2, 450),
        ("where: doc.id == 'a7' && doc.team.plan == 'free'", 1, 2),
        ("where: doc.team.plan == 'free', limit: 5", 5, 450),
        ("where: doc.n == 7 || doc.teamId == 't8' || doc.id == 'a7'", 4, 5),
        ("where: doc.n == 7 || doc.team.name == 'n8'", 4, 5),
        ("where: doc.n < 50, sort: [team.name]", 100, 250),
        ("where: doc.n < 50, groupBy: [team.plan]", 1, 150),
        ("compute: {size: size(doc.team.members)}", 100, 301),
        (
            "limit: 1, compute: {x: \"doc.team.tasks.exists(t, t.state == 'open')\"}",
            1,
            4,
        ),
        (MEMBERS_ONLY, 2, 4),
    ] {
        let schema = compile(&source(&format!("from: tasks, {keys}"))).unwrap();
        let database = Memory::new(&schema, 1, true, &teams(1000));
        let page = database.call("e", &json!({}), &user("u7")).unwrap();
        assert_eq!(page["items"].as_array().unwrap().len(), items, "{keys}");
        let (reads, examined) = database.cost();
        assert!(
            reads <= 4 && examined <= max_examined,
            "{keys}: {reads} reads of {examined} documents"
        );
    }
}

#[test]
fn related_reads_count_towards_the_budget() {
    for keys in [
        "where: size(doc.tasks) == 2",
        "compute: {n: size(doc.tasks)}, sort: [n]",
        "aggregate: {n: sum(size(doc.tasks))}",
    ] {
        let schema = compile(&source(&format!(
            "from: teams, fallback: {{scan: {{maxDocuments: 30}}}}, {keys}"
        )))
        .unwrap();
        let call = |count| Memory::new(&schema, 3, true, &teams(count)).call("e", &json!({}), &user("u"));
        call(10).unwrap();
        assert_eq!(
            call(11).unwrap_err().refusal(),
            Some(Refusal::OverBudget),
            "{keys}"
        );
    }
}

/// The changes of a call by the member of the team `t1`.
fn write(steps: &str) -> Result<String, Error> {
    let source = source(&format!("{MEMBERS_ONLY}, write: [{steps}]"));
    let schema = compile(&source.replace("  teams:\n", "  teams:\n    rule: 'true'\n")).unwrap();
    let call = prepare(&schema, "e", &json!({}), &user("u1"))?;
    let writes = Memory::new(&schema, 3, true, &teams(3)).plan(&call)?;
    let changes = writes.changes.iter();
    let changes = changes.filter(|change| !ScanCheck::is_collection(&change.collection));
    let changes = changes.map(|change| match &change.action {
        ChangeAction::Check { id, .. } => format!("check {id}"),
        ChangeAction::Delete { id, .. } => format!("delete {id}"),
        ChangeAction::Put { id, body, .. } => {
            assert!(!body.as_str().contains("doc."), "a lookup is stored: {body:?}");
            format!(
                "put {id} {}",
                body.read::<Value>().unwrap()["state"].as_str().unwrap_or("-")
            )
        }
        ChangeAction::Insert { .. } => unreachable!(),
    });
    Ok(changes.collect::<Vec<_>>().join(", "))
}

#[test]
fn commit_validates_the_related_documents_of_a_write() {
    for (steps, expected) in [
        (
            "{update: tasks, where: doc.id == 'a1', set: {state: doc.team.name}}",
            "put a1 n1",
        ),
        ("{insert: tasks, set: {teamId: \"'t1'\"}}", "put new -"),
    ] {
        assert_eq!(write(steps).unwrap(), format!("check m1, check t1, {expected}"));
    }
}

#[test]
fn rule_sees_earlier_steps_but_not_its_own() {
    let join = "insert: members, set: {teamId: \"'t2'\", user: user.id}";
    let changes = write(&format!(
        "{{{join}, rule: 'true'}}, {{delete: tasks, where: doc.n == 2}}"
    ));
    assert_eq!(
        changes.unwrap(),
        "check t1, check t2, put new -, delete a2, delete b2"
    );
    for steps in [
        &format!("{{{join}}}"),
        "{update: tasks, where: doc.id == 'a1', set: {teamId: \"'t2'\"}}",
        "{delete: members, where: doc.id == 'm1'}, {insert: tasks, set: {teamId: \"'t1'\"}}",
    ] {
        assert!(matches!(write(steps), Err(Error::Denied(_))), "{steps}");
    }
}

#[test]
fn endpoint_rule_hides_related_documents() {
    let schema = compile(&source(
        "from: tasks, compute: {n2: size(doc.team.tasks)}, access: {rule: doc.id == 'a0'}",
    ))
    .unwrap();
    assert_eq!(
        Memory::new(&schema, 1, true, &teams(1)).all("e", &json!({}))[0]["n2"],
        1
    );
}

#[test]
fn cursor_over_a_related_field_is_sealed() {
    let schema = compile(&source("from: tasks, where: doc.n == 1, sort: [team.name]")).unwrap();
    assert!(
        endpoint(&schema, "e")
            .cursor_seal(&prepare(&schema, "e", &json!({}), &user("u")).unwrap())
            .is_some()
    );
}

#[test]
fn errors_name_the_key_and_the_fix() {
    for (keys, expected) in [
        (
            "tasks, where: doc.team.motto == 'a'",
            "add {fields: [motto]} to collections.teams.indexes",
        ),
        (
            "teams, where: doc.name == 'a' || doc.motto == 'a'",
            "add {fields: [motto]}",
        ),
        ("members, compute: {x: size(doc.named)}", "add {fields: [motto]}"),
        ("tasks, where: doc.team.name == null", "no index serves"),
        ("tasks, sort: [team.name]", "no index serves"),
        ("tasks, total: true", "e.total: counting would read all of tasks"),
        (
            "tasks, total: true, parameters: {offset: {type: integer}}",
            "e.parameters.offset: the name is reserved",
        ),
        ("tasks, where: doc.team.nmae == 'a'", "write name"),
        ("tasks, where: doc.team.name == 1", "cannot be applied"),
        ("tasks, where: doc.team == 'a'", "as in team.id"),
        ("teams, sort: [tasks.n]", "e.sort: tasks is a list"),
        ("teams, where: 'doc.tasks.all(t, t.n)'", "compare it with a value"),
        ("teams, compute: {x: 'doc.tasks.map(t, t)'}", "as in t.id"),
        (
            "teams, where: 'doc.tasks.exists(t, t.team.members.exists(m, m.user == doc.name))'",
            "enclosing loop",
        ),
        (
            "tasks, groupBy: [team.tasks.team.tasks.team.name]",
            "more than 4 relations",
        ),
        (
            "tasks, compute: {n: '1'}",
            "e.compute.n: a field or an include has this name",
        ),
        ("tasks, compute: {x: now - now}", "convert it with string()"),
        ("tasks, having: 'true'", "e.having: does not apply"),
        (
            "tasks, groupBy: [n], having: group.m > 1",
            "e.having: m is not in groupBy or aggregate; choose from n",
        ),
        ("tasks, groupBy: [n], having: doc.n > 1", "write group.NAME"),
        ("tasks, groupBy: [{a: doc.n, b: doc.n}]", "is not a group key"),
        ("tasks, groupBy: [tags, {w: words(doc.state)}]", "second array"),
        ("tasks, groupBy: [n], include: [team]", "add teamId to groupBy"),
        ("tasks, aggregate: {x: sum(distinct n)}", "is not an aggregate"),
        ("tasks, aggregate: {x: sum(n - n)}", "no variable n"),
    ] {
        let error = compile(&source(&format!("from: {keys}")))
            .map(drop)
            .expect_err(keys)
            .to_string();
        assert!(error.contains(expected), "{keys}\n{error}");
    }
}

#[test]
fn offset_is_an_ordinary_parameter_without_total() {
    let call = |keys, parameters| {
        let schema = compile(&source(keys)).unwrap();
        Memory::new(&schema, 1, true, &teams(3)).call("e", &parameters, &user("u"))
    };
    let own = call(
        "from: tasks, parameters: {offset: {type: integer}}, where: doc.n == params.offset",
        json!({"offset": 1}),
    )
    .unwrap();
    assert_eq!((ids(&own).as_str(), own.get("total")), ("a1 b1", None));
    let numbered = "from: tasks, where: doc.n > 0, total: true, limit: 1";
    for (keys, parameters, expected) in [
        ("from: tasks", json!({"offset": 1}), "offset: is not a parameter"),
        (numbered, json!({"offset": -1}), "offset: must be at least 0"),
        (numbered, json!({"offset": 100_001}), "offset: must be at most"),
        (
            numbered,
            json!({"offset": 1, "after": call(numbered, json!({})).unwrap()["next"]}),
            "give one of them",
        ),
    ] {
        assert!(
            call(keys, parameters).unwrap_err().to_string().contains(expected),
            "{expected}"
        );
    }
}

#[test]
fn only_new_constructs_need_apply_version_9() {
    let part = |keys: &str| {
        let source = source(&format!("from: tasks, {keys}").replace("SCAN", SCAN));
        compile(&source).unwrap();
        Definition::parse(&source).unwrap().extended_part()
    };
    for keys in [
        "include: [team], select: [team]",
        "SCAN, where: doc.n == 1 || doc.state.matches('a')",
        "SCAN, groupBy: [n], aggregate: {x: sum(doc.n)}",
    ] {
        assert_eq!(part(keys), None, "{keys}");
    }
    for keys in [
        MEMBERS_ONLY,
        "where: doc.n == 1 || doc.n == 2",
        "where: doc.state == 'a'.trim()",
        "select: [team.name]",
        "include: [{relation: team, compute: {x: doc.name}}]",
        "SCAN, total: true",
        "SCAN, sort: [team.name]",
        "SCAN, groupBy: [tags]",
        "SCAN, groupBy: [teamId], include: [team]",
        "SCAN, aggregate: {x: count(distinct n)}",
        "SCAN, aggregate: {x: sum(doc.n - 1)}",
    ] {
        assert_eq!(part(keys).as_deref(), Some("endpoints.e"), "{keys}");
    }
}

pub(crate) fn load(record: &Value) -> Schema {
    serde_json::from_value::<Stored>(json!({"generation": 1, "record": record}))
        .unwrap()
        .compile()
        .unwrap()
}

#[test]
fn upgrade_does_not_enable_a_stored_endpoint_with_a_relation() {
    let definition = Definition::parse(&source(&format!(
        "{SCAN}, write: [{{delete: tasks, where: doc.team == null}}]"
    )))
    .unwrap();
    let schema = load(&json!({"current": {"definition": definition, "epochs": {}, "oldest": 1}}));
    assert!(
        schema
            .disabled_endpoints()
            .next()
            .unwrap()
            .contains("apply the schema again")
    );
}

#[test]
fn both_versions_of_a_migration_read_relations_and_expression_indexes() {
    let old = source(
        "from: tasks, where: doc.team.name.upperAscii() == 'N1', compute: {x: doc.team.name}, sort: [-x]",
    )
    .replace("{fields: [name]}", "{expression: doc.name.upperAscii()}");
    let new = old.replace("name", "title").replace(
        "version: 1",
        "version: 2\nmigration: {steps: {teams: [{rename: name, to: title}]}}",
    );
    let version = |source, epochs, oldest| json!({"definition": Definition::parse(source).unwrap(), "epochs": epochs, "oldest": oldest, "is_extended": true});
    let schema = load(
        &json!({"current": version(&old, json!({}), 1), "next": version(&new, json!({"teams": {"title": 2}}), 2)}),
    );
    for version in [1, 2] {
        let page = Memory::new(&schema, 3, true, &teams(3))
            .call("e", &json!({"schemaVersion": version}), &user("u"))
            .unwrap();
        assert_eq!(
            (ids(&page).as_str(), &page["items"][0]["x"]),
            ("b1 a1", &json!("n1"))
        );
    }
}
