//! Hints by which clients route the calls of endpoints, and the documents of collections with `shardBy`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{ApiName, Body, CollectionName};

/// A built-in API that takes a [`RouteQuery`] and returns a [`RouteHint`], or `null` if it has none.
pub const ROUTE_API: &str = "pliantdb.route";

/// What a client wants to route.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RouteQuery {
    /// A call, which the server checks but does not run.
    Endpoint {
        /// The endpoint.
        name: ApiName,
        /// A JSON object.
        parameters: Body,
    },
    /// The documents of a collection.
    Collection(CollectionName),
}

/// Where such requests are best sent. It is only a hint, because every node forwards requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RouteHint {
    /// Whether the endpoint writes.
    pub writes: bool,
    /// The endpoint's parameter that decides its shard.
    pub parameter: Option<String>,
    /// Whether only the part of that value, or of a document's ID, before a colon counts.
    pub is_prefixed: bool,
}

impl RouteHint {
    /// The hint for an endpoint, given the parameters of one call and the shard key that they lead to.
    #[must_use]
    pub fn infer(writes: bool, parameters: &Body, shard_key: Option<(&[u8], bool)>) -> Self {
        let mut hint = Self {
            writes,
            parameter: None,
            is_prefixed: shard_key.is_some_and(|(_, is_prefixed)| is_prefixed),
        };
        let is_key = |value: &RawValue| {
            let value = serde_json::from_str::<String>(value.get()).ok();
            value
                .zip(shard_key)
                .is_some_and(|(value, (key, _))| hint.key_of(value.as_bytes()) == key)
        };
        let mut members = members(parameters).into_iter();
        hint.parameter = members.find(|(_, value)| is_key(value)).map(|(name, _)| name);
        hint
    }

    /// The shard key of a value or an ID.
    #[must_use]
    pub fn key_of<'v>(&self, value: &'v [u8]) -> &'v [u8] {
        let prefix = value.split(|byte| *byte == b':').next();
        prefix.filter(|_| self.is_prefixed).unwrap_or(value)
    }

    /// The shard key of a call.
    #[must_use]
    pub fn key_of_call(&self, parameters: &Body) -> Option<Vec<u8>> {
        let name = self.parameter.as_ref()?;
        let value: String = serde_json::from_str(members(parameters).get(name)?.get()).ok()?;
        Some(self.key_of(value.as_bytes()).to_vec())
    }
}

fn members(parameters: &Body) -> BTreeMap<String, &RawValue> {
    serde_json::from_str(parameters.as_str()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn hint_from_one_call_routes_the_others() {
        let key = |shard_key| {
            let first = Body::of(&json!({"count": 7, "order": "c1:5", "product": "p1"})).unwrap();
            let second = Body::of(&json!({"order": "c2:6", "product": "p:2"})).unwrap();
            RouteHint::infer(true, &first, shard_key).key_of_call(&second)
        };
        assert_eq!(key(Some((b"p1", false))).unwrap(), b"p:2");
        assert_eq!(key(Some((b"c1", true))).unwrap(), b"c2");
        assert_eq!([key(Some((b"c1", false))), key(None)], [None, None]);
    }
}
