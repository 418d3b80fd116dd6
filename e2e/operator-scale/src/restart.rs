//! What an operator costs that finds all clusters there when it starts.

use std::time::Duration;

use load::Failure;
use tokio::time::{sleep, timeout};

use crate::figures::tell_memory;
use crate::operator::Operator;

/// For the lease of the one before to run out, and for a look at each cluster.
const PATIENCE: Duration = Duration::from_secs(300);

/// Measures until it has reconciled as often as there are clusters.
pub async fn run(operator: &Operator, clusters: u64) -> Result<(), Failure> {
    let looking = async {
        // At first it does not listen.
        while operator.reconciliations().await.unwrap_or(0.0) < clusters as f64 {
            sleep(Duration::from_secs(1)).await;
        }
    };
    timeout(PATIENCE, looking)
        .await
        .map_err(|_| format!("a new operator has not looked at {clusters} clusters within {PATIENCE:?}"))?;
    tell_memory("restarted_largest_rss_mib", operator.process().peak()?);
    Ok(())
}
