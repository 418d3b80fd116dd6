//! The admin operations on rebalancing.

mod spreading;
mod status;

use std::time::Duration;

use jiff::Timestamp;
use pliantdb_cluster::meta::{MIN_SHARD_SIZE, MetaCommand, Permit, RebalanceCommand, ReshardCommand};
use pliantdb_core::admin::rebalance as admin;

use super::changes::{AdminResult, from_change, invalid};
use super::{AdminError, Cluster};

/// How long a request waits for this node to catch up with the meta leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

impl Cluster {
    pub(crate) async fn rebalance_status(&self) -> AdminResult<admin::RebalanceStatus> {
        let progress = self.member.rebalance_progress().await;
        let progress = progress.map_err(|error| AdminError::Unavailable(error.to_string()))?;
        self.wait_until_applied(progress.applied).await;
        Ok(status::status(&*self.meta()?, &progress))
    }

    /// Whether an operator sets the permits.
    pub(crate) fn is_managed(&self) -> bool {
        self.meta().is_ok_and(|meta| meta.is_managed())
    }

    pub(crate) fn spreading_warnings(&self, status: &admin::RebalanceStatus) -> Vec<String> {
        self.meta()
            .map(|meta| spreading::warnings(&meta, status))
            .unwrap_or_default()
    }

    /// Changes the settings that the patch names.
    pub(crate) async fn configure_rebalancing(
        &self,
        patch: admin::SettingsPatch,
    ) -> AdminResult<admin::Settings> {
        // The shard size is a separate command, so it is checked before anything changes.
        if let Some(bytes) = patch.shard_size
            && bytes < MIN_SHARD_SIZE
        {
            let hint = format!("shardSize is {bytes} bytes; choose at least {MIN_SHARD_SIZE} (64Ki)");
            return Err(invalid("shardSize", &bytes.to_string(), hint));
        }
        let command = RebalanceCommand::Configure {
            approval: patch.approval,
            bandwidth: patch.bandwidth,
            max_concurrent_moves: patch.max_concurrent_moves,
            repair_delay_seconds: patch.repair_delay_seconds,
        };
        self.change_rebalancing(command).await?;
        if let Some(bytes) = patch.shard_size {
            self.reshard(ReshardCommand::SetShardSize(bytes)).await?;
        }
        Ok(status::settings(&*self.meta()?))
    }

    /// Replaces or revokes the permit of the current plan.
    pub(crate) async fn set_permit(&self, plan: u64, permit: Option<admin::Permit>) -> AdminResult {
        let permit = permit.as_ref().map(parse_permit).transpose()?;
        self.change_rebalancing(RebalanceCommand::SetPermit { plan, permit })
            .await
    }

    /// Stops the current plan until it gets a new permit.
    pub(crate) async fn cancel_plan(&self, plan: u64) -> AdminResult {
        self.change_rebalancing(RebalanceCommand::Cancel { plan }).await
    }

    /// Makes a change, and waits until this node has applied it.
    pub(super) async fn change_rebalancing(&self, command: RebalanceCommand) -> AdminResult {
        self.change_and_apply(MetaCommand::Rebalance(command))
            .await
            .map(drop)
    }

    /// Returns the meta log index at which the change is visible.
    pub(super) async fn change_and_apply(&self, command: MetaCommand) -> AdminResult<u64> {
        let meta = self.meta_for(&command)?;
        let changed = self.member.change_with_index(command).await;
        let (_, index) = changed.map_err(|error| from_change(error, &meta))?;
        self.wait_until_applied(index).await;
        Ok(index)
    }

    async fn wait_until_applied(&self, index: u64) {
        let mut known = self.member.handle().meta_view();
        // After a timeout, the response is merely less fresh.
        let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, known.wait_for(|known| known.applied >= index)).await;
    }
}

fn parse_permit(permit: &admin::Permit) -> AdminResult<Permit> {
    let time = |field: &'static str, text: &Option<String>| {
        let Some(text) = text else { return Ok(None) };
        let parsed = text
            .parse::<Timestamp>()
            .ok()
            .and_then(|time| u64::try_from(time.as_millisecond()).ok());
        let shown = pliantdb_core::shorten(text);
        let message = format!("{field} is {shown:?}; write a time in RFC 3339, such as 2027-01-02T03:00:00Z");
        parsed.map(Some).ok_or_else(|| invalid(field, &shown, message))
    };
    let parsed = Permit {
        not_before_ms: time("notBefore", &permit.not_before)?,
        start_cutoff_ms: time("startCutoff", &permit.start_cutoff)?,
        closes_ms: time("closes", &permit.closes)?,
    };
    let ends = [
        ("closes", parsed.closes_ms, &permit.closes),
        ("startCutoff", parsed.start_cutoff_ms, &permit.start_cutoff),
    ];
    for (field, end_ms, text) in ends {
        if end_ms
            .zip(parsed.not_before_ms)
            .is_some_and(|(end, start)| end <= start)
        {
            let text = text.as_deref().unwrap_or_default();
            return Err(invalid(
                field,
                text,
                format!("{field} is {text}; choose a time after notBefore"),
            ));
        }
    }
    Ok(parsed)
}
