//! Custom APIs.

use axum::extract::{RawQuery, Request};
use axum::response::Response;
use pliantdb_core::{Body, Request as DatabaseRequest, Response as DatabaseResponse};
use serde_json::{Map, Value};

use crate::limits::memory::Reservation;
use crate::protocol::http::Problem;
use crate::protocol::http::exchange::{Exchange, unexpected};
use crate::protocol::http::openapi::OpenApiRouter;
use crate::protocol::http::openapi::schema::AnyJson;
use crate::protocol::http::request::{body, parameters};

pub(crate) fn routes() -> OpenApiRouter {
    let mut api = OpenApiRouter::new("apis");
    api.get("/api/{name}", call_by_query, "callDefaultApiByQuery")
        .summary("Calls a custom API of the database `default`. The query parameters are the fields of the request.")
        .ok::<AnyJson>()
        .errors(&[404, 422]);
    api.post("/api/{name}", call, "callDefaultApi")
        .summary("Calls a custom API of the database `default`.")
        .body::<AnyJson>()
        .ok::<AnyJson>()
        .errors(&[404, 422]);
    api.get("/api/{db}/{name}", call_by_query, "callApiByQuery")
        .summary("Calls a custom API. The query parameters are the fields of the request.")
        .ok::<AnyJson>()
        .errors(&[404, 422]);
    api.post("/api/{db}/{name}", call, "callApi")
        .summary("Calls a custom API.")
        .body::<AnyJson>()
        .ok::<AnyJson>()
        .errors(&[404, 422]);
    api
}

/// `POST /api/{db}/{name}`: the request is the body.
pub(crate) async fn call(exchange: Exchange, request: Request) -> Result<Response, Problem> {
    let (body, memory) = body::document(exchange.uploader(), request).await?;
    execute(&exchange, body, Some(memory)).await
}

/// `GET /api/{db}/{name}?field=value`: the query parameters are the fields of the request.
pub(crate) async fn call_by_query(exchange: Exchange, query: RawQuery) -> Result<Response, Problem> {
    let mut request = Map::new();
    for (name, value) in parameters::decode_all(query.0.as_deref())? {
        if request.contains_key(&name) {
            let detail = format!("the parameter {name} is given twice");
            return Err(Problem::invalid("query", &name, detail));
        }
        request.insert(name, parse_value(value));
    }
    let body = Body::of(&request).map_err(pliantdb_core::Error::invalid)?;
    execute(&exchange, body, None).await
}

/// Parses a parameter as a JSON number, boolean or quoted string. Anything else is taken as a plain string.
fn parse_value(value: String) -> Value {
    match serde_json::from_str(&value) {
        Ok(json @ (Value::Number(_) | Value::Bool(_) | Value::String(_))) => json,
        _ => Value::String(value),
    }
}

async fn execute(exchange: &Exchange, body: Body, memory: Option<Reservation>) -> Result<Response, Problem> {
    let (database, api) = (exchange.database()?, exchange.api()?);
    let request = DatabaseRequest::Call {
        api: api.clone(),
        body,
    };
    match exchange.write(database, request, memory).await? {
        DatabaseResponse::Called(Ok(output)) => exchange.json(output.into_bytes()),
        DatabaseResponse::Called(Err(error)) => {
            let detail = format!("the API {api} refused the request; see the field \"error\" for details");
            let error = error.read().unwrap_or(Value::Null);
            Err(
                Problem::unprocessable("api-refused", "The API refused the request", detail)
                    .with("api", api.as_str())
                    .with("error", error),
            )
        }
        _ => Err(unexpected()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn parses_numbers_and_booleans() {
        for (text, value) in [
            ("36", json!(36)),
            ("-1.5", json!(-1.5)),
            ("true", json!(true)),
            ("\"36\"", json!("36")),
            ("036", json!("036")),
            ("null", json!("null")),
            ("[1]", json!("[1]")),
            ("", json!("")),
        ] {
            assert_eq!(super::parse_value(text.to_owned()), value, "{text}");
        }
    }
}
