//! `spec.rebalance` in the nodes' terms. Pure.

use pliant_crds::PliantClusterSpec;
use pliantdb_core::admin::rebalance::{
    AUTOMATIC_BANDWIDTH, AUTOMATIC_MOVES, Approval, Settings, SettingsPatch,
};

use crate::controllers::cluster::validate::FieldError;

/// Validates `spec.rebalance` and returns the settings that the nodes should have.
///
/// # Errors
/// Every invalid field.
pub fn read(spec: &PliantClusterSpec) -> Result<Settings, Vec<FieldError>> {
    let given = spec.rebalance.clone().unwrap_or_default();
    let bandwidth = given.bandwidth.map_or(Ok(AUTOMATIC_BANDWIDTH), |bandwidth| match bandwidth.milli() {
        Ok(milli) if milli >= 1_024_000 => Ok(u64::try_from(milli / 1_000).unwrap_or(u64::MAX)),
        Ok(_) => Err(format!(
            "{bandwidth} must be at least 1Ki (bytes per second); to stop rebalancing, set approval to Manual"
        )),
        Err(error) => Err(error.to_string()),
    });
    let moves = given
        .max_concurrent_moves
        .map_or(Ok(AUTOMATIC_MOVES), |moves| match u32::try_from(moves) {
            Ok(moves @ 1..=64) => Ok(moves),
            _ => Err(format!("{moves} must be from 1 to 64")),
        });
    let delay = match given.repair_delay.seconds() {
        Ok(seconds @ 10..) => Ok(seconds),
        Ok(_) => Err(format!("{} must be at least 10s", given.repair_delay)),
        Err(error) => Err(error.to_string()),
    };
    let shard_size = match given.shard_size.milli() {
        Ok(milli) if milli >= 65_536_000 => Ok(u64::try_from(milli / 1_000).unwrap_or(u64::MAX)),
        Ok(_) => Err(format!("{} must be at least 64Ki", given.shard_size)),
        Err(error) => Err(error.to_string()),
    };
    match (bandwidth, moves, delay, shard_size) {
        (Ok(bandwidth), Ok(max_concurrent_moves), Ok(repair_delay_seconds), Ok(shard_size)) => Ok(Settings {
            // The spec's approval decides whether the operator sends a permit. The nodes always need one.
            approval: Approval::Manual,
            bandwidth,
            max_concurrent_moves,
            repair_delay_seconds,
            shard_size: Some(shard_size),
        }),
        (bandwidth, moves, delay, shard_size) => {
            let fields = [
                ("bandwidth", bandwidth.err()),
                ("maxConcurrentMoves", moves.err()),
                ("repairDelay", delay.err()),
                ("shardSize", shard_size.err()),
            ];
            let errors = fields.into_iter().filter_map(|(field, problem)| {
                Some(FieldError {
                    field: format!("spec.rebalance.{field}"),
                    problem: problem?,
                })
            });
            Err(errors.collect())
        }
    }
}

/// The request that changes `current` into `desired`, if they differ.
pub(super) fn patch(desired: Settings, current: Settings) -> Option<SettingsPatch> {
    (desired != current).then_some(SettingsPatch {
        approval: Some(desired.approval),
        bandwidth: Some(desired.bandwidth),
        max_concurrent_moves: Some(desired.max_concurrent_moves),
        repair_delay_seconds: Some(desired.repair_delay_seconds),
        shard_size: desired.shard_size,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controllers::cluster::rebalance::samples;
    use serde_json::json;

    #[test]
    fn defaults_match_the_nodes_and_automatic_approval_stays_with_the_operator() {
        let nodes = samples::status(None).settings;
        let desired = |spec| read(&samples::cluster(spec).spec).expect("valid");
        assert_eq!(patch(desired(json!({})), nodes), None);
        let given = desired(json!({"rebalance": {"approval": "Automatic", "bandwidth": "1.5Ki"}}));
        let patch = patch(given, nodes).expect("a change");
        assert_eq!(
            (patch.bandwidth, patch.approval),
            (Some(1_536), Some(Approval::Manual))
        );
    }

    #[test]
    fn shard_size_is_sent_and_has_a_minimum() {
        let nodes = samples::status(None).settings;
        let desired = |spec| read(&samples::cluster(spec).spec).expect("valid");
        let small = desired(json!({"rebalance": {"shardSize": "64Ki"}}));
        assert_eq!(patch(small, nodes).expect("a change").shard_size, Some(65_536));
        let errors =
            read(&samples::cluster(json!({"rebalance": {"shardSize": "63Ki"}})).spec).expect_err("invalid");
        assert_eq!(
            errors[0].to_string(),
            "spec.rebalance.shardSize: 63Ki must be at least 64Ki"
        );
    }

    #[test]
    fn errors_name_the_field_the_value_and_the_limit() {
        let spec = json!({"rebalance": {"bandwidth": "0", "maxConcurrentMoves": 65, "repairDelay": "9s"}});
        let errors = read(&samples::cluster(spec).spec).expect_err("invalid");
        let errors: Vec<_> = errors.iter().map(ToString::to_string).collect();
        assert!(errors[0].starts_with("spec.rebalance.bandwidth: 0 must be at least 1Ki"));
        assert_eq!(
            errors[1],
            "spec.rebalance.maxConcurrentMoves: 65 must be from 1 to 64"
        );
        assert_eq!(errors[2], "spec.rebalance.repairDelay: 9s must be at least 10s");
    }

    #[test]
    fn unset_limits_are_automatic() {
        let limits = |rebalance| {
            let settings = read(&samples::cluster(json!({"rebalance": rebalance})).spec).expect("valid");
            (settings.bandwidth, settings.max_concurrent_moves)
        };
        assert_eq!(limits(json!({"bandwidth": "32Mi"})), (32 << 20, AUTOMATIC_MOVES));
        assert_eq!(limits(json!({"maxConcurrentMoves": 2})), (AUTOMATIC_BANDWIDTH, 2));
    }
}
