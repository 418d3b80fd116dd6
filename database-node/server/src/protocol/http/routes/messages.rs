//! Publishing messages, and subscribing with server-sent events.

use std::sync::Arc;

use axum::Json;
use axum::extract::{RawQuery, Request};
use axum::response::{IntoResponse, Response};
use pliantdb_core::{Error, Message, Request as DatabaseRequest, Response as DatabaseResponse, TopicPattern};
use serde_json::json;

use crate::dispatch::Subscription;
use crate::protocol::connections;
use crate::protocol::http::Problem;
use crate::protocol::http::exchange::{Exchange, unexpected};
use crate::protocol::http::request::body;
use crate::protocol::http::request::parameters::{Parameters, parse};
use crate::protocol::http::response::events::{self, KEEP_ALIVE, Next};

/// Per subscription.
const MAX_PATTERNS: usize = 100;

/// `POST /v1/{db}/_topics/{topic}`: the message is the body.
pub(crate) async fn publish(exchange: Exchange, request: Request) -> Result<Response, Problem> {
    let (database, topic) = (exchange.database()?, exchange.topic()?);
    let (payload, memory) = body::document(exchange.uploader(), request).await?;
    let message = Message { topic, payload };
    let request = DatabaseRequest::Publish(message);
    match exchange.write(database, request, Some(memory)).await? {
        DatabaseResponse::Count(receivers) => Ok(Json(json!({ "receivers": receivers })).into_response()),
        _ => Err(unexpected()),
    }
}

/// `GET /v1/{db}/_subscribe?topic=…&topic=…`
pub(crate) async fn subscribe(exchange: Exchange, query: RawQuery) -> Result<Response, Problem> {
    let database = exchange.database()?;
    let patterns = Parameters::read_repeated(query, &["topic"])?.all();
    let patterns: Vec<TopicPattern> = patterns
        .map(|pattern| parse("topic", pattern))
        .collect::<Result<_, _>>()?;
    if patterns.is_empty() || patterns.len() > MAX_PATTERNS {
        let detail = format!(
            "give 1 to {MAX_PATTERNS} topics or topic patterns, such as ?topic=orders.*&topic=users.**"
        );
        return Err(Problem::invalid(
            "topic",
            &format!("{} of them", patterns.len()),
            detail,
        ));
    }
    let dispatcher = exchange.app.dispatcher();
    let subscribing = dispatcher.subscribe(&exchange.caller, database, patterns);
    let subscription = exchange.track("subscribe").observe(subscribing).await?;
    Ok(events::respond(
        Arc::clone(&exchange.app),
        subscription,
        |subscription| {
            Box::pin(async move {
                let next = next(&subscription).await;
                (next, subscription)
            })
        },
    ))
}

async fn next(subscription: &Subscription) -> Next {
    let Ok(message) = tokio::time::timeout(KEEP_ALIVE, subscription.receive()).await else {
        return Next::Event(": keep-alive\n\n".into());
    };
    match subscription.reserve(message).await {
        Ok((Message { topic, payload }, memory)) => {
            let data = format!("{{\"topic\":{},\"payload\":{}}}", json!(topic), payload.as_str());
            let event = events::event("message", None, &data);
            Next::Event(Arc::new(memory).attach(event, connections::disconnect().as_ref()))
        }
        Err(Error::Lagged(dropped)) => {
            let data = json!({ "dropped": dropped }).to_string();
            Next::Event(events::event("lagged", None, &data).into())
        }
        Err(error) => Next::Last(events::end(&error.to_string())),
    }
}
