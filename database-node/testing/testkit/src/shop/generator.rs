//! Chooses actions on few documents, so that clients collide.

use load::rng::Rng;

use super::history::{Action, Order};

const STEPS_PER_GENERATION: u64 = 200;
/// Product 0 is the hot one.
const PRODUCTS: usize = 4;
/// Customers who buy, and are never deleted.
const REGULARS: usize = 2;
/// Customers who are deleted and recreated. They only get gifts, because a purchase would prevent that forever.
const GUESTS: usize = 3;
const GIFTS: usize = 2;
const EMAILS: usize = 6;

/// A working set. Clients move on to new ones, which bounds the size of a response and the cost of the checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Generation(pub u64);

impl Generation {
    pub fn of(step: u64) -> Self {
        Self(step / STEPS_PER_GENERATION)
    }

    /// The start of all its ids and emails.
    pub fn prefix(self) -> String {
        format!("{}-", self.0)
    }

    fn id(self, kind: &str, number: impl std::fmt::Display) -> String {
        format!("{}{kind}{number}", self.prefix())
    }

    fn ids(self, kind: &'static str, count: usize) -> impl Iterator<Item = String> {
        (0..count).map(move |number| self.id(kind, number))
    }

    fn customers(self) -> impl Iterator<Item = String> {
        self.ids("regular", REGULARS).chain(self.ids("guest", GUESTS))
    }

    /// Creates the products and the customers. Each action is safe to retry.
    pub fn setup(self) -> Vec<Action> {
        let products = self
            .ids("product", PRODUCTS)
            .map(|product| Action::AddProduct { product });
        let customers = self.customers().map(|customer| Action::SignUp {
            email: format!("{customer}.first"),
            customer,
        });
        products.chain(customers).collect()
    }

    /// A random write, and a read that shows its effect. `step` is unique in the run.
    pub fn step(self, step: u64, shard_by: bool, rng: &mut Rng) -> [Action; 2] {
        let product = self.id("product", if rng.percent(60) { 0 } else { rng.below(PRODUCTS) });
        let regular = self.id("regular", rng.below(REGULARS));
        let guest = self.id("guest", rng.below(GUESTS));
        let (gift, purchase) = if shard_by {
            // A gift cannot move to another guest. With several gifts each, guests could rarely be deleted.
            (format!("{guest}:gift"), format!("{regular}:order{step}"))
        } else {
            (self.id("gift", rng.below(GIFTS)), self.id("order", step))
        };
        let email = self.id("email", rng.below(EMAILS));
        let order = |id, customer: &str| Order {
            id,
            customer: customer.to_owned(),
            product: product.clone(),
            placed: step,
        };
        let purchase = order(purchase, &regular);
        let email_read = if rng.percent(70) {
            Action::ByEmail { email: email.clone() }
        } else {
            Action::ListCustomers
        };
        let guest_read = Action::History {
            customer: guest.clone(),
        };
        match rng.below(110) {
            0..25 => [Action::Buy(purchase), Action::Inventory { product }],
            25..32 => [Action::Buy(purchase), Action::History { customer: regular }],
            32..52 => [
                Action::SignUp {
                    customer: guest,
                    email,
                },
                email_read,
            ],
            52..58 => [
                Action::ChangeEmail {
                    customer: regular,
                    email,
                },
                email_read,
            ],
            58..62 => [
                Action::ChangeEmail {
                    customer: guest,
                    email,
                },
                email_read,
            ],
            62..77 => [Action::PutOrder(order(gift, &guest)), guest_read],
            77..87 => [Action::DeleteOrder { order: gift }, guest_read],
            87..100 => [Action::DeleteCustomer { customer: guest }, guest_read],
            _ => [
                Action::Review {
                    customer: regular.clone(),
                    name: self.id("review", step),
                },
                Action::Reviews { customer: regular },
            ],
        }
    }

    /// Reads every document, directly and through the indexes.
    pub fn final_reads(self) -> Vec<Action> {
        let mut reads = vec![Action::ListCustomers, Action::ListOrders];
        reads.extend(
            self.ids("product", PRODUCTS)
                .map(|product| Action::Inventory { product }),
        );
        reads.extend(self.customers().map(|customer| Action::History { customer }));
        reads.extend(
            self.ids("regular", REGULARS)
                .map(|customer| Action::Reviews { customer }),
        );
        reads.extend(self.ids("email", EMAILS).map(|email| Action::ByEmail { email }));
        reads
    }

    /// Writes every product and customer. A leaked lock blocks one of these.
    pub fn final_writes(self) -> Vec<Action> {
        let products = self
            .ids("product", PRODUCTS)
            .map(|product| Action::RenameProduct { product });
        let customers = self.customers().map(|customer| Action::ChangeEmail {
            email: format!("{customer}.last"),
            customer,
        });
        products.chain(customers).collect()
    }
}
