//! The invariants of one response. A response is one snapshot, so they hold whatever the outcome of any write.

use std::collections::{BTreeMap, BTreeSet};

use super::INITIAL_STOCK;
use super::history::{Action, Call, Item};

/// Returns the violations in the response to `read`.
pub fn check(read: &Call) -> Vec<String> {
    let mut violations = Vec::new();
    let is_inventory = matches!(read.action, Action::Inventory { .. });
    let is_history = matches!(read.action, Action::History { .. });
    let mut owners = BTreeMap::new();
    for document in read.documents() {
        match document {
            Item::Customer { id, email } => {
                if let Some(other) = owners.insert(email, id).filter(|other| *other != id) {
                    violations.push(format!("{id} and {other} have the same email {email}"));
                }
            }
            Item::Product { id, stock, orders } => {
                let is_purchase = |order: &Item| matches!(order, Item::Order { gift: false, .. });
                let sold: i64 = orders.iter().map(is_purchase).map(i64::from).sum();
                if *stock < 0 {
                    violations.push(format!("{id} is oversold: its stock is {stock}"));
                }
                if is_inventory && stock + sold != INITIAL_STOCK {
                    violations.push(format!(
                        "{id} has stock {stock} and {sold} orders, not {INITIAL_STOCK} in total"
                    ));
                }
            }
            Item::Order {
                order, buyer, item, ..
            } => {
                if (is_inventory || is_history) && buyer.as_deref().map(Item::id) != Some(&order.customer) {
                    violations.push(format!("{} lacks its customer {}", order.id, order.customer));
                }
                if is_history && item.as_deref().map(Item::id) != Some(&order.product) {
                    violations.push(format!("{} lacks its product {}", order.id, order.product));
                }
            }
            Item::Review { .. } => {}
        }
    }
    let mut ids = BTreeSet::new();
    for item in read.items.iter().flatten() {
        if !ids.insert(item.id()) {
            violations.push(format!("{} is returned twice", item.id()));
        }
    }
    violations
}
