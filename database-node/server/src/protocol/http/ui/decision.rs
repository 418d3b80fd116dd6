//! The dashboard's route for decisions about the plan. `kubectl pliant dashboard` serves it instead, for the operations of a
//! PliantCluster, and first asks the node whether the caller may decide.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use jiff::Timestamp;
use pliantdb_core::admin::rebalance::Permit;
use serde::Deserialize;

use crate::access::Caller;
use crate::cluster::admin::AdminError;
use crate::protocol::app::App;
use crate::protocol::http::Problem;
use crate::protocol::http::admin::cluster::{audited, cluster, require_admin};
use crate::protocol::http::routes::accounts::read;

#[derive(Deserialize)]
struct Decision {
    /// The id of the plan.
    operation: String,
    #[serde(flatten)]
    action: Action,
}

#[derive(Deserialize)]
#[serde(tag = "action", rename_all = "lowercase")]
enum Action {
    Approve,
    Defer { until: Timestamp },
    Cancel,
}

pub(super) async fn authorize(Extension(caller): Extension<Caller>) -> Result<StatusCode, Problem> {
    require_admin(&caller)?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn decide(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<StatusCode, Problem> {
    require_admin(&caller)?;
    let (cluster, Decision { operation, action }) = (cluster(&app)?, read(&app, request).await?);
    if cluster.is_managed() {
        let message = "the operator would undo this decision; make it in `kubectl pliant dashboard`, or with `kubectl pliant approve`, \
                       `defer` or `cancel`";
        return Err(AdminError::Refused(message.to_owned()).into());
    }
    let plan = operation
        .parse()
        .map_err(|_| Problem::invalid("operation", &operation, "it must be the number of a plan"))?;
    let not_before = match action {
        Action::Approve => None,
        Action::Defer { until } if until > Timestamp::now() => Some(until.to_string()),
        Action::Defer { until } => {
            return Err(Problem::invalid(
                "until",
                &until.to_string(),
                "choose a time in the future",
            ));
        }
        Action::Cancel => {
            audited(&caller, "cancel rebalance", None, cluster.cancel_plan(plan)).await?;
            return Ok(StatusCode::NO_CONTENT);
        }
    };
    let permit = Permit {
        not_before,
        ..Permit::default()
    };
    audited(
        &caller,
        "permit rebalance",
        None,
        cluster.set_permit(plan, Some(permit)),
    )
    .await?;
    Ok(StatusCode::NO_CONTENT)
}
