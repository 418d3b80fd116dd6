//! Says what a plan's splits will change for applications, and adds the warnings about spreading.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pliantdb_core::admin::rebalance::{MoveKind, RebalanceStatus};
use pliantdb_core::{Consistency, DatabaseName};
use tokio::time::timeout;

use crate::protocol::app::App;

/// The status must stay available while a database is not.
const SCHEMA_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn with_warnings(app: &Arc<App>, status: RebalanceStatus) -> RebalanceStatus {
    let moves = status.plan.iter().flat_map(|plan| &plan.moves);
    let first_splits = moves.filter(|planned| planned.kind == MoveKind::Split && planned.slots.is_none());
    let warnings: Vec<_> = first_splits.map(|split| warning(app, &split.database)).collect();
    let mut warnings: Vec<_> = join_all(warnings).await.into_iter().flatten().collect();
    warnings.extend(
        app.cluster
            .iter()
            .flat_map(|cluster| cluster.spreading_warnings(&status)),
    );
    RebalanceStatus { warnings, ..status }
}

async fn warning(app: &Arc<App>, name: &DatabaseName) -> Option<String> {
    let (dispatcher, database) = (app.dispatcher(), name.clone().into());
    let fetched = timeout(
        SCHEMA_TIMEOUT,
        dispatcher.declared_schema(&database, Consistency::default()),
    )
    .await;
    let Some(schema) = fetched
        .ok()
        .and_then(Result::ok)
        .or_else(|| dispatcher.cached_schema(name).map(Some))
    else {
        return Some(format!(
            "The endpoints of database {name} cannot be checked now, because it does not respond"
        ));
    };
    let endpoints: Vec<_> = schema?
        .endpoints_calling_every_shard()
        .iter()
        .map(ToString::to_string)
        .collect();
    (!endpoints.is_empty()).then(|| format!(
        "After its first split, these endpoints of database {name} will call every shard: {}. `pliant-node schema explain` \
         suggests shardBy where it helps, and maxShards: 1 keeps the database whole",
        endpoints.join(", ")
    ))
}
