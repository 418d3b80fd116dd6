//! A client without retries. Each request opens a new connection through the Service.

use e2e::{Database, Output, run_with_input};
use serde_json::Value;

use super::elements;

#[derive(Clone)]
pub struct Client {
    address: String,
    token: String,
}

impl Client {
    pub fn new(cluster: &Database<'_>) -> Self {
        Self {
            address: cluster.address(),
            token: cluster.token(),
        }
    }

    /// `path` starts at the root. A null `body` is omitted.
    pub fn send(&self, method: &str, path: &str, body: &Value) -> Output {
        let mut curl =
            Database::curl_command(&self.address, &self.token, &["-X", method], &format!("..{path}"));
        if !body.is_null() {
            curl.args(["--json", "@-"]);
        }
        run_with_input(&mut curl, &body.to_string())
    }

    /// All documents of a collection, each with its `id` and `body`.
    pub fn list(&self, collection: &str) -> Vec<Value> {
        let (mut all, mut after) = (Vec::new(), String::new());
        loop {
            let path = format!("/v1/shop/{collection}?limit=1000{after}");
            let page = self.send("GET", &path, &Value::Null).json();
            all.extend_from_slice(elements(&page["documents"]));
            match page["next"].as_str() {
                Some(next) => after = format!("&after={next}"),
                None => return all,
            }
        }
    }
}
