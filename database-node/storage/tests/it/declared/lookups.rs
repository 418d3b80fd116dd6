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
