//! `kubectl pliant windows`: upcoming maintenance windows and the operations scheduled in them.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pliant_crds::{OperationKind, PendingOperation};
use pliant_maintenance::{Maintenance, Opening};
use serde::Serialize;

use super::decision;
use crate::access::Access;
use crate::failure::Failure;
use crate::output::{Output, table};
use crate::times;

/// The arguments of `windows`.
#[derive(Debug, clap::Args)]
pub(crate) struct WindowsArgs {
    /// The PliantCluster
    name: String,

    /// The number of windows to list
    #[arg(long, value_name = "N", default_value_t = 10)]
    count: usize,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct WindowView {
    /// `None` if the window opened more than eight days ago.
    opens: Option<Timestamp>,
    /// `None` if the window stays open for more than eight days.
    closes: Option<Timestamp>,
    /// The start cutoff.
    starts_until: Option<Timestamp>,
    /// The configured windows that were merged into this one.
    windows: Vec<String>,
    allows: Vec<OperationKind>,
    /// The pending operations that would start in this window.
    operations: Vec<String>,
    #[serde(skip)]
    zone: TimeZone,
}

pub(crate) async fn run(args: &WindowsArgs, access: &Access, out: Output) -> Result<(), Failure> {
    let cluster = access.cluster(&args.name).await?;
    let maintenance = cluster.spec.maintenance.as_ref().map(Maintenance::from_spec);
    let maintenance = maintenance.transpose().map_err(|errors| {
        let errors: Vec<_> = errors.iter().map(ToString::to_string).collect();
        Failure::usage(errors.join("; "))
    })?;
    let maintenance = maintenance.unwrap_or_default();
    if maintenance.windows().is_empty() {
        out.note(&format!("{} has no maintenance windows", args.name));
        return Ok(());
    }
    let views = upcoming(
        &maintenance,
        decision::pending_operations(&cluster),
        Timestamp::now(),
        args.count,
    );
    let own_zone = format!("IN {}", times::local_zone().iana_name().unwrap_or("YOUR ZONE"));
    let headings = ["OPENS", &own_zone, "DURATION", "WINDOWS", "ALLOWS", "SCHEDULED"];
    out.results(&table(headings, views.iter().map(WindowView::row)), &views)
}

/// The next `count` openings, each with the operations scheduled in it.
fn upcoming(
    maintenance: &Maintenance,
    pending: &[PendingOperation],
    now: Timestamp,
    count: usize,
) -> Vec<WindowView> {
    let to_view = |opening: Opening| {
        let starts_here = |operation: &&PendingOperation| {
            operation.next_window.as_ref().is_some_and(|Time(at)| {
                let has_opened = opening.opens.is_none_or(|opens| opens <= *at);
                has_opened && opening.closes.is_none_or(|closes| *at < closes)
            })
        };
        let operations = pending.iter().filter(starts_here);
        let windows = maintenance.windows().iter();
        let windows: Vec<_> = windows
            .filter(|window| opening.windows.iter().any(|name| name == window.name()))
            .collect();
        let is_allowed = |kind: &OperationKind| windows.iter().any(|window| window.allows(*kind));
        WindowView {
            operations: operations.map(|operation| operation.name.clone()).collect(),
            allows: OperationKind::ALL.into_iter().filter(is_allowed).collect(),
            zone: windows
                .first()
                .map_or(TimeZone::UTC, |window| window.zone().clone()),
            opens: opening.opens,
            closes: opening.closes,
            starts_until: opening.starts_until,
            windows: opening.windows,
        }
    };
    maintenance.openings(None, now).take(count).map(to_view).collect()
}

impl WindowView {
    fn row(&self) -> [String; 6] {
        let opens = |zone: &TimeZone| {
            let opens = self.opens.map(|opens| times::format_in(zone, opens));
            opens.unwrap_or_else(|| "over 8 days ago".to_owned())
        };
        let length = self
            .opens
            .zip(self.closes)
            .map(|(opens, closes)| closes.duration_since(opens));
        let allows: Vec<_> = self.allows.iter().map(ToString::to_string).collect();
        [
            opens(&self.zone),
            opens(&times::local_zone()),
            length.map_or_else(|| "over 8 days".to_owned(), |length| format!("{length:#}")),
            self.windows.join(", "),
            if allows.len() == OperationKind::ALL.len() {
                "everything".to_owned()
            } else {
                allows.join(", ")
            },
            self.operations.join(", "),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// Saturday nights in Berlin, and Wednesday mornings UTC for upgrades only.
    fn sample_views(operations: Value) -> Vec<WindowView> {
        let windows = json!([
            {"name": "nights", "start": "0 2 * * SAT", "duration": "3h", "timeZone": "Europe/Berlin"},
            {"name": "mornings", "start": "0 6 * * WED", "duration": "90m", "allow": ["Upgrade"]},
        ]);
        let maintenance = serde_json::from_value(json!({ "windows": windows })).expect("windows");
        let maintenance = Maintenance::from_spec(&maintenance).expect("valid windows");
        let pending: Vec<_> = serde_json::from_value(operations).expect("operations");
        upcoming(
            &maintenance,
            &pending,
            "2026-12-14T00:00:00Z".parse().expect("a time"),
            3,
        )
    }

    #[test]
    fn operation_is_listed_in_its_start_window() {
        let operation = |(name, at): (&str, Option<&str>)| {
            json!({
                "name": name, "kind": "Upgrade", "reason": "x", "expectedSeconds": 60, "nextWindow": at,
            })
        };
        let operations = [
            ("soon", Some("2026-12-16T06:00:00Z")),
            ("later", Some("2026-12-19T01:00:00Z")),
            ("deferred", Some("2026-12-19T02:30:00Z")),
            ("much-later", Some("2027-12-19T02:30:00Z")),
            ("never", None),
        ];
        let views = sample_views(json!(operations.map(operation)));
        let operations: Vec<_> = views.iter().map(|views| views.operations.join(" ")).collect();
        assert_eq!(operations, ["soon", "later deferred", ""]);
    }

    #[test]
    fn window_is_shown_in_its_own_time_zone() {
        let rows: Vec<_> = sample_views(json!([])).iter().map(WindowView::row).collect();
        let [opens, _, length, window, allows, _] = &rows[1];
        assert_eq!(
            [opens, length, window, allows],
            ["Sat 2026-12-19 02:00 CET", "3h", "nights", "everything"]
        );
        assert_eq!((rows[0][2].as_str(), rows[0][4].as_str()), ("1h 30m", "Upgrade"));
    }
}
