//! Reports a database's shard map, and hints for routing, to clients.

use pliantdb_core::access::{Action, Need, Resource};
use pliantdb_core::protocol::{DatabaseHandle, Reply, RouteHint, RouteQuery};
use pliantdb_core::{Body, Consistency, Error, Response};
use pliantdb_query::Parameters;

use super::endpoints::EndpointRequest;
use super::{Dispatcher, Outcome};
use crate::access::Caller;

impl Dispatcher {
    /// Serves [`pliantdb_core::protocol::SHARDS_API`] to a caller with any permission in the database.
    pub(super) async fn call_shards(
        &self,
        caller: &Caller,
        database: &DatabaseHandle,
        body: &Body,
    ) -> Result<Outcome, Error> {
        caller.check_need(&Need::Any(&database.name))?;
        let shards = match self.databases.cluster_node() {
            Some(node) => node.shard_leaders(database, body.as_str() == "true").await?,
            None => None,
        };
        let shards = Body::of(&shards).map_err(Error::invalid)?;
        Ok(Reply::Response(Response::Called(Ok(shards))).into())
    }

    /// Serves [`pliantdb_core::protocol::ROUTE_API`]. A caller learns only about what it may use.
    pub(super) async fn call_route(
        &self,
        caller: &Caller,
        database: &DatabaseHandle,
        body: &Body,
    ) -> Result<Outcome, Error> {
        let query = body
            .read()
            .map_err(|error| Error::Invalid(format!("the request is not a route query: {error}")))?;
        // Any failure is the same as no hint, so that this reveals no database.
        let schema = self
            .declared_schema(database, Consistency::default())
            .await
            .ok()
            .flatten();
        let hint = match (query, &schema) {
            (RouteQuery::Endpoint { name, parameters }, Some(_)) if !self.has_custom_api(name.as_str()) => {
                let given = Parameters {
                    text: Vec::new(),
                    json: Some(parameters.clone()),
                };
                let request = EndpointRequest::new(database.clone(), vec![name.to_string()], given);
                // It does not count against the endpoint's rate limit.
                let checked = self
                    .check_call(caller, &request, schema.as_ref(), &mut true)
                    .await
                    .ok();
                let direct = checked.filter(|(_, endpoint, _)| !endpoint.definition().is_queued());
                direct.map(|(schema, _, call)| {
                    let key = schema.shard_key(&call);
                    let key = key
                        .as_ref()
                        .map(|(key, is_prefixed)| (key.as_slice(), *is_prefixed));
                    RouteHint::infer(call.is_write(), &parameters, key)
                })
            }
            (RouteQuery::Collection(name), Some(schema)) => {
                let may =
                    |action| caller.may(&Need::Action(action, Resource::Collection(&database.name, &name)));
                (may(Action::Read) || may(Action::Write)).then(|| RouteHint {
                    is_prefixed: schema.shard_field(&name).is_some(),
                    ..RouteHint::default()
                })
            }
            _ => None,
        };
        let hint = Body::of(&hint).map_err(Error::invalid)?;
        Ok(Reply::Response(Response::Called(Ok(hint))).into())
    }
}
