//! What the operator costs while nothing happens.

use std::time::Duration;

use load::Failure;
use tokio::time::{Instant, sleep};

use crate::audit::Audit;
use crate::figures::{Goal, tell, tell_memory};
use crate::operator::Operator;

/// Seconds within which the operator looks at every cluster once, whatever happens.
pub const CYCLE: u64 = 600;
/// How long what was begun takes to come to its end.
const CALM: Duration = Duration::from_secs(20);

/// Measures for so many seconds.
pub async fn run(operator: &Operator, audit: &mut Audit, seconds: u64) -> Result<(), Failure> {
    sleep(CALM).await;
    let process = operator.process();
    audit.take()?;
    let (began, cpu, reconciliations) = (Instant::now(), process.cpu()?, operator.reconciliations().await?);
    sleep(Duration::from_secs(seconds)).await;
    let minutes = began.elapsed().as_secs_f64() / 60.0;
    let (cpu, calls) = (process.cpu()? - cpu, audit.take()?);
    let reconciliations = operator.reconciliations().await? - reconciliations;
    tell_memory("at_rest_rss_mib", process.resident()?);
    tell_memory("largest_rss_mib", process.peak()?);
    tell("at_rest_cpu_s_per_min", &[cpu / minutes], Goal::None);
    tell(
        "at_rest_api_writes_per_min",
        &[calls.writes / minutes],
        Goal::AtMost(0.0),
    );
    tell("at_rest_api_reads_per_min", &[calls.reads / minutes], Goal::None);
    tell(
        "at_rest_reconciliations_per_min",
        &[reconciliations / minutes],
        Goal::None,
    );
    tell(
        "at_rest_api_reads_for_a_reconciliation",
        &[calls.reads / reconciliations],
        Goal::None,
    );
    Ok(())
}
