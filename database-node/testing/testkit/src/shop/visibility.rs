//! Checks that a read shows every write that was acknowledged before it began, and no refused write.
//!
//! Each document is checked as a regular register. Across shards, the order of unrelated writes is not guaranteed.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{Action, Call, Item, Order};
use super::{HISTORY_LIMIT, INITIAL_STOCK};
use crate::Outcome;

/// The state of a document. A product's stock follows from its orders, which `invariants` checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State<'h> {
    Absent,
    Product,
    Customer { email: &'h str },
    Order(&'h Order),
    Review { customer: &'h str },
}

struct Write<'h> {
    state: State<'h>,
    revision: Option<&'h str>,
    begin: u64,
    /// `u64::MAX` after an unknown outcome: the write may be applied at any later time, or never.
    acknowledged: u64,
}

/// The writes that may have been applied, by document id.
#[derive(Default)]
pub struct Writes<'h>(BTreeMap<&'h str, Vec<Write<'h>>>);

impl<'h> Writes<'h> {
    /// Ignores reads and refused writes.
    pub fn add(&mut self, call: &'h Call) {
        let acknowledged = match call.outcome {
            Outcome::Ok => call.end,
            Outcome::Unknown => u64::MAX,
            Outcome::Conflict | Outcome::Missing | Outcome::Failed => return,
        };
        let (id, state) = match &call.action {
            Action::AddProduct { product } => (product, State::Product),
            Action::SignUp { customer, email } | Action::ChangeEmail { customer, email } => {
                (customer, State::Customer { email })
            }
            Action::Buy(order) | Action::PutOrder(order) => (&order.id, State::Order(order)),
            Action::Review { customer, name } => (name, State::Review { customer }),
            Action::DeleteCustomer { customer: id } | Action::DeleteOrder { order: id } => {
                (id, State::Absent)
            }
            _ => return,
        };
        self.0.entry(id).or_default().push(Write {
            state,
            revision: call.revision.as_deref(),
            begin: call.begin,
            acknowledged,
        });
    }

    /// Returns the violations in the response to `read`.
    pub fn check(&self, read: &Call) -> Vec<String> {
        let mut violations = Vec::new();
        let mut returned = BTreeSet::new();
        for document in read.documents() {
            let (id, state) = (document.id(), state(document));
            let allowed = self.allowed(id, read);
            if !allowed.contains(&state) {
                violations.push(format!(
                    "{id} is {state:?}, not in {allowed:?}: a stale read or a refused write"
                ));
            }
            if let Item::Order {
                listed_revision: Some(listed),
                ..
            } = document
                && let Some(written) = self.revision(id, state)
                && written != listed.as_str()
            {
                violations.push(format!(
                    "{id} has the revision {listed}, but its write returned {written}"
                ));
            }
            returned.insert(id);
        }
        for item in read.items.iter().flatten() {
            if !selects(read, item.id(), state(item)) {
                violations.push(format!("{} does not match the query", item.id()));
            }
        }
        for id in self.0.keys().filter(|id| !returned.contains(*id)) {
            if self
                .allowed(id, read)
                .iter()
                .all(|state| selects(read, id, *state))
            {
                violations.push(format!("{id} is missing, although its write was acknowledged"));
            }
        }
        violations
    }

    /// The revision of the write that gave an order this state.
    fn revision(&self, id: &str, state: State<'_>) -> Option<&'h str> {
        self.0
            .get(id)?
            .iter()
            .find(|write| write.state == state)?
            .revision
    }

    /// Whether the documents may have been in a state that makes the database refuse this call.
    pub fn explain_refusal(&self, call: &Call) -> bool {
        let may_be_absent = |id: &str| self.allowed(id, call).contains(&State::Absent);
        let (mut emails, mut orders) = (Vec::new(), Vec::new());
        for &id in self.0.keys() {
            for state in self.allowed(id, call) {
                match state {
                    State::Customer { email } => emails.push((id, email)),
                    State::Order(order) => orders.push(order),
                    _ => {}
                }
            }
        }
        let may_be_taken = |email: &str, customer: &str| {
            emails
                .iter()
                .any(|&(owner, owned)| owner != customer && owned == email)
        };
        match &call.action {
            Action::SignUp { customer, email } => {
                self.allowed(customer, call)
                    .iter()
                    .any(|state| *state != State::Absent)
                    || may_be_taken(email, customer)
            }
            Action::ChangeEmail { customer, email } => {
                may_be_absent(customer) || may_be_taken(email, customer)
            }
            Action::DeleteCustomer { customer } => {
                may_be_absent(customer) || orders.iter().any(|order| order.customer == *customer)
            }
            Action::Buy(refused) => {
                orders
                    .iter()
                    .filter(|order| order.product == refused.product)
                    .count()
                    >= INITIAL_STOCK as usize
            }
            Action::PutOrder(Order { customer: id, .. }) | Action::DeleteOrder { order: id } => {
                may_be_absent(id)
            }
            _ => false,
        }
    }

    /// The states in which `read` may see a document. Never empty.
    fn allowed(&self, id: &str, read: &Call) -> Vec<State<'h>> {
        let writes = || self.0.get(id).into_iter().flatten();
        let completed = writes().filter(|write| write.acknowledged < read.begin);
        // The last completed write replaced all writes that were acknowledged before it began.
        let cutoff = completed.map(|write| write.begin).max();
        writes()
            .filter(|write| write.begin <= read.end && write.acknowledged >= cutoff.unwrap_or(0))
            .map(|write| write.state)
            .chain(cutoff.is_none().then_some(State::Absent))
            .collect()
    }
}

fn state(item: &Item) -> State<'_> {
    match item {
        Item::Customer { email, .. } => State::Customer { email },
        Item::Product { .. } => State::Product,
        Item::Order { order, .. } => State::Order(order),
        Item::Review { customer, .. } => State::Review { customer },
    }
}

/// Whether a document in this state belongs in the response to `read`.
fn selects(read: &Call, id: &str, state: State<'_>) -> bool {
    match (&read.action, state) {
        (Action::ListCustomers, State::Customer { .. }) | (Action::ListOrders, State::Order(_)) => true,
        (Action::ByEmail { email: wanted }, State::Customer { email }) => email == wanted,
        (Action::Reviews { customer: wanted }, State::Review { customer }) => customer == wanted,
        (Action::Inventory { product }, State::Product) => id == product,
        (Action::Inventory { product }, State::Order(order)) => order.product == *product,
        (Action::History { customer }, State::Order(order)) => {
            let oldest = match read.items.iter().flatten().nth(HISTORY_LIMIT - 1) {
                Some(Item::Order { order: last, .. }) => last.placed,
                _ => 0,
            };
            order.customer == *customer && order.placed >= oldest
        }
        _ => false,
    }
}
