//! The next maintenance windows, and what would be done in them.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pliant_crds::{OperationKind, PendingOperation};
use pliant_maintenance::{Maintenance, Opening};
use serde::Serialize;

use crate::access::Access;
use crate::failure::Failure;
use crate::output::{Output, table};
use crate::{decide, moment};

/// Whose windows, and how many.
#[derive(Debug, clap::Args)]
pub(crate) struct WindowsArgs {
    /// The PliantCluster
    name: String,

    /// How many
    #[arg(long, value_name = "N", default_value_t = 10)]
    count: usize,
}

/// A time in which work may be done.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Shown {
    /// `None` when that was more than eight days ago.
    opens: Option<Timestamp>,
    /// `None` when that is more than eight days later.
    closes: Option<Timestamp>,
    /// From then on nothing begins any more.
    starts_until: Option<Timestamp>,
    /// What it is made of.
    windows: Vec<String>,
    allows: Vec<OperationKind>,
    /// What waits now and would begin then.
    operations: Vec<String>,
    #[serde(skip)]
    zone: TimeZone,
}

/// Shows the windows of a cluster.
///
/// # Errors
/// When they are wrong.
pub(crate) async fn run(args: &WindowsArgs, access: &Access, out: Output) -> Result<(), Failure> {
    let cluster = access.cluster(&args.name).await?;
    let maintenance = cluster.spec.maintenance.as_ref().map(Maintenance::read);
    let maintenance = maintenance.transpose().map_err(|wrong| {
        let wrong: Vec<_> = wrong.iter().map(ToString::to_string).collect();
        Failure::usage(wrong.join("; "))
    })?;
    let maintenance = maintenance.unwrap_or_default();
    if maintenance.windows().is_empty() {
        out.note(&format!("{} has no maintenance windows", args.name));
        return Ok(());
    }
    let shown = upcoming(
        &maintenance,
        decide::waiting(&cluster),
        Timestamp::now(),
        args.count,
    );
    let headings = ["OPENS", "HERE", "FOR", "WINDOWS", "ALLOWS", "WOULD BEGIN"];
    out.results(&table(headings, shown.iter().map(Shown::row)), &shown)
}

/// The next openings, each with what would begin in it.
fn upcoming(
    maintenance: &Maintenance,
    waiting: &[PendingOperation],
    now: Timestamp,
    count: usize,
) -> Vec<Shown> {
    let shown = |opening: Opening| {
        let begins = |operation: &&PendingOperation| {
            operation.next_window.as_ref().is_some_and(|Time(at)| {
                let has_opened = opening.opens.is_none_or(|opens| opens <= *at);
                has_opened && opening.closes.is_none_or(|closes| *at < closes)
            })
        };
        let operations = waiting.iter().filter(begins);
        let windows = maintenance.windows().iter();
        let windows: Vec<_> = windows
            .filter(|window| opening.windows.iter().any(|name| name == window.name()))
            .collect();
        let is_allowed = |work: &OperationKind| windows.iter().any(|window| window.allows(*work));
        Shown {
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
    maintenance.openings(None, now).take(count).map(shown).collect()
}

impl Shown {
    fn row(&self) -> [String; 6] {
        let opens = |zone: &TimeZone| {
            let opens = self.opens.map(|opens| moment::by(zone, opens));
            opens.unwrap_or_else(|| "long ago".to_owned())
        };
        let length = self
            .opens
            .zip(self.closes)
            .map(|(opens, closes)| closes.duration_since(opens));
        let allows: Vec<_> = self.allows.iter().map(ToString::to_string).collect();
        [
            opens(&self.zone),
            opens(&moment::zone()),
            length.map_or_else(|| "over 8 days".to_owned(), |length| format!("{length:#}")),
            self.windows.join(", "),
            match allows.len() == OperationKind::ALL.len() {
                true => "everything".to_owned(),
                false => allows.join(", "),
            },
            self.operations.join(", "),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// Saturday nights in Berlin, and Wednesday mornings by UTC for upgrades alone.
    fn shown(operations: Value) -> Vec<Shown> {
        let windows = json!([
            {"name": "nights", "start": "0 2 * * SAT", "duration": "3h", "timeZone": "Europe/Berlin"},
            {"name": "mornings", "start": "0 6 * * WED", "duration": "90m", "allow": ["Upgrade"]},
        ]);
        let maintenance = serde_json::from_value(json!({ "windows": windows })).expect("windows");
        let maintenance = Maintenance::read(&maintenance).expect("right");
        let waiting: Vec<_> = serde_json::from_value(operations).expect("operations");
        upcoming(
            &maintenance,
            &waiting,
            "2026-12-14T00:00:00Z".parse().expect("a time"),
            3,
        )
    }

    #[test]
    fn work_is_shown_in_the_window_in_which_it_may_begin() {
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
        let shown = shown(json!(operations.map(operation)));
        let operations: Vec<_> = shown.iter().map(|shown| shown.operations.join(" ")).collect();
        assert_eq!(operations, ["soon", "later deferred", ""]);
    }

    #[test]
    fn a_window_is_shown_by_its_own_clock() {
        let rows: Vec<_> = shown(json!([])).iter().map(Shown::row).collect();
        let [opens, _, length, window, allows, _] = &rows[1];
        assert_eq!(
            [opens, length, window, allows],
            ["Sat 2026-12-19 02:00 CET", "3h", "nights", "everything"]
        );
        assert_eq!((rows[0][2].as_str(), rows[0][4].as_str()), ("1h 30m", "Upgrade"));
    }
}
