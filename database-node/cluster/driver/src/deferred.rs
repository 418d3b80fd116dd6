//! Holds a group's work back for a short time, so that it is done in fewer and larger batches.

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_cluster::Instant;
use pliantdb_core::GroupId;

pub(crate) struct Deferred<T> {
    items: BTreeMap<GroupId, Vec<T>>,
    max_delay: Duration,
    /// When all items must be released.
    due: Option<Instant>,
}

impl<T> Deferred<T> {
    pub(crate) fn new(max_delay: Duration) -> Self {
        Self {
            items: BTreeMap::new(),
            max_delay,
            due: None,
        }
    }

    pub(crate) fn extend(&mut self, group: GroupId, items: impl IntoIterator<Item = T>, now: Instant) {
        self.items.entry(group).or_default().extend(items);
        self.due.get_or_insert(now.after(self.max_delay));
    }

    /// Removes the items of the groups that are ready, or of all groups if they are due.
    pub(crate) fn release(
        &mut self,
        now: Instant,
        is_ready: impl Fn(GroupId) -> bool,
    ) -> Vec<(GroupId, Vec<T>)> {
        let is_due = self.due.is_some_and(|due| due <= now);
        let released = self
            .items
            .extract_if(.., |group, _| is_due || is_ready(*group))
            .collect();
        self.due.take_if(|_| self.items.is_empty());
        released
    }

    /// The time until [`Self::release`] must be called; `None` if nothing is held.
    pub(crate) fn until_due(&self, now: Instant) -> Option<Duration> {
        self.due.map(|due| due.since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_are_held_in_order_until_their_group_is_ready_or_they_are_due() {
        let (start, delay) = (Instant::from_nanos(0), Duration::from_millis(5));
        let [one, two] = [1, 2].map(GroupId::new);
        let mut deferred = Deferred::new(delay);
        deferred.extend(one, ['a'], start);
        deferred.extend(two, ['b'], start);
        deferred.extend(one, ['c'], start.after(delay / 2));
        assert_eq!(deferred.release(start, |group| group == two), [(two, vec!['b'])]);
        assert_eq!(deferred.until_due(start), Some(delay));
        assert_eq!(
            deferred.release(start.after(delay), |_| false),
            [(one, vec!['a', 'c'])]
        );
        assert_eq!(deferred.until_due(start), None);
    }
}
