//! Expressions and paths either mean what they say, or are refused.

use pliantdb_core::{Body, ChangeAction};
use pliantdb_query::{Parameters, User};
use serde_json::{Value, json};

use crate::memory::{Memory, compile};

const COLLECTIONS: &str = "
version: 1
collections:
  people:
    strict: true
    fields: {name: {type: string}, home: {type: object, fields: {city: {type: string}}}}
    relations: {posts: {collection: posts, foreignField: author}}
  posts:
    fields:
      author: {type: string}
      tenant: {type: string}
      n: {type: integer}
      at: {type: timestamp}
      tags: {type: array, items: {type: string}}
      days: {type: array, items: {type: timestamp}}
      trips: {type: array, items: {type: object, fields: {day: {type: timestamp}, note: {type: string}}}}
    indexes: [{fields: [tenant]}, {fields: [at]}, {fields: [tags]}]
    relations: {by: {collection: people, field: author}}
";

fn with_endpoint(keys: &str) -> String {
    let parameters = "{text: {type: string}, day: {type: timestamp}}";
    format!(
        "{COLLECTIONS}endpoints:\n  e: {{parameters: {parameters}, fallback: {{scan: {{maxDocuments: 10}}}}, {keys}}}\n"
    )
}

fn with_condition(condition: &str) -> String {
    with_endpoint(&format!("from: posts, where: \"{condition}\""))
}

fn assert_refused(source: &str, expected: &str) {
    let error = compile(source).map(drop).expect_err(source).to_string();
    assert!(error.contains(expected), "{source}\n{error}");
}

/// The ids that the endpoint returns at the Unix epoch, with and without indexes.
fn ids(source: &str, parameters: &Value, user: &User) -> String {
    let schema = compile(source).unwrap_or_else(|errors| panic!("{source}\n{errors}"));
    let posts = [
        (
            "a",
            json!({"tenant": "acme", "at": "1969-12-30", "n": 3, "tags": ["acme"], "extra": "1969-12-30"}),
        ),
        ("b", json!({"tenant": null, "at": "1969-12-01", "tags": [null]})),
        ("c", json!({})),
    ]
    .map(|(id, body)| ("posts", id.to_owned(), body));
    let [indexed, scanned] = [true, false].map(|has_indexes| {
        let page = Memory::new(&schema, 2, has_indexes, &posts)
            .call("e", parameters, user)
            .unwrap();
        page["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| item["id"].as_str().unwrap())
            .collect::<String>()
    });
    assert_eq!(indexed, scanned, "{source}");
    indexed
}

#[test]
fn relation_is_refused_where_only_a_stored_field_can_stand() {
    for source in [
        with_condition("doc['by.name'] == 'a'"),
        with_endpoint("write: [{insert: posts, set: {by: params.text}}]"),
        with_endpoint("from: posts, sort: [doc.by.name]"),
        COLLECTIONS.replace("[tenant]", "[by.name]"),
        COLLECTIONS.replace("fields: [tenant]", "expression: doc.by.name"),
        COLLECTIONS.replace("foreignField: author", "foreignField: by"),
    ] {
        assert_refused(&source, "by is a relation of posts; ");
    }
    compile(&with_endpoint("from: posts, include: [by], select: [by, extra]")).unwrap();
}

#[test]
fn path_that_is_always_null_is_refused() {
    for (keys, expected) in [
        ("from: posts, sort: [doc.at]", "write at"),
        ("from: posts, select: ['tags[0]']", "write tags"),
        ("from: posts, where: doc.id.x == null", "write id"),
        ("from: people, where: doc.home.ctiy == null", "choose from city"),
    ] {
        assert_refused(&with_endpoint(keys), expected);
    }
}

#[test]
fn durations_take_days_and_timestamps_take_dates() {
    for (condition, text) in [
        ("doc.at > now - duration('7d')", ""),
        ("now - doc.at < duration('1h7d')", ""),
        ("doc.at > now - duration(params.text)", "1w"),
        ("doc.at > timestamp('1969-12-20')", ""),
        ("doc.at == timestamp(params.text)", "1969-12-30 00:00:00"),
        ("timestamp(doc.extra) == timestamp(doc.at)", ""),
        ("doc.at + duration(duration('2d')) == timestamp(0)", ""),
    ] {
        assert_eq!(
            ids(
                &with_condition(condition),
                &json!({"text": text}),
                &User::default()
            ),
            "a",
            "{condition}"
        );
    }
}

#[test]
fn call_that_always_fails_is_refused() {
    for (condition, expected) in [
        (
            "doc.at > now - duration('1month')",
            "duration always fails for \"1month\": write",
        ),
        ("doc.at in [timestamp('2020-02-30')]", "timestamp always fails"),
        (
            "doc.days.exists(d, d > timestamp('soon'))",
            "timestamp always fails",
        ),
        ("doc.days.exists(d, d > '2020-01-01')", "> cannot be applied"),
        (
            "doc.n == 1 || doc.n == {'a': int('x' + 'y')}.a",
            "int always fails",
        ),
        ("!(doc.id in [1, 2])", "never equals"),
        ("doc.n == 1 || !(doc.at in ['2021-01-01'])", "never equals"),
        ("!(1 in doc.tags)", "never equals"),
        ("doc.extra / 0 == 1", "divides by zero"),
        ("doc.n == [1][1]", "always fails"),
        ("doc.n < 9223372036854775807 + 1", "overflows"),
        ("doc.at.getHours('Mars') == 1", "unknown time zone"),
        ("timestamp(params.text) > 5", "> cannot be applied"),
        ("doc.extra > now", "an undeclared value"),
        ("user.claims.until > now", "an undeclared value"),
        ("user.claims.name.lower() == 'a'", "no function lower"),
        ("doc.extra.startsWith(1)", "startsWith cannot be applied"),
        ("user.id.name == 'a'", "has no field name"),
        ("doc.n.all(x, true)", "a loop cannot be applied"),
        ("size(doc.extra)", "compare it with a value"),
    ] {
        assert_refused(&with_condition(condition), expected);
    }
}

#[test]
fn call_that_fails_only_for_some_values_is_accepted() {
    for condition in [
        "6 / (doc.n - 1) == 3",
        "uint(doc.n) - 2u == 1u",
        "[0, 0, 0, 'x'][doc.n] == 'x'",
        "{'acme': 1, '1': 'x'}[doc.tenant] == 1",
        "doc.tags[2] == 'x' || doc.n == 3",
        "(doc.n == 1 ? null : doc.n) > 2",
        "[1, 'acme'].exists(x, x == doc.tenant)",
        "doc.tags.map(t, size(t)).exists(s, s == 4)",
        "doc.tags.exists_one(t, t.matches('^a'))",
        "doc.tags.filter(t, t != '')[0] == 'acme'",
        "type(doc.extra) == string",
        "bool(doc.tenant) || doc.at.getHours(doc.tenant) == 0 || doc.n > 2.5",
        "doc.trips.exists(t, has(t.x) && t.x.y > 1 && t.day < now) || doc.n == 3",
    ] {
        assert_eq!(
            ids(&with_condition(condition), &json!({}), &User::default()),
            "a",
            "{condition}"
        );
    }
    compile(&with_endpoint("from: posts, access: {rule: doc.at < now}")).unwrap();
}

fn ids_for(rule: &str, claims: &Value) -> String {
    let user = User {
        claims: claims.as_object().unwrap().clone(),
        ..User::default()
    };
    ids(
        &with_endpoint(&format!("from: posts, access: {{rule: \"{rule}\"}}")),
        &json!({}),
        &user,
    )
}

#[test]
fn null_or_missing_claim_matches_nothing() {
    let nulls = json!({"t": null, "org": {"t": null}, "list": [null, "acme"], "orgs": [{"name": "acme", "until": null}, {"name": null, "until": null}]});
    for rule in [
        "doc.tenant == X",
        "X != doc.tenant",
        "!(doc.tenant == X)",
        "doc.tenant >= X",
        "doc.tenant in [X]",
        "X in doc.tags",
        "doc.tags.exists(t, t == X)",
        "doc.tenant.startsWith(X)",
        "doc.tenant == X || doc.author == X",
        "params.text == X",
    ] {
        for value in [
            "user.claims.t",
            "user.claims['org'].t",
            "user.claims.list[0]",
            "user.claims.missing",
            "user.id",
        ] {
            assert_eq!(
                ids_for(&rule.replace('X', value), &nulls),
                "",
                "{rule} for {value}"
            );
        }
    }
    for (rule, expected) in [
        ("doc.tenant in user.claims.list", "a"),
        ("user.claims.list.exists(t, t == doc.tenant)", "a"),
        ("doc.tenant == user.claims.t || doc.n == 3", "a"),
        ("!has(user.claims.t) || doc.tenant == user.claims.t", ""),
        ("!('t' in user.claims) || doc.tenant == user.claims.t", ""),
        (
            "user.claims.orgs.exists(o, o.name == doc.tenant && o.until == null)",
            "a",
        ),
        (
            "user.claims.orgs.exists(o, o.name == doc.tenant && !has(o.until))",
            "",
        ),
        ("user.claims.t == null && doc.n == 3", "a"),
    ] {
        assert_eq!(ids_for(rule, &nulls), expected, "{rule}");
    }
}

#[test]
fn copied_values_are_stored_as_written() {
    let trip = json!({"day": "2001-02-03 04:05:06"});
    let (day, midnight, local) = ("1990-05-17", "1990-05-17T00:00:00Z", "2020-01-01T10:00:00+02:00");
    let posts = [(
        "posts",
        "a".to_owned(),
        json!({"at": midnight, "days": [midnight, local], "trips": [trip]}),
    )];
    for (field, expression, expected) in [
        ("at", "params.day", json!(day)),
        ("at", "params.day == null ? doc.at : params.day", json!(day)),
        ("at", "doc.trips[0].day", trip["day"].clone()),
        ("at", "params.day + duration('1d')", json!("1990-05-18T00:00:00Z")),
        ("days", "doc.days + [params.day]", json!([midnight, local, day])),
        ("days", "doc.days.filter(d, d != params.day)", json!([local])),
        ("days", "doc.trips.map(t, t['day'])", json!([trip["day"]])),
        (
            "trips",
            "doc.trips + [{'day': params.day}]",
            json!([trip, {"day": day}]),
        ),
    ] {
        let step = format!(
            "write: [{{update: posts, where: doc.at == params.day, set: {{{field}: \"{expression}\"}}}}]"
        );
        let schema = compile(&with_endpoint(&step)).unwrap();
        let parameters = Parameters {
            text: Vec::new(),
            json: Body::of(&json!({"day": day})).ok(),
        };
        let endpoint = schema.current().endpoints().next().unwrap();
        let call = endpoint.call(&schema, &parameters, &User::default(), 0).unwrap();
        let writes = Memory::new(&schema, 1, true, &posts).plan(&call).unwrap();
        let ChangeAction::Put { body, .. } = &writes.changes.last().unwrap().action else {
            panic!("{writes:?}")
        };
        assert_eq!(body.read::<Value>().unwrap()[field], expected, "{expression}");
    }
}

#[test]
fn index_lookup_by_user_id_ignores_a_claim_of_that_name() {
    let source = with_condition("doc.tenant == user.id");
    for (id, claim, expected) in [
        ("acme", "other", "a"),
        ("other", "acme", ""),
        ("\"acme\"", "acme", ""),
    ] {
        let user = User {
            id: Some(id.to_owned()),
            claims: serde_json::Map::from_iter([("id".to_owned(), json!(claim))]),
            ..User::default()
        };
        assert_eq!(ids(&source, &json!({}), &user), expected, "{id}");
    }
}
