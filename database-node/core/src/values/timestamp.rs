//! Hybrid logical time.

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::{SlotCount, Subslot};

/// The number of bits that count commits within a millisecond.
const COUNTER_BITS: u32 = 16;
/// The number of low bits that encode the incarnation, if there is one ([`Clock::for_incarnation`]).
const INCARNATION_BITS: u32 = 4;
/// The last millisecond that 48 bits hold (in the year 10889).
const MAX_MILLIS: u64 = (1 << (64 - COUNTER_BITS)) - 1;

/// A hybrid timestamp: 48 bits of Unix milliseconds, then a 16-bit counter within the millisecond.
///
/// Greater means later. As in Kulkarni et al., "Logical Physical Clocks" (2014), it stays close to the wall clock, and
/// remains monotonic if that clock stalls or runs backwards.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Timestamp(u64);

impl Timestamp {
    /// A timestamp before every commit.
    pub const ZERO: Self = Self(0);

    /// The timestamp with these 64 bits.
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// The first timestamp of a millisecond since the Unix epoch.
    #[must_use]
    pub const fn at_millis(millis: u64) -> Self {
        let millis = if millis > MAX_MILLIS { MAX_MILLIS } else { millis };
        Self(millis << COUNTER_BITS)
    }

    /// All 64 bits.
    #[must_use]
    pub const fn bits(self) -> u64 {
        self.0
    }

    /// The milliseconds since the Unix epoch.
    #[must_use]
    pub const fn millis(self) -> u64 {
        self.0 >> COUNTER_BITS
    }
}

impl fmt::Debug for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms+{}", self.millis(), self.0 & ((1 << COUNTER_BITS) - 1))
    }
}

/// Generates strictly increasing timestamps. The caller supplies the wall-clock time.
///
/// ```
/// use pliantdb_core::Clock;
///
/// let mut clock = Clock::default();
/// let (first, second) = (clock.next(1_000), clock.next(1_000));
/// assert!(first < second && second < clock.next(1_001));
/// assert!(clock.next(900) > second, "even if the wall clock runs backwards");
/// ```
#[derive(Debug, Clone, Default)]
pub struct Clock {
    last: Timestamp,
    /// The required low bits of its timestamps, if any.
    incarnation: Option<u64>,
    share: Option<Share>,
}

/// A shard's share of the ticks, which are timestamps without their incarnation bits.
///
/// The slots take turns, and the subslots of a slot take turns at its ticks.
#[derive(Debug, Clone)]
struct Share {
    /// The indexes of the shard's subslots.
    subslots: Range<u64>,
    slots: u64,
    subslots_per_slot: u64,
}

impl Share {
    /// The number of ticks from `tick` to the next one that the shard owns.
    fn distance(&self, tick: u64) -> u64 {
        let (Range { start, end }, parts) = (self.subslots.clone(), self.subslots_per_slot);
        let in_round = |round: u64| {
            let slot_at = |index: u64| index.saturating_sub(round % parts).div_ceil(parts);
            let first = tick.max(round * self.slots + slot_at(start));
            (first < round * self.slots + slot_at(end)).then(|| first - tick)
        };
        let round = tick / self.slots;
        // A shard without subslots commits no data, so any tick will do.
        (round..=round + parts).find_map(in_round).unwrap_or(0)
    }
}

impl Clock {
    /// A clock whose next timestamp is greater than `last`.
    #[must_use]
    pub fn after(last: Timestamp) -> Self {
        Self {
            last,
            incarnation: None,
            share: None,
        }
    }

    /// A clock whose next timestamp is greater than `last`, and whose timestamps differ from those of the 15
    /// incarnations before and after it.
    ///
    /// After a forced failover, the new incarnation does not know the timestamps of the lost commits. Wall clocks
    /// cannot keep the two apart, because they may be wrong.
    #[must_use]
    pub fn for_incarnation(last: Timestamp, incarnation: u32) -> Self {
        Self {
            last,
            incarnation: Some(u64::from(incarnation) & ((1 << INCARNATION_BITS) - 1)),
            share: None,
        }
    }

    /// Restricts the clock to the share of timestamps that belongs to a shard's subslots, so that no two shards of a database
    /// commit at the same timestamp. A shard with all slots keeps all timestamps.
    #[must_use]
    pub fn for_subslots(self, subslots: Range<Subslot>, count: SlotCount) -> Self {
        Self {
            share: Some(Share {
                subslots: subslots.start.index(count).into()..subslots.end.index(count).into(),
                slots: count.get().into(),
                subslots_per_slot: (count.subslot_count() / count.get()).into(),
            }),
            ..self
        }
    }

    /// Makes all later timestamps greater than `seen`.
    pub fn observe(&mut self, seen: Timestamp) {
        self.last = self.last.max(seen);
    }

    /// The next timestamp, given the wall clock's reading in milliseconds since the Unix epoch.
    ///
    /// It is `wall_ms` with a counter of 0 if that is later than the last timestamp, and otherwise the last timestamp
    /// plus one. A full counter carries into the milliseconds, so more than 65,536 commits in a millisecond run ahead
    /// of the wall clock instead of failing. With an incarnation, the timestamp is rounded up to end in the
    /// incarnation's bits, which leaves 4,096 per millisecond.
    pub fn next(&mut self, wall_ms: u64) -> Timestamp {
        let wall = wall_ms.min(MAX_MILLIS) << COUNTER_BITS;
        let earliest = wall.max(self.last.0.saturating_add(1));
        let padding = self.incarnation.map_or(0, |incarnation| {
            incarnation.wrapping_sub(earliest) & ((1 << INCARNATION_BITS) - 1)
        });
        let earliest = earliest.saturating_add(padding);
        let skipped = self
            .share
            .as_ref()
            .map_or(0, |share| share.distance(earliest >> INCARNATION_BITS));
        self.last = Timestamp(earliest.saturating_add(skipped << INCARNATION_BITS));
        self.last
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{Clock, MAX_MILLIS, Timestamp};

    #[test]
    fn follows_the_wall_clock_and_counts_within_a_millisecond() {
        let mut clock = Clock::default();
        assert_eq!(clock.next(1000), Timestamp::from_bits(1000 << 16));
        assert_eq!(clock.next(1000), Timestamp::from_bits((1000 << 16) + 1));
        assert_eq!(
            clock.next(900),
            Timestamp::from_bits((1000 << 16) + 2),
            "the wall clock ran backwards"
        );
        assert_eq!(clock.next(1001), Timestamp::from_bits(1001 << 16));
    }

    #[test]
    fn consecutive_incarnations_share_no_timestamp() {
        let fork = Timestamp::from_bits((1000 << 16) + 5);
        let (mut before, mut after) = (Clock::for_incarnation(fork, 1), Clock::for_incarnation(fork, 2));
        // First the wall clocks lag behind the fork, then they are correct.
        for wall_times in [[900, 990], [5000, 5000]] {
            let lost: Vec<_> = (0..100).map(|_| before.next(wall_times[0])).collect();
            let kept: Vec<_> = (0..100).map(|_| after.next(wall_times[1])).collect();
            assert!(kept.iter().all(|timestamp| !lost.contains(timestamp)), "{kept:?}");
            assert!(
                kept[0] > fork && kept[0].bits() < fork.max(Timestamp::at_millis(wall_times[1])).bits() + 16
            );
        }
    }

    #[test]
    fn shards_divide_the_ticks_of_their_slots() {
        for count in [1, 3, 16, 300] {
            let slots = crate::SlotCount::try_from(count).unwrap();
            let mut ticks = Vec::new();
            for bounds in [0, 1, 7, 64, 128, 201, u16::MAX].windows(2) {
                let range = slots.subslot(bounds[0])..slots.subslot(bounds[1]);
                let touched = u64::from(range.start.slot())..u64::from(range.end.next_slot());
                let mut clock = Clock::for_incarnation(Timestamp::ZERO, 1).for_subslots(range, slots);
                for tick in
                    std::iter::repeat_with(|| clock.next(0).bits() >> 4).take_while(|tick| *tick < 1000)
                {
                    assert!(touched.contains(&(tick % u64::from(count))));
                    ticks.push(tick);
                }
            }
            ticks.sort_unstable();
            assert_eq!(ticks, (0..1000).collect::<Vec<_>>());
        }
    }

    #[test]
    fn spills_a_full_counter_into_the_milliseconds() {
        let mut clock = Clock::after(Timestamp::from_bits((7 << 16) + 0xffff));
        assert_eq!(clock.next(7).millis(), 8);
        assert_eq!(clock.next(u64::MAX).millis(), MAX_MILLIS);
    }

    proptest! {
        #[test]
        fn never_repeats_or_goes_back(
            start in 0..u64::MAX / 2,
            incarnation in prop::option::of(any::<u32>()),
            wall_times in prop::collection::vec(prop_oneof![0..1u64 << 40, Just(5u64)], 1..200),
        ) {
            let start_at = Timestamp::from_bits(start);
            let mut clock = incarnation.map_or_else(|| Clock::after(start_at), |incarnation| Clock::for_incarnation(start_at, incarnation));
            let mut last = Timestamp::from_bits(start);
            for wall in wall_times {
                let next = clock.next(wall);
                prop_assert!(next > last);
                prop_assert!(next.millis() >= wall);
                prop_assert!(incarnation.is_none_or(|incarnation| next.bits() % 16 == u64::from(incarnation) % 16));
                last = next;
            }
        }
    }
}
