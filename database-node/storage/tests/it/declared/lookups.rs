//! Index lookups give the same results for few and many entries, and for few and many keys.

use super::*;

const ORDERS: &str = "
version: 1
collections:
  customers: {fields: {city: {type: integer}}, indexes: [{fields: [city]}]}
  orders:
    fields: {customer: {type: string}, total: {type: integer}}
    indexes: [{fields: [customer]}]
    relations: {buyer: {collection: customers, field: customer}}
endpoints:
  first: {parameters: {city: {type: integer}}, from: customers, where: doc.city == params.city, sort: [id], limit: 2}
  last: {parameters: {city: {type: integer}}, from: customers, where: doc.city == params.city, sort: [-id], limit: 2}
  revenue:
    parameters: {city: {type: integer}}
    from: orders
    where: doc.buyer.city == params.city
    aggregate: {total: sum(total), orders: count()}
";

#[test]
fn pages_and_sums_are_complete_for_any_number_of_matches() {
    let (_directory, database) = open();
    database.apply_schema(ORDERS).unwrap();
    wait_for(&database, State::Ready);
    // A city's number is that of its customers.
    for city in [3, 16, 64, 65] {
        let mut ids = Vec::from_iter((0..city).map(|number| format!("{city}-{number}")));
        for (total, id) in ids.iter().enumerate() {
            put(&database, "customers", id, &json!({"city": city})).unwrap();
            put(
                &database,
                "orders",
                &format!("o{id}"),
                &json!({"customer": id, "total": total}),
            )
            .unwrap();
        }
        assert_eq!(
            call(&database, "revenue", &json!({"city": city})),
            json!([{"total": city * (city - 1) / 2, "orders": city}])
        );
        ids.sort();
        for endpoint in ["first", "last"] {
            let (mut parameters, mut listed) = (json!({"city": city}), Vec::<Value>::new());
            loop {
                let page = database.endpoint(endpoint, &parameters).unwrap();
                listed.extend(page.items.iter().map(|item: &Value| item["id"].clone()));
                let Some(next) = page.next else { break };
                parameters["after"] = json!(next);
            }
            assert_eq!(listed, ids);
            ids.reverse();
        }
    }
}

#[test]
fn scan_on_several_threads_counts_each_document_once_and_shares_its_budget() {
    let (_directory, database) = open();
    let order = |total: u32| Change {
        collection: "orders".parse().unwrap(),
        action: ChangeAction::Insert {
            id: None,
            body: Body::of(&json!({"total": total})).unwrap(),
        },
    };
    for totals in [0..1000, 1000..2000] {
        let inserts = totals.map(order).collect();
        database.execute(Request::Transact(inserts)).unwrap();
    }
    let schema = "
version: 1
collections: {orders: {fields: {total: {type: integer}}}}
endpoints:
  all: {from: orders, aggregate: {total: sum(total), orders: count()}, fallback: {scan: {maxDocuments: 2000}}}
";
    database.apply_schema(schema).unwrap();
    let expected = json!([{"total": 1_999_000, "orders": 2000}]);
    assert_eq!(call(&database, "all", &json!({})), expected);

    database.execute(Request::Transact(vec![order(0)])).unwrap();
    let page = database.endpoint("all", &json!({}));
    let items: Result<Vec<Value>, _> = page.map(|page| page.items);
    assert!(items.unwrap_err().to_string().contains("2000"));
}

#[test]
fn index_of_a_collection_large_enough_for_ingestion_is_complete() {
    let (_directory, database) = open();
    let insert = |number: u32| Change {
        collection: "customers".parse().unwrap(),
        action: ChangeAction::Put {
            id: format!("c{number:05}").parse().unwrap(),
            body: Body::of(&json!({"city": number % 9000})).unwrap(),
            precondition: Precondition::None,
        },
    };
    for start in (0..18_000).step_by(1000) {
        database
            .execute(Request::Transact((start..start + 1000).map(insert).collect()))
            .unwrap();
    }
    database.apply_schema(ORDERS).unwrap();
    wait_for(&database, State::Ready);
    for city in (0..9000).step_by(97).chain([8999]) {
        let items = [city, city + 9000].map(|number| json!({"id": format!("c{number:05}"), "city": city}));
        assert_eq!(call(&database, "first", &json!({"city": city})), json!(items));
    }
}
