//! What the admin listener answers before the server serves.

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

use super::accounts::read_body;
use super::cluster::{may_change, recorded};
use super::{Problem, auth, body, health, problem};
use crate::access::{Access, Caller};
use crate::cluster::AdminError;
use crate::config::{SEED, seed};
use crate::starting::{Stage, Starting};

/// How long a client may take to send how the node becomes part of a cluster.
const PATIENCE: Duration = Duration::from_secs(10);

/// The routes.
pub(super) fn router(access: Access) -> Router<Arc<Starting>> {
    let cluster = Router::new()
        .route("/admin/v1/cluster", get(status))
        .route("/admin/v1/cluster/formation", post(form))
        .layer(from_fn_with_state(access, auth::identify));
    Router::new()
        .route("/healthz", get(health::alive))
        .route("/readyz", get(ready))
        .merge(cluster)
        .method_not_allowed_fallback(problem::method_not_allowed)
        .fallback(anything)
}

/// `GET /readyz`
async fn ready(State(starting): State<Arc<Starting>>) -> Problem {
    health::not_ready(starting.stage().to_string())
}

/// Whatever needs the databases.
async fn anything(State(starting): State<Arc<Starting>>) -> Problem {
    not_yet(&starting.stage())
}

/// `GET /admin/v1/cluster`
async fn status(
    State(starting): State<Arc<Starting>>,
    Extension(caller): Extension<Caller>,
) -> Result<Problem, Problem> {
    caller.check_need(&Need::Action(Action::Monitor, Resource::Server))?;
    Ok(match starting.stage() {
        stage @ Stage::Awaiting { has_databases } => {
            let title = "The node waits to be told how it becomes part of a cluster";
            Problem::new(StatusCode::CONFLICT, "awaits-formation", title, stage.to_string())
                .with("hasDatabases", has_databases)
        }
        stage => not_yet(&stage),
    })
}

/// `POST /admin/v1/cluster/formation`
async fn form(
    State(starting): State<Arc<Starting>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<StatusCode, Problem> {
    may_change(&caller)?;
    let stage = starting.stage();
    if stage == Stage::Opening {
        return Err(not_yet(&stage));
    }
    let formation = match read_body(&body::small_document(request, PATIENCE).await?)? {
        Bootstrap::Found => Bootstrap::Found,
        // To nobody: that would be another cluster.
        Bootstrap::Join(seeds) if seeds.is_empty() => return Err(Problem::invalid("join", "[]", SEED)),
        Bootstrap::Join(seeds) => {
            let wrong = |value: &String| Problem::invalid("join", value, SEED);
            let seeds = seeds.iter().map(|value| seed(value).ok_or_else(|| wrong(value)));
            Bootstrap::Join(seeds.collect::<Result<_, _>>()?)
        }
    };
    let action = match formation {
        Bootstrap::Found => "found cluster",
        Bootstrap::Join(_) => "join cluster",
    };
    let telling = async { starting.tell(formation).map_err(refusal) };
    recorded(&caller, action, None, telling).await?;
    Ok(StatusCode::ACCEPTED)
}

/// Why a node in this stage is not told how it becomes part of a cluster.
fn refusal(stage: Stage) -> AdminError {
    AdminError::Refused(match stage {
        Stage::Awaiting { .. } => {
            "the directory of this node has databases, which would be lost if it joined a cluster: let it found one, or give \
             it an empty directory"
                .to_owned()
        }
        stage => format!("this node knows already what it does: {stage}"),
    })
}

fn not_yet(stage: &Stage) -> Problem {
    let title = "The server is starting";
    Problem::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "starting",
        title,
        stage.to_string(),
    )
    .with_header(RETRY_AFTER, HeaderValue::from_static("1"))
}
