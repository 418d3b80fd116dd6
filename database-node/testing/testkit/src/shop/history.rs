//! The shop's recorded calls.

use serde::{Deserialize, Serialize};

use crate::Outcome;

/// A request. Ids are unique across collections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Does nothing if the product exists.
    AddProduct {
        product: String,
    },
    RenameProduct {
        product: String,
    },
    SignUp {
        customer: String,
        email: String,
    },
    ChangeEmail {
        customer: String,
        email: String,
    },
    DeleteCustomer {
        customer: String,
    },
    Buy(Order),
    /// Writes a gift: an order that takes no stock.
    PutOrder(Order),
    DeleteOrder {
        order: String,
    },
    /// Inserts a document with a generated id. `name` is unique, and stands for the id in the checks.
    Review {
        customer: String,
        name: String,
    },
    Reviews {
        customer: String,
    },
    ByEmail {
        email: String,
    },
    History {
        customer: String,
    },
    Inventory {
        product: String,
    },
    /// Listings use no index, so they show documents that an index has lost.
    ListCustomers,
    ListOrders,
}

impl Action {
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::AddProduct { .. } => "add_product",
            Self::RenameProduct { .. } => "rename_product",
            Self::SignUp { .. } => "sign_up",
            Self::ChangeEmail { .. } => "change_email",
            Self::DeleteCustomer { .. } => "delete_customer",
            Self::Buy(_) => "buy",
            Self::PutOrder(_) => "put_order",
            Self::DeleteOrder { .. } => "delete_order",
            Self::Review { .. } => "review",
            Self::Reviews { .. } => "reviews",
            Self::ByEmail { .. } => "by_email",
            Self::History { .. } => "history",
            Self::Inventory { .. } => "inventory",
            Self::ListCustomers => "list_customers",
            Self::ListOrders => "list_orders",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub id: String,
    pub customer: String,
    pub product: String,
    /// Unique for each write.
    pub placed: u64,
}

/// A document in a response, with its included relations.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Item {
    Customer {
        id: String,
        email: String,
    },
    Product {
        id: String,
        stock: i64,
        #[serde(default)]
        orders: Vec<Item>,
    },
    Order {
        #[serde(flatten)]
        order: Order,
        #[serde(default)]
        gift: bool,
        buyer: Option<Box<Item>>,
        item: Option<Box<Item>>,
        /// Only in a listing.
        listed_revision: Option<String>,
    },
    Review {
        customer: String,
        name: String,
    },
}

impl Item {
    #[must_use]
    pub fn id(&self) -> &str {
        match self {
            Self::Customer { id, .. } | Self::Product { id, .. } => id,
            Self::Order { order, .. } => &order.id,
            Self::Review { name, .. } => name,
        }
    }
}

/// One request, with its retries if the client makes any. Times are nanoseconds since the start of the run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Call {
    /// Calls of different generations share no document and no email.
    pub generation: u64,
    /// The index of the backend that got the request, unless that was removed.
    pub node: usize,
    pub begin: u64,
    pub end: u64,
    pub action: Action,
    /// [`Outcome::Conflict`] stands for every refusal that depends on the data.
    pub outcome: Outcome,
    /// Why it did not succeed, or why its response cannot be parsed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The revision that a successful write returned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// The response of a successful read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub items: Option<Vec<Item>>,
}

impl Call {
    /// The returned documents and the included ones.
    #[must_use]
    pub fn documents(&self) -> Vec<&Item> {
        let mut pending: Vec<&Item> = self.items.iter().flatten().collect();
        let mut documents = Vec::new();
        while let Some(document) = pending.pop() {
            match document {
                Item::Customer { .. } | Item::Review { .. } => {}
                Item::Product { orders, .. } => pending.extend(orders),
                Item::Order { buyer, item, .. } => pending.extend(buyer.iter().chain(item).map(Box::as_ref)),
            }
            documents.push(document);
        }
        documents
    }
}
