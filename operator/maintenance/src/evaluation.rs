//! Computes the periods in which windows are open.

use std::collections::VecDeque;

use jiff::{SignedDuration, Timestamp};
use pliant_crds::OperationKind;

use crate::maintenance::Maintenance;
use crate::window::Window;

/// How far to search for the start and end of an opening.
const HORIZON: SignedDuration = SignedDuration::from_hours(8 * 24);

/// How far ahead to search for an opening that is long enough for an operation.
const LOOKAHEAD: SignedDuration = SignedDuration::from_hours(400 * 24);
/// Also bounds that search, because an hourly window has thousands of openings in that period.
const MAX_OPENINGS: usize = 1_000;

/// An uninterrupted period in which operations are allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Opening {
    /// The start, or `None` if it is more than 8 days in the past.
    pub opens: Option<Timestamp>,
    /// The end, or `None` if it is more than 8 days after both the start and the time of the query.
    pub closes: Option<Timestamp>,
    /// Operations may start only before this time. If it is not after `opens`, none can start.
    pub starts_until: Option<Timestamp>,
    /// The sorted names of the windows that were merged into this opening.
    pub windows: Vec<String>,
}

impl Opening {
    fn is_open(&self, now: Timestamp) -> bool {
        self.opens.is_none_or(|opens| opens <= now) && self.closes.is_none_or(|closes| now < closes)
    }

    /// Whether an operation of the `expected` duration may start at `now`.
    #[must_use]
    pub fn allows_start(&self, now: Timestamp, expected: SignedDuration) -> bool {
        self.is_open(now)
            && self.starts_until.is_none_or(|until| now < until)
            && self.closes.is_none_or(|closes| later(now, expected) <= closes)
    }

    /// Whether an operation of the `expected` duration fits if it starts as early as possible from `now`.
    #[must_use]
    pub fn fits(&self, now: Timestamp, expected: SignedDuration) -> bool {
        self.allows_start(self.opens.unwrap_or(now).max(now), expected)
    }
}

/// Whether operations are allowed at a point in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Gate {
    /// Operations are allowed in this opening.
    Open(Opening),
    /// Operations must wait for this opening. `None` if there is no further opening.
    Closed(Option<Opening>),
}

impl Gate {
    /// The next time the gate opens, reaches its cutoff or closes. `None` if it never opens, or stays open beyond 8
    /// days.
    #[must_use]
    pub fn next_change(&self, now: Timestamp) -> Option<Timestamp> {
        match self {
            Self::Open(opening) => opening
                .starts_until
                .filter(|until| now < *until)
                .or(opening.closes),
            Self::Closed(next) => next.as_ref()?.opens,
        }
    }
}

impl Maintenance {
    /// The gate for one kind of operation, or for any kind if `kind` is `None`.
    #[must_use]
    pub fn gate(&self, kind: Option<OperationKind>, now: Timestamp) -> Gate {
        match self.openings(kind, now).next() {
            Some(opening) if opening.is_open(now) => Gate::Open(opening),
            next => Gate::Closed(next),
        }
    }

    /// The openings that close after `from`, in order, for one kind of operation or for any.
    #[must_use]
    pub fn openings(&self, kind: Option<OperationKind>, from: Timestamp) -> Openings<'_> {
        let allows = |window: &&Window| kind.is_none_or(|kind| window.allows(kind));
        let windows = || self.windows().iter().filter(allows);
        // The current opening may have started long ago, so search backwards until all windows are closed.
        let mut lookback = SignedDuration::from_hours(24);
        loop {
            let begin = earlier(from, lookback);
            let is_open = |window: &Window| {
                Stream::from(window, begin)
                    .next
                    .is_some_and(|next| next.opens <= begin)
            };
            if lookback >= HORIZON || !windows().any(is_open) {
                return Openings {
                    maintenance: self,
                    streams: windows().map(|window| Stream::from(window, begin)).collect(),
                    ready: VecDeque::new(),
                    from,
                    begin,
                };
            }
            lookback = (2 * lookback).min(HORIZON);
        }
    }

    /// The current or next period between two exclusions, regardless of the windows. An end that no exclusion bounds is
    /// `None`.
    #[must_use]
    pub fn outside_exclusions(&self, from: Timestamp) -> Opening {
        let exclusions = || self.exclusions().iter();
        let closes = exclusions().map(|next| next.from).find(|begins| *begins > from);
        Opening {
            opens: exclusions().rfind(|last| last.from <= from).map(|last| last.to),
            closes,
            starts_until: closes,
            windows: Vec::new(),
        }
    }

    /// The earliest start at or after `from` for an operation, or `None` if no opening is long enough.
    #[must_use]
    pub fn earliest_start(
        &self,
        kind: OperationKind,
        expected: SignedDuration,
        from: Timestamp,
    ) -> Option<Timestamp> {
        let end = later(from, LOOKAHEAD);
        let openings = self.openings(Some(kind), from).take(MAX_OPENINGS);
        let mut upcoming = openings.take_while(|opening| opening.opens.is_none_or(|opens| opens <= end));
        let opening = upcoming.find(|opening| opening.fits(from, expected))?;
        Some(opening.opens.map_or(from, |opens| opens.max(from)))
    }
}

/// One occurrence of a window.
#[derive(Clone, Copy)]
struct Interval<'a> {
    opens: Timestamp,
    closes: Timestamp,
    window: &'a Window,
}

/// The occurrences of one window, in order.
struct Stream<'a> {
    window: &'a Window,
    next: Option<Interval<'a>>,
}

impl<'a> Stream<'a> {
    /// The occurrences that close after `time`.
    fn from(window: &'a Window, time: Timestamp) -> Self {
        let mut stream = Self { window, next: None };
        // An occurrence that opened exactly one duration earlier has just closed.
        stream.advance_past(earlier(time, window.duration()));
        stream
    }

    fn advance_past(&mut self, time: Timestamp) {
        let window = self.window;
        self.next = window.start_after(time).map(|opens| Interval {
            opens,
            closes: later(opens, window.duration()),
            window,
        });
    }
}

/// See [`Maintenance::openings`].
pub struct Openings<'a> {
    maintenance: &'a Maintenance,
    streams: Vec<Stream<'a>>,
    /// Openings that are computed but not yet returned.
    ready: VecDeque<Opening>,
    from: Timestamp,
    /// The start of the search. A window that is open at this time may have opened at an unknown earlier time.
    begin: Timestamp,
}

impl<'a> Openings<'a> {
    /// Takes the next occurrence of any window, if it opens no later than `until`.
    fn pop(&mut self, until: Timestamp) -> Option<Interval<'a>> {
        let upcoming = self.streams.iter_mut();
        let upcoming = upcoming.filter_map(|stream| Some((stream.next?, stream)));
        let (next, stream) = upcoming.min_by_key(|(next, _)| next.opens)?;
        if next.opens > until {
            return None;
        }
        stream.advance_past(next.opens);
        Some(next)
    }

    /// Skips the occurrences that close by `time`. No opening may be in progress at `time`.
    fn seek(&mut self, time: Timestamp) {
        for stream in &mut self.streams {
            if stream.next.is_some_and(|next| next.closes <= time) {
                *stream = Stream::from(stream.window, time);
            }
        }
    }

    /// The next run of overlapping or adjacent occurrences, and its end if that is within the horizon.
    fn group(&mut self) -> Option<(Vec<Interval<'a>>, Option<Timestamp>)> {
        let first = self.pop(Timestamp::MAX)?;
        let horizon = later(first.opens.max(self.from), HORIZON);
        let (mut closes, mut group) = (first.closes, vec![first]);
        while let Some(next) = self.pop(closes) {
            closes = closes.max(next.closes);
            group.push(next);
            if closes > horizon {
                return Some((group, None));
            }
        }
        Some((group, Some(closes)))
    }

    /// Subtracts the exclusions from a run of occurrences.
    fn subtract_exclusions(&self, group: &[Interval<'_>], closes: Option<Timestamp>) -> Vec<Opening> {
        let Some(first) = group.first() else {
            return Vec::new();
        };
        let (mut remaining, mut begin) = (Vec::new(), Some(first.opens).filter(|opens| *opens > self.begin));
        // Nothing is known beyond this time.
        let end = closes
            .or_else(|| group.iter().map(|interval| interval.closes).max())
            .unwrap_or(first.closes);
        for exclusion in self.maintenance.exclusions() {
            if exclusion.to <= first.opens || exclusion.from >= end {
                continue;
            }
            remaining.push((begin, Some(exclusion.from)));
            begin = Some(exclusion.to);
        }
        remaining.push((begin, closes));
        let is_wanted = |(opens, closes): &(Option<Timestamp>, Option<Timestamp>)| {
            let is_nonempty = closes.is_none_or(|closes| opens.unwrap_or(first.opens) < closes);
            is_nonempty && closes.is_none_or(|closes| closes > self.from)
        };
        let remaining = remaining.into_iter().filter(is_wanted);
        remaining
            .map(|(opens, closes)| opening(group, opens, closes))
            .collect()
    }
}

fn opening(group: &[Interval<'_>], opens: Option<Timestamp>, closes: Option<Timestamp>) -> Opening {
    let begins = |interval: &Interval<'_>| closes.is_none_or(|closes| interval.opens < closes);
    let ends = |interval: &Interval<'_>| opens.is_none_or(|opens| interval.closes > opens);
    let within = group.iter().filter(|interval| begins(interval) && ends(interval));
    let mut windows: Vec<_> = within.map(|interval| interval.window.name().to_owned()).collect();
    windows.sort();
    windows.dedup();
    let starts_until = closes.map(|closes| {
        let open_then = group
            .iter()
            .filter(|interval| interval.opens < closes && closes <= interval.closes);
        let cutoff = open_then.map(|interval| interval.window.cutoff()).max();
        earlier(closes, cutoff.unwrap_or_default())
    });
    Opening {
        opens,
        closes,
        starts_until,
        windows,
    }
}

impl Iterator for Openings<'_> {
    type Item = Opening;

    fn next(&mut self) -> Option<Opening> {
        loop {
            if let Some(opening) = self.ready.pop_front() {
                return Some(opening);
            }
            let (group, closes) = self.group()?;
            let opens = group.first()?.opens;
            self.ready.extend(self.subtract_exclusions(&group, closes));
            if self.ready.is_empty() {
                // The run lies inside an exclusion, which may cover many more, so skip to its end.
                let exclusions = self.maintenance.exclusions().iter();
                let mut covering =
                    exclusions.filter(|exclusion| exclusion.from <= opens && opens < exclusion.to);
                if let Some(exclusion) = covering.next() {
                    self.seek(exclusion.to);
                }
            }
        }
    }
}

fn later(time: Timestamp, by: SignedDuration) -> Timestamp {
    time.checked_add(by).unwrap_or(Timestamp::MAX)
}

fn earlier(time: Timestamp, by: SignedDuration) -> Timestamp {
    time.checked_sub(by).unwrap_or(Timestamp::MIN)
}
