//! Compares random windows with a minute-by-minute oracle, around both DST transitions of every time zone that has
//! them.
#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "tests"
)]

use std::collections::BTreeSet;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ToSpan};
use pliant_crds::OperationKind;
use pliant_maintenance::{Exclusion, Gate, Maintenance, Window};

/// The minutes on each side of a transition that are simulated, and those that are compared.
const SIMULATED: i64 = 84 * 60;
const COMPARED: i64 = 36 * 60;
/// Random sets of windows per transition.
const ROUNDS: u64 = 4;

/// A deterministic RNG (SplitMix64, Steele et al. 2014).
struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut x = self.0;
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    }

    fn below(&mut self, end: i64) -> i64 {
        i64::try_from(self.next() % u64::try_from(end).unwrap()).unwrap()
    }

    fn one_in(&mut self, of: i64) -> bool {
        self.below(of) == 0
    }
}

/// A cron field and the values that it matches.
struct Field {
    text: String,
    values: BTreeSet<i8>,
    is_star: bool,
    is_one: bool,
}

impl Field {
    fn random(rng: &mut Rng, first: i64, last: i64) -> Self {
        let value = |rng: &mut Rng| first + rng.below(last - first + 1);
        let set = |values: &mut dyn Iterator<Item = i64>| {
            values.map(|value| i8::try_from(value).unwrap()).collect()
        };
        let (text, values, is_star, is_one) = match rng.below(6) {
            0 => ("*".to_owned(), set(&mut (first..=last)), true, false),
            1 => {
                let step = 2 + rng.below((last - first) / 2);
                let mut values = (first..=last).step_by(usize::try_from(step).unwrap());
                (format!("*/{step}"), set(&mut values), false, false)
            }
            2 => {
                let (one, other) = (value(rng), value(rng));
                let (one, other) = (one.min(other), one.max(other));
                if one == other {
                    (one.to_string(), set(&mut (one..=one)), false, true)
                } else {
                    (format!("{one}-{other}"), set(&mut (one..=other)), false, false)
                }
            }
            3 => {
                let (one, other) = (value(rng), value(rng));
                if one == other {
                    (one.to_string(), set(&mut (one..=one)), false, true)
                } else {
                    (
                        format!("{one},{other}"),
                        set(&mut [one, other].into_iter()),
                        false,
                        false,
                    )
                }
            }
            _ => {
                let one = value(rng);
                (one.to_string(), set(&mut (one..=one)), false, true)
            }
        };
        Self {
            text,
            values,
            is_star,
            is_one,
        }
    }

    fn star() -> Self {
        Self {
            text: "*".to_owned(),
            values: (0..=31).collect(),
            is_star: true,
            is_one: false,
        }
    }
}

/// A cron schedule.
struct Schedule {
    minute: Field,
    hour: Field,
    day: Field,
    weekday: Field,
}

impl Schedule {
    fn random(rng: &mut Rng) -> Self {
        let mut hour = Field::random(rng, 0, 23);
        // Favor the hours at which DST transitions happen.
        while hour.text.bytes().all(|byte| byte != b'*')
            && hour.values.iter().any(|hour| *hour > 4)
            && !rng.one_in(4)
        {
            hour = Field::random(rng, 0, 23);
        }
        Self {
            minute: Field::random(rng, 0, 59),
            hour,
            day: if rng.one_in(4) {
                Field::random(rng, 1, 31)
            } else {
                Field::star()
            },
            weekday: if rng.one_in(3) {
                Field::random(rng, 0, 6)
            } else {
                Field::star()
            },
        }
    }

    fn text(&self) -> String {
        let Self {
            minute,
            hour,
            day,
            weekday,
        } = self;
        format!("{} {} {} * {}", minute.text, hour.text, day.text, weekday.text)
    }

    fn matches(&self, clock: DateTime) -> bool {
        let day = self.day.values.contains(&clock.day());
        let weekday = self
            .weekday
            .values
            .contains(&clock.weekday().to_sunday_zero_offset());
        // If both day fields are set, either may match.
        let is_day = if self.day.is_star || self.weekday.is_star {
            day && weekday
        } else {
            day || weekday
        };
        is_day && self.hour.values.contains(&clock.hour()) && self.minute.values.contains(&clock.minute())
    }

    fn is_fixed(&self) -> bool {
        self.minute.is_one && self.hour.is_one
    }
}

/// A window and the minutes at which it opens.
struct OracleWindow {
    start: Schedule,
    duration: i64,
    cutoff: i64,
    opens: Vec<i64>,
}

/// The local time at each simulated minute.
fn clocks(zone: &TimeZone, begin: Timestamp) -> Vec<DateTime> {
    let minute = |number: i64| zone.to_datetime(begin + SignedDuration::from_mins(number));
    (0..2 * SIMULATED).map(minute).collect()
}

/// The minutes at which a schedule fires.
fn starts(start: &Schedule, clocks: &[DateTime]) -> Vec<i64> {
    let mut found = Vec::new();
    let mut latest = clocks[0].checked_sub(1.minute()).unwrap();
    for (number, clock) in clocks.iter().enumerate() {
        let is_start = if start.is_fixed() {
            // Skipped local times count too, and repeated ones do not.
            let mut passed = latest.checked_add(1.minute()).unwrap();
            let mut is_start = false;
            while passed <= *clock {
                is_start |= start.matches(passed);
                passed = passed.checked_add(1.minute()).unwrap();
            }
            is_start
        } else {
            start.matches(*clock)
        };
        latest = latest.max(*clock);
        if is_start {
            found.push(i64::try_from(number).unwrap());
        }
    }
    found
}

/// The first two transitions of a zone in 2026.
fn changes(zone: &TimeZone) -> Vec<Timestamp> {
    let begin: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
    let soon = zone
        .following(begin)
        .take_while(|change| change.timestamp() < begin + SignedDuration::from_hours(366 * 24));
    soon.map(|change| change.timestamp()).take(2).collect()
}

fn check(zone: &TimeZone, name: &str, change: Timestamp, seed: u64) {
    let mut rng = Rng(seed);
    let begin = change - SignedDuration::from_mins(SIMULATED);
    let clocks = clocks(zone, begin);
    let windows = 1 + rng.below(3);
    let windows: Vec<OracleWindow> = (0..windows)
        .map(|_| {
            let duration = if rng.one_in(3) {
                1 + rng.below(30 * 60)
            } else {
                1 + rng.below(180)
            };
            let start = Schedule::random(&mut rng);
            OracleWindow {
                duration,
                cutoff: rng.below(duration.min(90)),
                opens: starts(&start, &clocks),
                start,
            }
        })
        .collect();
    let exclusions: Vec<(i64, i64)> = (0..rng.below(3))
        .map(|_| {
            let from = SIMULATED - COMPARED + rng.below(2 * COMPARED);
            (from, from + 1 + rng.below(1000))
        })
        .collect();
    let text: Vec<_> = windows
        .iter()
        .map(|window| (window.start.text(), window.duration, window.cutoff))
        .collect();
    let context = format!("{name} at {change}, seed {seed}: {text:?}, {exclusions:?}");

    let time_at = |minute: i64| begin + SignedDuration::from_mins(minute);
    let validated = windows.iter().enumerate().map(|(number, window)| {
        let minutes = SignedDuration::from_mins;
        let (duration, cutoff) = (minutes(window.duration), minutes(window.cutoff));
        let start = window.start.text();
        Window::new(
            &number.to_string(),
            &start,
            duration,
            name,
            cutoff,
            [OperationKind::Split],
        )
        .unwrap()
    });
    let excluded = exclusions.iter().map(|(from, to)| Exclusion {
        from: time_at(*from),
        to: time_at(*to),
    });
    let maintenance = Maintenance::new(validated.collect(), excluded.collect()).unwrap();

    let minutes = usize::try_from(2 * SIMULATED).unwrap();
    let mut open = vec![false; minutes];
    // For each minute, the longest cutoff of the windows that are open just before it.
    let mut cutoffs = vec![0; minutes + 1];
    for window in &windows {
        for opens in &window.opens {
            let closes = (opens + window.duration).min(2 * SIMULATED);
            for minute in *opens..closes {
                let minute = usize::try_from(minute).unwrap();
                open[minute] = true;
                cutoffs[minute + 1] = cutoffs[minute + 1].max(window.cutoff);
            }
        }
    }
    for (from, to) in &exclusions {
        for minute in *from..(*to).min(2 * SIMULATED) {
            open[usize::try_from(minute).unwrap()] = false;
        }
    }
    let range = SIMULATED - COMPARED..SIMULATED + COMPARED;
    let mut openings = maintenance.openings(None, time_at(range.start)).peekable();
    for minute in range {
        let now = time_at(minute);
        while openings
            .next_if(|opening| opening.closes.is_some_and(|closes| closes <= now))
            .is_some()
        {}
        let next = openings.peek();
        let current = next.filter(|opening| opening.opens.is_none_or(|opens| opens <= now));
        let index = usize::try_from(minute).unwrap();
        assert_eq!(
            current.is_some(),
            open[index],
            "whether it is open at {now} ({}): {context}",
            clocks[index]
        );
        let Some(current) = current else { continue };
        let Some(length) = open[index..].iter().position(|is_open| !is_open) else {
            continue;
        };
        let closes = index + length;
        assert_eq!(
            current.closes,
            Some(time_at(i64::try_from(closes).unwrap())),
            "when it closes: {context}"
        );
        let left = i64::try_from(length).unwrap();
        let expected = left > cutoffs[closes];
        assert_eq!(
            current.allows_start(now, SignedDuration::ZERO),
            expected,
            "whether an operation may start at {now}: {context}"
        );
        assert!(
            !current.allows_start(now, SignedDuration::from_mins(left + 1)),
            "{context}"
        );
    }
    // A query at a random time must agree.
    for _ in 0..3 {
        let now = time_at(SIMULATED - COMPARED + rng.below(2 * COMPARED));
        let gate = maintenance.gate(None, now);
        let index = usize::try_from(now.duration_since(begin).as_mins()).unwrap();
        assert_eq!(matches!(gate, Gate::Open(_)), open[index], "at {now}: {context}");
        if let Some(change) = gate.next_change(now) {
            assert!(change > now, "{context}");
        }
        if let Gate::Closed(Some(next)) = gate
            && let Some(wait) = open[index..].iter().position(|is_open| *is_open)
        {
            let opens = time_at(i64::try_from(index + wait).unwrap());
            assert_eq!(next.opens, Some(opens), "when it opens after {now}: {context}");
        }
    }
}

#[test]
fn matches_oracle_in_every_zone_with_dst() {
    let mut rules = BTreeSet::new();
    for name in jiff::tz::db().available() {
        let name = name.as_str();
        let Ok(zone) = TimeZone::get(name) else { continue };
        let changes = changes(&zone);
        // Test only one of the zones that share the same transitions.
        let clock: Vec<_> = changes
            .iter()
            .map(|change| (*change, zone.to_offset(*change)))
            .collect();
        if changes.is_empty() || !rules.insert(clock) {
            continue;
        }
        for (number, change) in changes.into_iter().enumerate() {
            for round in 0..ROUNDS {
                let seed = rules.len() as u64 * 1000 + number as u64 * 100 + round;
                check(&zone, name, change, seed);
            }
        }
    }
    assert!(rules.len() > 15, "{}", rules.len());
}
