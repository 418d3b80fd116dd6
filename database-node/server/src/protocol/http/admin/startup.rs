//! The admin listener's routes during startup.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::header::RETRY_AFTER;
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::from_fn_with_state;
use axum::routing::{get, post};
use axum::{Extension, Router};
use pliantdb_core::access::{Action, Need, Resource};
use pliantdb_core::admin::Bootstrap;

use super::cluster::{audited, require_admin};
use super::health;
use crate::access::{Access, Caller};
use crate::cluster::admin::AdminError;
use crate::cluster::startup_progress::{Stage, StartupProgress};
use crate::config::{SEED_HINT, parse_seed};
use crate::protocol::http::Problem;
use crate::protocol::http::middleware::auth;
use crate::protocol::http::request::body;
use crate::protocol::http::response::problem;
use crate::protocol::http::routes::accounts::read_body;

/// How long a client may take to send the body of a bootstrap instruction.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn router(access: Access) -> Router<Arc<StartupProgress>> {
    let cluster = Router::new()
        .route("/admin/v1/cluster", get(status))
        .route("/admin/v1/cluster/bootstrap", post(bootstrap))
        .layer(from_fn_with_state(access, auth::authenticate));
    Router::new()
        .route("/healthz", get(health::alive))
        .route("/readyz", get(ready))
        .merge(cluster)
        .method_not_allowed_fallback(problem::method_not_allowed)
        .fallback(fallback)
}

/// `GET /readyz`
async fn ready(State(startup): State<Arc<StartupProgress>>) -> Problem {
    health::not_ready(startup.stage().to_string())
}

/// The fallback for routes that need the databases.
async fn fallback(State(startup): State<Arc<StartupProgress>>) -> Problem {
    still_starting(&startup.stage())
}

/// `GET /admin/v1/cluster`
async fn status(
    State(startup): State<Arc<StartupProgress>>,
    Extension(caller): Extension<Caller>,
) -> Result<Problem, Problem> {
    caller.check_need(&Need::Action(Action::Monitor, Resource::Server))?;
    Ok(match startup.stage() {
        stage @ Stage::Awaiting { has_databases } => Problem::new(
            StatusCode::CONFLICT,
            "awaits-formation",
            "The node is waiting for a bootstrap instruction",
            stage.to_string(),
        )
        .with("hasDatabases", has_databases),
        stage => still_starting(&stage),
    })
}

/// `POST /admin/v1/cluster/bootstrap`
async fn bootstrap(
    State(startup): State<Arc<StartupProgress>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<StatusCode, Problem> {
    require_admin(&caller)?;
    let stage = startup.stage();
    if stage == Stage::Opening {
        return Err(still_starting(&stage));
    }
    let instruction = match read_body(&body::small_document(request, BODY_TIMEOUT).await?)? {
        Bootstrap::NewCluster => Bootstrap::NewCluster,
        // A join without seed nodes must not turn into bootstrapping a second cluster.
        Bootstrap::Join(seeds) if seeds.is_empty() => return Err(Problem::invalid("join", "[]", SEED_HINT)),
        Bootstrap::Join(seeds) => {
            let invalid = |value: &String| Problem::invalid("join", value, SEED_HINT);
            let seeds = seeds
                .iter()
                .map(|value| parse_seed(value).ok_or_else(|| invalid(value)));
            Bootstrap::Join(seeds.collect::<Result<_, _>>()?)
        }
    };
    let action = match instruction {
        Bootstrap::NewCluster => "bootstrap cluster",
        Bootstrap::Join(_) => "join cluster",
    };
    let instructing = async { startup.instruct(instruction).map_err(refusal) };
    audited(&caller, action, None, instructing).await?;
    Ok(StatusCode::ACCEPTED)
}

/// Explains why a node in this stage refuses a bootstrap instruction.
fn refusal(stage: Stage) -> AdminError {
    AdminError::Refused(match stage {
        Stage::Awaiting { .. } => {
            "this node's data directory contains databases, which would be lost by joining a cluster: \
             bootstrap a cluster from it, or use an empty directory"
                .to_owned()
        }
        stage => format!("this node has already received a bootstrap instruction: {stage}"),
    })
}

fn still_starting(stage: &Stage) -> Problem {
    Problem::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "starting",
        "The server is starting",
        stage.to_string(),
    )
    .with_header(RETRY_AFTER, HeaderValue::from_static("1"))
}
