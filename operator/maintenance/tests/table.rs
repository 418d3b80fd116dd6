//! Edge cases of windows and exclusions.
#![allow(clippy::panic, clippy::unwrap_used, reason = "tests")]

use jiff::{SignedDuration, Timestamp};
use pliant_crds::OperationKind;
use pliant_maintenance::{Exclusion, Gate, Maintenance, MaintenanceError, Opening, Window, WindowError};

fn at(text: &str) -> Timestamp {
    text.parse().unwrap()
}

fn window(name: &str, start: &str, duration: &str, zone: &str, cutoff: &str) -> Result<Window, WindowError> {
    let duration: SignedDuration = duration.parse().unwrap();
    Window::new(
        name,
        start,
        duration,
        zone,
        cutoff.parse().unwrap(),
        [OperationKind::Upgrade],
    )
}

fn single_window(start: &str, duration: &str, zone: &str) -> Maintenance {
    let window = window("one", start, duration, zone, "0s").unwrap();
    Maintenance::new(vec![window], Vec::new()).unwrap()
}

fn openings(maintenance: &Maintenance, from: &str, count: usize) -> Vec<(String, String)> {
    let text = |time: Option<Timestamp>| time.map_or("-".to_owned(), |time| time.to_string());
    let openings = maintenance.openings(None, at(from)).take(count);
    openings
        .map(|opening| (text(opening.opens), text(opening.closes)))
        .collect()
}

fn assert_openings(found: &[(String, String)], expected: &[(&str, &str)]) {
    let found: Vec<_> = found
        .iter()
        .map(|(opens, closes)| (opens.as_str(), closes.as_str()))
        .collect();
    assert_eq!(found, expected);
}

#[test]
fn window_spans_midnight() {
    let nights = single_window("0 23 * * FRI", "3h", "Europe/Berlin");
    assert_openings(
        &openings(&nights, "2026-11-28T00:30:00Z", 2),
        &[
            ("2026-11-27T22:00:00Z", "2026-11-28T01:00:00Z"),
            ("2026-12-04T22:00:00Z", "2026-12-05T01:00:00Z"),
        ],
    );
}

#[test]
fn skipped_start_opens_after_the_dst_jump() {
    // 02:30 is skipped on 2026-03-29.
    let early = single_window("30 2 * * *", "1h", "Europe/Berlin");
    assert_openings(
        &openings(&early, "2026-03-28T12:00:00Z", 2),
        &[
            ("2026-03-29T01:00:00Z", "2026-03-29T02:00:00Z"),
            ("2026-03-30T00:30:00Z", "2026-03-30T01:30:00Z"),
        ],
    );
    let quarters = single_window("*/15 2 * * *", "5m", "Europe/Berlin");
    assert_openings(
        &openings(&quarters, "2026-03-29T00:00:00Z", 1),
        &[("2026-03-30T00:00:00Z", "2026-03-30T00:05:00Z")],
    );
}

#[test]
fn repeated_start_opens_at_the_first_occurrence() {
    // 02:30 occurs twice on 2026-10-25, at 00:30 and 01:30 UTC.
    let early = single_window("30 2 * * *", "1h", "Europe/Berlin");
    assert_openings(
        &openings(&early, "2026-10-24T12:00:00Z", 2),
        &[
            ("2026-10-25T00:30:00Z", "2026-10-25T01:30:00Z"),
            ("2026-10-26T01:30:00Z", "2026-10-26T02:30:00Z"),
        ],
    );
    let hourly = single_window("*/30 2 * * *", "5m", "Europe/Berlin");
    assert_openings(
        &openings(&hourly, "2026-10-24T12:00:00Z", 4),
        &[
            ("2026-10-25T00:00:00Z", "2026-10-25T00:05:00Z"),
            ("2026-10-25T00:30:00Z", "2026-10-25T00:35:00Z"),
            ("2026-10-25T01:00:00Z", "2026-10-25T01:05:00Z"),
            ("2026-10-25T01:30:00Z", "2026-10-25T01:35:00Z"),
        ],
    );
}

#[test]
fn duration_is_unaffected_by_dst() {
    let night = single_window("0 1 * * SUN", "4h", "Europe/Berlin");
    assert_openings(
        &openings(&night, "2026-03-28T12:00:00Z", 1),
        &[("2026-03-29T00:00:00Z", "2026-03-29T04:00:00Z")],
    );
    assert_openings(
        &openings(&night, "2026-10-24T12:00:00Z", 1),
        &[("2026-10-24T23:00:00Z", "2026-10-25T03:00:00Z")],
    );
}

#[test]
fn half_hour_and_midnight_transitions() {
    let lord_howe = single_window("15 2 * * *", "10m", "Australia/Lord_Howe");
    assert_openings(
        &openings(&lord_howe, "2026-10-03T12:00:00Z", 1),
        &[("2026-10-03T15:30:00Z", "2026-10-03T15:40:00Z")],
    );
    // In Beirut, midnight is skipped on 2026-03-29.
    let midnight = single_window("0 0 * * *", "1h", "Asia/Beirut");
    assert_openings(
        &openings(&midnight, "2026-03-28T12:00:00Z", 2),
        &[
            ("2026-03-28T22:00:00Z", "2026-03-28T23:00:00Z"),
            ("2026-03-29T21:00:00Z", "2026-03-29T22:00:00Z"),
        ],
    );
}

#[test]
fn a_leap_day_comes_every_four_years() {
    let rare = single_window("0 0 29 2 *", "1h", "UTC");
    assert_openings(
        &openings(&rare, "2026-01-01T00:00:00Z", 2),
        &[
            ("2028-02-29T00:00:00Z", "2028-02-29T01:00:00Z"),
            ("2032-02-29T00:00:00Z", "2032-02-29T01:00:00Z"),
        ],
    );
}

#[test]
fn overlapping_windows_merge_and_use_the_final_cutoff() {
    let windows = vec![
        window("a", "0 1 * * *", "2h", "UTC", "30m").unwrap(),
        window("b", "0 2 * * *", "2h", "UTC", "10m").unwrap(),
        window("c", "0 4 * * *", "1h", "UTC", "0s").unwrap(),
        window("d", "0 12 * * *", "1h", "UTC", "20m").unwrap(),
        window("e", "30 12 * * *", "30m", "UTC", "5m").unwrap(),
    ];
    let maintenance = Maintenance::new(windows, Vec::new()).unwrap();
    let found: Vec<_> = maintenance
        .openings(None, at("2026-01-01T00:00:00Z"))
        .take(2)
        .collect();
    let opening = |opens: &str, closes: &str, until: &str, windows: &[&str]| Opening {
        opens: Some(at(opens)),
        closes: Some(at(closes)),
        starts_until: Some(at(until)),
        windows: windows.iter().map(ToString::to_string).collect(),
    };
    assert_eq!(
        found,
        [
            opening(
                "2026-01-01T01:00:00Z",
                "2026-01-01T05:00:00Z",
                "2026-01-01T05:00:00Z",
                &["a", "b", "c"]
            ),
            opening(
                "2026-01-01T12:00:00Z",
                "2026-01-01T13:00:00Z",
                "2026-01-01T12:40:00Z",
                &["d", "e"]
            ),
        ]
    );
}

#[test]
fn exclusions_override_windows() {
    let windows = vec![window("nights", "0 22 * * *", "4h", "UTC", "30m").unwrap()];
    let excluded = |from, to| Exclusion {
        from: at(from),
        to: at(to),
    };
    let exclusions = vec![
        // Covers three nights.
        excluded("2026-12-24T00:00:00Z", "2026-12-27T00:00:00Z"),
        // Two adjacent exclusions in the middle of one night.
        excluded("2026-12-28T23:00:00Z", "2026-12-28T23:30:00Z"),
        excluded("2026-12-28T23:30:00Z", "2026-12-29T00:00:00Z"),
    ];
    let maintenance = Maintenance::new(windows, exclusions).unwrap();
    assert_openings(
        &openings(&maintenance, "2026-12-24T12:00:00Z", 5),
        &[
            ("2026-12-27T00:00:00Z", "2026-12-27T02:00:00Z"),
            ("2026-12-27T22:00:00Z", "2026-12-28T02:00:00Z"),
            ("2026-12-28T22:00:00Z", "2026-12-28T23:00:00Z"),
            ("2026-12-29T00:00:00Z", "2026-12-29T02:00:00Z"),
            ("2026-12-29T22:00:00Z", "2026-12-30T02:00:00Z"),
        ],
    );
    let gate = maintenance.gate(Some(OperationKind::Upgrade), at("2026-12-28T22:40:00Z"));
    let Gate::Open(opening) = &gate else {
        panic!("{gate:?}")
    };
    assert!(
        !opening.allows_start(at("2026-12-28T22:40:00Z"), SignedDuration::ZERO),
        "after the start cutoff"
    );
    assert_eq!(
        gate.next_change(at("2026-12-28T22:40:00Z")),
        Some(at("2026-12-28T23:00:00Z"))
    );
    let gate = maintenance.gate(Some(OperationKind::Upgrade), at("2026-12-28T22:00:00Z"));
    assert_eq!(
        gate.next_change(at("2026-12-28T22:00:00Z")),
        Some(at("2026-12-28T22:30:00Z"))
    );
    assert_eq!(
        maintenance.gate(Some(OperationKind::Merge), at("2026-12-28T22:40:00Z")),
        Gate::Closed(None)
    );
}

#[test]
fn multi_year_exclusion_is_skipped() {
    let windows = vec![window("always", "* * * * *", "1m", "UTC", "0s").unwrap()];
    let (from, to) = (at("2026-01-01T00:00:00Z"), at("2099-01-01T00:00:00Z"));
    let maintenance = Maintenance::new(windows, vec![Exclusion { from, to }]).unwrap();
    let gate = maintenance.gate(None, at("2026-06-01T00:00:00Z"));
    let Gate::Closed(Some(next)) = &gate else {
        panic!("{gate:?}")
    };
    assert_eq!(
        (next.opens, next.closes, next.starts_until),
        (Some(to), None, None)
    );
}

#[test]
fn permanently_open_window_has_no_bounds() {
    let day = single_window("0 0 * * *", "24h", "UTC");
    for now in ["2026-06-01T00:00:00Z", "2026-06-01T13:07:00Z"] {
        let gate = day.gate(Some(OperationKind::Upgrade), at(now));
        let Gate::Open(opening) = &gate else {
            panic!("{gate:?}")
        };
        assert_eq!(
            (opening.opens, opening.closes, opening.starts_until),
            (None, None, None)
        );
        assert!(opening.allows_start(at(now), SignedDuration::from_hours(1000)));
        assert_eq!(gate.next_change(at(now)), None);
    }
}

#[test]
fn operation_must_fit_into_an_opening() {
    let windows = vec![
        window("short", "0 1 * * *", "1h", "UTC", "0s").unwrap(),
        window("long", "0 1 * * SUN", "4h", "UTC", "1h").unwrap(),
    ];
    let maintenance = Maintenance::new(windows, Vec::new()).unwrap();
    let hours = SignedDuration::from_hours;
    let Gate::Open(saturday) = maintenance.gate(None, at("2026-11-28T01:00:00Z")) else {
        panic!()
    };
    assert!(saturday.allows_start(at("2026-11-28T01:00:00Z"), hours(1)));
    assert!(!saturday.allows_start(at("2026-11-28T01:01:00Z"), hours(1)));
    assert!(!saturday.allows_start(at("2026-11-28T00:59:00Z"), hours(0)));
    assert!(!saturday.allows_start(at("2026-11-28T02:00:00Z"), hours(0)));
}

#[test]
fn cronjob_shorthands_open_like_their_long_forms() {
    let next = |start| {
        openings(
            &single_window(start, "1m", "Europe/Berlin"),
            "2026-03-27T12:07:00Z",
            12,
        )
    };
    for (short, long) in [
        ("@hourly", "0 * * * *"),
        ("@daily", "0 0 * * *"),
        ("@midnight", "0 0 * * *"),
        (" @Weekly ", "0 0 * * 0"),
        ("@monthly", "0 0 1 * *"),
        ("@yearly", "0 0 1 1 *"),
        ("@annually", "0 0 1 1 *"),
        ("0/15 * * * *", "0,15,30,45 * * * *"),
        ("7,40/10 3/12 * * *", "7,40,50 3,15 * * *"),
        ("0 2 20/5 OCT/2 *", "0 2 20,25,30 10,12 *"),
        ("0 2 * * MON/2", "0 2 * * MON,WED,FRI"),
        ("0 2 * * SUN/3", "0 2 * * SUN,WED,SAT"),
    ] {
        assert_eq!(next(short), next(long), "{short}");
    }
}

#[test]
fn day_of_month_and_weekday_together_mean_either() {
    assert_openings(
        &openings(
            &single_window("0 2 1 * SAT", "1h", "UTC"),
            "2026-11-29T00:00:00Z",
            2,
        ),
        &[
            ("2026-12-01T02:00:00Z", "2026-12-01T03:00:00Z"),
            ("2026-12-05T02:00:00Z", "2026-12-05T03:00:00Z"),
        ],
    );
}

#[test]
fn invalid_windows_are_rejected_with_a_reason() {
    for (start, word) in [
        ("0 2 * *", "4 fields"),
        ("0 0 2 * * SAT", "6 fields"),
        ("@reboot", "@daily"),
        ("@every 1h", "@daily"),
        ("60/15 * * * *", "60/15"),
        ("60 2 * * *", "60 2 * * *"),
        ("0 2 * * SATURN", "SATURN"),
        ("0 0 30 2 *", "no year"),
        ("", "0 fields"),
    ] {
        let error = window("w", start, "1h", "UTC", "0s").unwrap_err().to_string();
        assert!(error.contains(word) && error.contains("five fields"), "{error}");
    }
    for duration in ["0s", "30s", "90s", "169h"] {
        let error = window("w", "0 2 * * *", duration, "UTC", "0s")
            .unwrap_err()
            .to_string();
        assert!(error.contains("from 1 minute up to 7 days"), "{error}");
    }
    for zone in ["Berlin", "CET+1", "", "Europe/Atlantis"] {
        let error = window("w", "0 2 * * *", "1h", zone, "0s")
            .unwrap_err()
            .to_string();
        assert!(error.contains("IANA") && error.contains(zone), "{error}");
    }
    for cutoff in ["1h", "2h", "-1m", "30s"] {
        let error = window("w", "0 2 * * *", "1h", "UTC", cutoff)
            .unwrap_err()
            .to_string();
        assert!(error.contains("less than the duration (1h)"), "{error}");
    }
    let hour = SignedDuration::from_hours(1);
    let nothing = Window::new("w", "0 2 * * *", hour, "UTC", SignedDuration::ZERO, []);
    assert_eq!(nothing.unwrap_err(), WindowError::AllowsNothing);
    let twice = ["w", "w"].map(|name| window(name, "0 2 * * *", "1h", "UTC", "0s").unwrap());
    assert_eq!(
        Maintenance::new(twice.to_vec(), Vec::new()).unwrap_err(),
        MaintenanceError::DuplicateName("w".to_owned())
    );
    let time = at("2026-01-01T00:00:00Z");
    let empty = vec![Exclusion { from: time, to: time }];
    assert!(Maintenance::new(Vec::new(), empty).is_err());
}
