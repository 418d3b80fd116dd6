//! The checks must reject wrong histories, and accept what the guarantees allow.

use load::rng::Rng;
use serde_json::{Value, json};

use super::INITIAL_STOCK;
use super::generator::Generation;
use super::history::{Action, Call};
use super::verify::{check, check_availability, check_progress, successes};
use super::workload::schema;
use crate::Outcome;

/// A call that lasts from `begin` to `begin + 5`.
fn call(begin: u64, action: &Value, outcome: Outcome) -> Call {
    Call {
        generation: 0,
        node: 0,
        begin,
        end: begin + 5,
        action: serde_json::from_value(action.clone()).unwrap(),
        outcome,
        reason: String::new(),
        revision: None,
        items: None,
    }
}

fn read(begin: u64, action: &Value, items: &[Value]) -> Call {
    Call {
        items: serde_json::from_value(items.into()).unwrap(),
        ..call(begin, action, Outcome::Ok)
    }
}

fn customer(id: &str, email: &str) -> Value {
    json!({"id": id, "email": email})
}

fn order(placed: u64) -> Value {
    json!({
        "id": format!("o{placed}"), "customer": "ada", "product": "tea", "placed": placed,
        "buyer": customer("ada", "a"),
    })
}

fn buy(placed: u64, outcome: Outcome) -> Call {
    call(20, &json!({"buy": order(placed)}), outcome)
}

fn set_email(begin: u64, customer: &str, email: &str, outcome: Outcome) -> Call {
    call(
        begin,
        &json!({"change_email": {"customer": customer, "email": email}}),
        outcome,
    )
}

fn inventory(begin: u64, sold: i64, orders: &[Value]) -> Call {
    let product = json!({"id": "tea", "stock": INITIAL_STOCK - sold, "orders": orders});
    read(begin, &json!({"inventory": {"product": "tea"}}), &[product])
}

fn by_email(email: &str, items: &[Value]) -> Call {
    read(50, &json!({"by_email": {"email": email}}), items)
}

fn violations(calls: &[Call]) -> String {
    let setup = [
        call(0, &json!({"add_product": {"product": "tea"}}), Outcome::Ok),
        set_email(0, "ada", "a", Outcome::Ok),
    ];
    let saved = serde_json::to_string(&[&setup, calls].concat()).unwrap();
    check(&serde_json::from_str::<Vec<Call>>(&saved).unwrap()).join("\n")
}

#[track_caller]
fn accepts(calls: &[Call]) {
    assert_eq!(violations(calls), "");
}

#[track_caller]
fn rejects(calls: &[Call], expected: &str) {
    let found = violations(calls);
    assert!(found.contains(expected), "{found}");
}

#[test]
fn acknowledged_buy_is_visible_to_later_reads() {
    accepts(&[
        buy(1, Outcome::Ok),
        inventory(22, 0, &[]),
        inventory(22, 1, &[order(1)]),
    ]);
    rejects(&[buy(1, Outcome::Ok), inventory(30, 0, &[])], "o1 is missing");
    rejects(
        &[buy(1, Outcome::Ok), read(30, &json!("list_orders"), &[])],
        "o1 is missing",
    );
}

#[test]
fn refused_or_future_buy_has_no_order() {
    for (outcome, begin) in [(Outcome::Conflict, 30), (Outcome::Failed, 30), (Outcome::Ok, 10)] {
        rejects(
            &[buy(1, outcome), inventory(begin, 1, &[order(1)])],
            "not in [Absent]",
        );
    }
}

#[test]
fn unknown_buy_may_be_late_but_not_torn() {
    let unknown = || buy(1, Outcome::Unknown);
    accepts(&[unknown(), inventory(30, 0, &[]), inventory(40, 1, &[order(1)])]);
    rejects(&[unknown(), inventory(30, 1, &[])], "and 0 orders");
    rejects(&[unknown(), inventory(30, 0, &[order(1)])], "and 1 orders");
}

#[test]
fn detects_negative_stock() {
    rejects(&[inventory(30, INITIAL_STOCK + 1, &[])], "oversold");
}

#[test]
fn detects_order_without_customer() {
    let mut gift = order(1);
    gift["gift"] = true.into();
    let put = call(20, &json!({"put_order": gift}), Outcome::Ok);
    accepts(&[put.clone(), inventory(30, 0, std::slice::from_ref(&gift))]);
    gift["buyer"] = Value::Null;
    rejects(&[put, inventory(30, 0, &[gift])], "lacks its customer");
}

#[test]
fn detects_duplicate_email_even_if_the_index_hides_it() {
    let second = || set_email(20, "bob", "a", Outcome::Ok);
    let both = [customer("ada", "a"), customer("bob", "a")];
    rejects(&[second(), by_email("a", &both)], "the same email");
    rejects(&[second(), by_email("a", &both[1..])], "ada is missing");
}

#[test]
fn detects_stale_lookup() {
    let change = || set_email(20, "ada", "b", Outcome::Ok);
    let delete = call(20, &json!({"delete_customer": {"customer": "ada"}}), Outcome::Ok);
    let (old, new) = ([customer("ada", "a")], [customer("ada", "b")]);
    accepts(&[change(), by_email("a", &[]), by_email("b", &new)]);
    rejects(&[change(), by_email("a", &old)], "a stale read");
    rejects(&[delete, by_email("a", &old)], "a stale read");
    rejects(&[change(), by_email("a", &new)], "does not match");
}

#[test]
fn unknown_write_may_overwrite_a_later_one() {
    accepts(&[
        set_email(20, "ada", "b", Outcome::Unknown),
        set_email(30, "ada", "c", Outcome::Ok),
        by_email("b", &[customer("ada", "b")]),
    ]);
}

#[test]
fn history_has_exactly_the_newest_orders() {
    let history = |placed: &[u64]| {
        let mut items: Vec<_> = placed.iter().copied().map(order).collect();
        for item in &mut items {
            item["item"] = json!({"id": "tea", "stock": 1});
        }
        let page = read(30, &json!({"history": {"customer": "ada"}}), &items);
        (0..=10)
            .map(|placed| buy(placed, Outcome::Ok))
            .chain([page])
            .collect::<Vec<_>>()
    };
    accepts(&history(&[10, 9, 8, 7, 6, 5, 4, 3, 2, 1]));
    rejects(&history(&[10, 9, 8, 7, 6, 4, 3, 2, 1, 0]), "o5 is missing");
    rejects(&history(&[10, 9, 8, 7, 6, 5, 4, 3, 2]), "o1 is missing");
    rejects(&history(&[10, 9, 9, 8, 7, 6, 5, 4, 3, 2]), "returned twice");
}

#[test]
fn detects_lost_or_repeated_review() {
    let review = json!({"customer": "ada", "name": "r1"});
    let write = || call(20, &json!({"review": review}), Outcome::Ok);
    let reviews = |count| {
        read(
            30,
            &json!({"reviews": {"customer": "ada"}}),
            &vec![review.clone(); count],
        )
    };
    accepts(&[write(), reviews(1)]);
    rejects(&[write(), reviews(0)], "r1 is missing");
    rejects(&[write(), reviews(2)], "returned twice");
}

#[test]
fn detects_changed_revision() {
    let history = |listed: &str| {
        let (mut put, mut item) = (call(20, &json!({"put_order": order(1)}), Outcome::Ok), order(1));
        put.revision = Some("1".to_owned());
        item["listed_revision"] = listed.into();
        [put, read(30, &json!("list_orders"), &[item])]
    };
    accepts(&history("1"));
    rejects(&history("2"), "its write returned 1");
}

#[test]
fn availability_allows_only_refusals_that_the_data_explains() {
    let is_allowed = |call: Call| {
        let setup = [("ada", "a"), ("bob", "b")].map(|(id, email)| set_email(0, id, email, Outcome::Ok));
        check_availability(&[&setup[..], &[call]].concat()).is_empty()
    };
    assert!(is_allowed(set_email(20, "bob", "a", Outcome::Conflict)));
    assert!(is_allowed(set_email(20, "unknown", "c", Outcome::Conflict)));
    assert!(!is_allowed(set_email(20, "bob", "c", Outcome::Conflict)));
    for outcome in [Outcome::Conflict, Outcome::Failed, Outcome::Unknown] {
        assert!(!is_allowed(buy(1, outcome)));
    }
}

#[test]
fn shard_by_applies_to_the_orders_and_their_ids() {
    assert!(schema(true).contains("  orders:\n    shardBy: customer\n"));
    assert!(schema(true).contains("  reviews:\n    shardBy: customer\n"));
    let mut rng = Rng::new(1, 1);
    for action in (0..100).flat_map(|step| Generation(0).step(step, true, &mut rng)) {
        if let Action::Buy(order) | Action::PutOrder(order) = action {
            assert_eq!(order.id.split_once(':').unwrap().0, order.customer);
        }
    }
}

#[test]
fn detects_lack_of_progress() {
    let mut rng = Rng::new(1, 1);
    let actions = (0..100).flat_map(|step| Generation(0).step(step, false, &mut rng));
    let mut calls: Vec<_> = actions
        .map(|action| call(20, &json!(action), Outcome::Ok))
        .collect();
    assert_eq!(check_progress(&successes(&calls, (0, 30))), None);
    assert!(check_progress(&successes(&calls, (0, 10))).is_some());
    calls.retain(|call| !matches!(call.action, Action::Buy(_)));
    calls.push(buy(1, Outcome::Unknown));
    assert!(
        check_progress(&successes(&calls, (0, 30)))
            .unwrap()
            .contains("of buy succeeded")
    );
}
