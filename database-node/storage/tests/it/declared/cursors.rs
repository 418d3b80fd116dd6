//! Cursors over fields that an endpoint does not return.

use pliantdb_core::{KeyAction, KeyCondition};
use pliantdb_storage::query::CursorKey;

use super::*;

const VISIBLE: &str = "
version: 1
collections:
  people: {fields: {name: {type: string}, email: {type: string}}, indexes: [{fields: [email]}]}
endpoints:
  list:
    parameters: {from: {type: string, default: a}}
    from: people
    where: doc.email >= params.from && !user.anonymous
    select: [name, email]
    limit: 1
";

fn page(database: &Database, user: &str, parameters: &Value) -> Result<Value, Error> {
    let user = User {
        id: Some(user.to_owned()),
        ..User::default()
    };
    let page = database.call_endpoint(&"list".parse().unwrap(), Body::of(parameters).unwrap(), &user)?;
    Ok(page.read().unwrap())
}

#[test]
fn sealed_cursor_outlives_its_document_and_a_restart_and_cannot_be_forged() {
    let (directory, database) = open();
    let after =
        |database: &Database, cursor: &Value| page(database, "ada", &json!({"after": cursor})).unwrap();
    database.apply_schema(VISIBLE).unwrap();
    for (id, email) in [("3", "a@x"), ("2", "b-with-a-long-name@x"), ("1", "c@x")] {
        put(&database, "people", id, &json!({"email": email})).unwrap();
    }
    let plain = after(&database, &Value::Null)["next"].take();
    let hidden = VISIBLE.replace("[name, email]", "[name]");
    database.apply_schema(&hidden).unwrap();
    let of_other_key = after(&database, &Value::Null)["next"].take();

    // As in a database of 0.1.1.
    let Ok(Request::GetKey { namespace, key }) = CursorKey::read() else {
        panic!()
    };
    let action = KeyAction::Delete {
        condition: KeyCondition::Always,
    };
    database
        .execute(Request::ChangeKey {
            namespace,
            key,
            action,
        })
        .unwrap();
    let first = after(&database, &Value::Null)["next"].take();
    let text = first.as_str().unwrap();
    for (user, parameters) in [
        ("ada", json!({"after": plain})),
        ("ada", json!({"after": of_other_key})),
        ("ada", json!({"after": text[..text.len() - 4]})),
        ("ada", json!({"after": "s."})),
        ("ada", json!({"after": first, "from": "b"})),
        ("alan", json!({"after": first})),
    ] {
        let error = page(&database, user, &parameters).unwrap_err().to_string();
        assert!(error.contains("after: is not a cursor"), "{error}");
    }

    delete(&database, "people", "3").unwrap();
    database
        .apply_schema(&(hidden + "  more: {from: people}"))
        .unwrap();
    drop(database);
    let database = Database::open::<()>(directory.path()).unwrap();
    let second = after(&database, &first);
    assert_eq!(second["items"], json!([{"id": "2"}]));
    assert_eq!(second["next"].as_str().unwrap().len(), text.len());
    put(&database, "people", "2", &json!({"email": "a@x"})).unwrap();
    assert_eq!(
        after(&database, &second["next"]),
        json!({"items": [{"id": "1"}], "next": null})
    );
}
