//! The endpoints of a declared schema.

use std::thread::sleep;
use std::time::{Duration, Instant};

use pliantdb_core::{Body, Connection, Error, Refusal, Rejection, Request, Response};
use pliantdb_storage::query::Definition;
use pliantdb_storage::query::admin::SCHEMA_API;
use serde_json::{Value, json};

use crate::{Backend, DatabaseOf, shop};

const SCHEMA: &str = "
version: 1
collections:
  authors:
    fields: {name: {type: string}}
    indexes: [{expression: doc.name.lowerAscii(), unique: true}]
    plaintext: [name]
    relations: {books: {collection: books, foreignField: by}}
  books:
    fields: {by: {type: string}, pages: {type: integer}, title: {type: string}}
    indexes: [{fields: [by]}, {fields: [pages]}]
    plaintext: [by, pages]
    relations: {author: {collection: authors, field: by}}
    rule: has(doc.author)
endpoints:
  add_author:
    parameters: {name: {type: string}}
    write: [{insert: authors, id: params.name, set: {name: params.name}}]
  add_book:
    parameters: {by: {type: string}, pages: {type: integer}}
    write: [{insert: books, id: string(params.pages), set: {by: params.by, pages: params.pages}}]
  withdraw:
    write: [{delete: books, where: doc.author.name.lowerAscii() == 'ada'}]
  books:
    from: books
    where: doc.author.name.lowerAscii() == 'ada' || doc.pages > 35
    select: [id]
    compute: {shelf: size(doc.author.books)}
    sort: [-author.name, pages]
    total: true
  totals:
    from: books
    where: doc.pages > 0
    groupBy: [author.name]
    aggregate: {sides: sum(doc.pages * 2)}
    having: group.sides > 100
  save:
    parameters:
      id: {type: string, required: true}
      changes: {type: object, fields: {by: {type: string}, title: {type: string}}}
    write: [{upsert: books, id: params.id, merge: params.changes}]
    returning: {compute: {shelf: size(doc.author.books)}}
    single: true
  take:
    write: [{delete: books, where: doc.pages > 25, sort: [-pages], limit: 1}]
    returning: {select: [author.name]}
    single: true
";

struct Library<D: Backend> {
    database: DatabaseOf<D>,
    backend: D,
}

impl<D: Backend> Library<D> {
    fn open() -> Self {
        let (backend, database) = shop::<D>();
        let library = Self { database, backend };
        let source = serde_json::to_string(&Definition::parse(SCHEMA).unwrap()).unwrap();
        library
            .call(SCHEMA_API, &json!({"apply": {"source": source, "dryRun": false}}))
            .unwrap();
        let started = Instant::now();
        while library.call(SCHEMA_API, &json!("status")).unwrap()["state"] != "Ready" {
            assert!(
                started.elapsed() < Duration::from_secs(60),
                "the indexes were not built"
            );
            sleep(Duration::from_millis(20));
        }
        for (name, books) in [("Ada", [10, 20]), ("Bob", [30, 40])] {
            library.call("add_author", &json!({"name": name})).unwrap();
            for pages in books {
                library
                    .call("add_book", &json!({"by": name, "pages": pages}))
                    .unwrap();
            }
        }
        library
    }

    fn call(&self, api: &str, body: &Value) -> Result<Value, Error> {
        let request = Request::Call {
            api: api.parse().unwrap(),
            body: Body::of(body).unwrap(),
        };
        match self
            .backend
            .wait::<Response>(self.database.ask(Ok(request), Ok))?
        {
            Response::Called(Ok(body)) => Ok(body.read().unwrap()),
            other => panic!("{other:?}"),
        }
    }
}

/// Conditions, sort orders, computed fields, totals and groups see related documents.
pub fn read_through_relations<D: Backend>() {
    let library = Library::<D>::open();
    let page = library.call("books", &json!({"offset": 1, "limit": 1})).unwrap();
    assert_eq!(page["items"], json!([{"id": "10", "shelf": 2}]));
    assert_eq!(page["total"], 3);
    let next = library.call("books", &json!({"after": page["next"]})).unwrap();
    assert_eq!(next["items"], json!([{"id": "20", "shelf": 2}]));
    assert_eq!(
        library.call("totals", &json!({})).unwrap()["items"],
        json!([{"author.name": "Bob", "sides": 140}])
    );
}

/// The rule and the condition of a step see related documents.
pub fn write_through_relations<D: Backend>() {
    let library = Library::<D>::open();
    let error = library
        .call("add_book", &json!({"by": "Eve", "pages": 50}))
        .unwrap_err();
    assert!(error.to_string().contains("row rule"), "{error}");
    library.call("withdraw", &json!({})).unwrap();
    assert_eq!(
        library.call("books", &json!({})).unwrap()["items"],
        json!([{"id": "40", "shelf": 2}])
    );
}

/// A unique index on an expression refuses another spelling.
pub fn use_an_expression_index<D: Backend>() {
    let error = Library::<D>::open()
        .call("add_author", &json!({"name": "ADA"}))
        .unwrap_err();
    assert!(
        matches!(error, Error::Rejected(Rejection::NotUnique { .. })),
        "{error}"
    );
}

/// An omitted member stays, a null clears, and the response shows the write.
pub fn upsert_and_merge<D: Backend>() {
    let library = Library::<D>::open();
    for (changes, expected) in [
        (
            json!({"by": "Ada", "title": "T"}),
            json!({"id": "x", "by": "Ada", "title": "T", "shelf": 3}),
        ),
        (
            json!({"by": "Bob"}),
            json!({"id": "x", "by": "Bob", "title": "T", "shelf": 3}),
        ),
        (
            json!({"title": null}),
            json!({"id": "x", "by": "Bob", "shelf": 3}),
        ),
        (json!({}), json!({"id": "x", "by": "Bob", "shelf": 3})),
    ] {
        let parameters = json!({"id": "x", "changes": changes});
        let saved = library
            .backend
            .wait::<Value>(library.database.endpoint_response::<Value>("save", &parameters));
        assert_eq!(saved.unwrap(), expected);
    }
}

/// Each call deletes the first match, until the single document is missing.
pub fn return_a_limited_delete<D: Backend>() {
    let library = Library::<D>::open();
    for id in ["40", "30"] {
        assert_eq!(
            library.call("take", &json!({})).unwrap(),
            json!({"id": id, "author": {"id": "Bob", "name": "Bob"}})
        );
    }
    let error = library.call("take", &json!({})).unwrap_err();
    assert_eq!(error.refusal(), Some(Refusal::MissingDocument), "{error}");
}
