//! Conversion from `spec.maintenance`.
#![allow(clippy::panic, clippy::unwrap_used, reason = "tests")]

use jiff::Timestamp;
use pliant_crds::OperationKind;
use pliant_maintenance::{InvalidField, Maintenance};
use serde_json::{Value, json};

fn at(text: &str) -> Timestamp {
    text.parse().unwrap()
}

fn read(maintenance: Value) -> Result<Maintenance, Vec<InvalidField>> {
    Maintenance::from_spec(&serde_json::from_value(maintenance).unwrap())
}

#[test]
fn window_opens_as_specified() {
    let window = json!({
        "name": "nights", "start": "0 2 * * SAT", "duration": "3h", "timeZone": "Europe/Berlin", "startCutoff": "30m",
    });
    let exclusion = json!({"from": "2026-12-19T00:00:00Z", "to": "2026-12-20T00:00:00Z"});
    let maintenance = read(json!({"windows": [window], "exclusions": [exclusion]})).unwrap();
    let opening = maintenance
        .openings(Some(OperationKind::Split), at("2026-12-18T12:00:00Z"))
        .next()
        .unwrap();
    assert_eq!(opening.opens, Some(at("2026-12-26T01:00:00Z")));
    assert_eq!(opening.closes, Some(at("2026-12-26T04:00:00Z")));
    assert_eq!(opening.starts_until, Some(at("2026-12-26T03:30:00Z")));
}

#[test]
fn each_error_names_its_field() {
    let errors = read(json!({
        "windows": [
            {"name": "a", "start": "0 2 31 2 *", "duration": "3h"},
            {"name": "b", "start": "0 2 * * *", "duration": "3 hours"},
            {"name": "c", "start": "0 2 * * *", "duration": "3h", "timeZone": "Mars/Olympus"},
            {"name": "d", "start": "0 2 * * *", "duration": "3h"},
        ],
        "exclusions": [{"from": "2026-12-24T00:00:00Z", "to": "2026-12-23T00:00:00Z"}],
    }))
    .unwrap_err();
    let fields: Vec<_> = errors.iter().map(|errors| errors.field.as_str()).collect();
    assert_eq!(
        fields,
        [
            "spec.maintenance.windows[0].start",
            "spec.maintenance.windows[1].duration",
            "spec.maintenance.windows[2].timeZone",
            "spec.maintenance",
        ]
    );
    assert!(errors[2].problem.contains("\"Mars/Olympus\""), "{}", errors[2]);
}
