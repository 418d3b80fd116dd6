//! Sends actions over HTTP.

use std::io::ErrorKind;

use serde_json::{Value, json};
use ureq::Timeout;

use super::INITIAL_STOCK;
use super::generator::Generation;
use super::history::{Action, Call, Item, Order};
use super::workload::Workload;
use crate::Outcome;
use crate::http::HttpResponse;

impl Workload {
    /// Sends the action to a node, modulo the number of nodes, and records the call.
    pub(super) fn call(&self, node: usize, generation: Generation, action: &Action) -> Call {
        let (method, path, body) = request(self.config.database, generation, action);
        let body = body.as_ref().map(Value::to_string).unwrap_or_default();
        let if_absent = matches!(action, Action::AddProduct { .. }).then_some(("If-None-Match", "*"));
        let begin = self.recorder.now();
        let result = self
            .balancer
            .send_to(node, method, &path, if_absent.as_slice(), &body);
        let mut call = Call {
            generation: generation.0,
            node: node % self.balancer.backend_count(),
            begin,
            end: self.recorder.now(),
            action: action.clone(),
            outcome: Outcome::Ok,
            reason: String::new(),
            revision: None,
            items: None,
        };
        match interpret(result) {
            Ok(json) if method == "GET" => match parse_items(&json) {
                Ok(items) => call.items = Some(items),
                Err(error) => call.reason = format!("cannot parse the response: {error}: {json}"),
            },
            Ok(json) if method == "PUT" => call.revision = json["revision"].as_str().map(str::to_owned),
            Ok(_) => {}
            Err(failure) => (call.outcome, call.reason) = failure,
        }
        self.recorder.record(&call);
        call
    }
}

/// Returns the body of a successful response, or the outcome and its reason.
pub(super) fn interpret(result: Result<HttpResponse, ureq::Error>) -> Result<Value, (Outcome, String)> {
    let response = result.map_err(|error| {
        let outcome = match &error {
            ureq::Error::ConnectionFailed | ureq::Error::Timeout(Timeout::Connect) => Outcome::Failed,
            ureq::Error::Io(cause) if cause.kind() == ErrorKind::ConnectionRefused => Outcome::Failed,
            _ => Outcome::Unknown,
        };
        (outcome, error.to_string())
    })?;
    let (status, json) = (
        response.status,
        serde_json::from_str::<Value>(&response.body).unwrap_or_default(),
    );
    if (200..300).contains(&status) {
        return Ok(json);
    }
    let [kind, detail] = ["type", "detail"].map(|name| json[name].as_str().unwrap_or_default());
    let kind = kind.rsplit('/').next().unwrap_or_default();
    Err((classify(status, kind), format!("{status} {kind}: {detail}")))
}

/// Classifies an error according to `docs/develop/http-api.md`.
fn classify(status: u16, kind: &str) -> Outcome {
    match (status, kind) {
        (404, "unknown-document")
        | (409, "no-match" | "not-unique" | "still-referenced")
        | (412, _)
        | (422, "unfit-document") => Outcome::Conflict,
        (409, "request-expired") => Outcome::Unknown,
        (400..500 | 503 | 507, _) | (504, "timed-out") => Outcome::Failed,
        _ => Outcome::Unknown,
    }
}

/// The method, the path and the body.
fn request(database: &str, generation: Generation, action: &Action) -> (&'static str, String, Option<Value>) {
    let endpoint = format!("/api/{database}/{}", action.name());
    let document = |method: &'static str, collection: &str, id: &str, body: Option<Value>| {
        (method, format!("/v1/{database}/{collection}/{id}"), body)
    };
    let write = |body: Value| ("POST", endpoint.clone(), Some(body));
    let read = |name: &str, value: &str| ("GET", format!("{endpoint}?{name}={value}"), None);
    let prefix = generation.prefix();
    let list = |collection: &str| {
        (
            "GET",
            format!("/v1/{database}/{collection}?limit=1000&prefix={prefix}"),
            None,
        )
    };
    match action {
        Action::AddProduct { product } => document(
            "PUT",
            "products",
            product,
            Some(json!({ "stock": INITIAL_STOCK })),
        ),
        Action::RenameProduct { product } => {
            document("PATCH", "products", product, Some(json!({ "name": "renamed" })))
        }
        Action::SignUp { customer, email } => write(json!({ "customer": customer, "email": email })),
        Action::ChangeEmail { customer, email } => {
            document("PATCH", "customers", customer, Some(json!({ "email": email })))
        }
        Action::DeleteCustomer { customer } => document("DELETE", "customers", customer, None),
        Action::Buy(Order {
            id,
            customer,
            product,
            placed,
        }) => write(json!({ "order": id, "customer": customer, "product": product, "placed": placed })),
        Action::PutOrder(Order {
            id,
            customer,
            product,
            placed,
        }) => {
            let body = json!({ "customer": customer, "product": product, "placed": placed, "gift": true });
            document("PUT", "orders", id, Some(body))
        }
        Action::DeleteOrder { order } => document("DELETE", "orders", order, None),
        Action::Review { customer, name } => write(json!({ "customer": customer, "name": name })),
        Action::ByEmail { email } => read("email", email),
        Action::History { customer } | Action::Reviews { customer } => read("customer", customer),
        Action::Inventory { product } => read("product", product),
        Action::ListCustomers => list("customers"),
        Action::ListOrders => list("orders"),
    }
}

/// Parses the response of an endpoint or a listing.
fn parse_items(json: &Value) -> Result<Vec<Item>, serde_json::Error> {
    let Some(documents) = json["documents"].as_array() else {
        return serde_json::from_value(json["items"].clone());
    };
    let item = |document: &Value| {
        let mut fields = document["body"].as_object().cloned().unwrap_or_default();
        fields.insert("id".to_owned(), document["id"].clone());
        fields.insert("listed_revision".to_owned(), document["revision"].clone());
        serde_json::from_value(fields.into())
    };
    documents.iter().map(item).collect()
}
