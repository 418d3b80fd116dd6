//! Generates a call's ids within the shard that runs it, which saves a participant in its transaction.

use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;

use pliantdb_core::{CollectionName, DocumentId, SlotCount, Subslot};
use pliantdb_query::{Location, id_prefix};
use pliantdb_storage::internal::generate_document_id;
use uuid::Uuid;

const RECENT_CALLS: usize = 8;

/// Hashes of the keys by which a shard's last calls were routed. Many rare keys spread their inserts evenly, but a frequent one would fill
/// its shard.
#[derive(Default)]
pub(in crate::cluster::router) struct RecentKeys(VecDeque<u64>);

impl RecentKeys {
    /// Records a call's location, and returns whether no recent call had it.
    pub(super) fn insert(&mut self, home: Location, has_shard_by: impl Fn(&CollectionName) -> bool) -> bool {
        let key = match home {
            Location::Documents(collection, ids) if has_shard_by(&collection) => {
                ids.first().map(|id| id_prefix(id.as_str()).into())
            }
            Location::Documents(_, ids) => ids.first().map(|id| id.as_str().into()),
            Location::ShardKeys(keys) => keys.into_iter().next(),
            Location::UniqueKeys(..) | Location::Anywhere => None,
        };
        let Some(key) = key else { return false };
        let key = BuildHasherDefault::<DefaultHasher>::new().hash_one::<Vec<u8>>(key);
        let is_rare = !self.0.contains(&key);
        self.0.push_front(key);
        self.0.truncate(RECENT_CALLS);
        is_rare
    }
}

pub(super) fn generate_id(count: SlotCount, slots: Option<&Range<Subslot>>) -> DocumentId {
    let Some(slots) = slots.filter(|slots| !slots.is_empty()) else {
        return generate_document_id();
    };
    // A narrow shard takes hundreds of tries, and a new UUID costs a system call. Its last 32 bits are random, and those before
    // them keep it unique and ordered.
    let uuid = Uuid::now_v7().as_u128();
    loop {
        let id = DocumentId::from_u128(uuid ^ u128::from(rand::random::<u32>()));
        if slots.contains(&count.subslot_of(id.as_str().as_bytes())) {
            return id;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_stay_ordered_and_within_a_single_subslot() {
        let count = SlotCount::default();
        let slots = count.subslot(52)..count.subslot(53);
        let ids = Vec::from_iter((0..50).map(|_| generate_id(count, Some(&slots))));
        assert!(ids.is_sorted_by(|one, next| one.as_str() < next.as_str()));
        for id in ids {
            assert_eq!(count.subslot_of(id.as_str().as_bytes()), slots.start);
        }
    }

    #[test]
    fn frequent_key_or_prefix_is_rare_only_once() {
        let mut recent = RecentKeys::default();
        let mut insert = |id: String| {
            recent.insert(
                Location::Documents("products".parse().unwrap(), vec![id.parse().unwrap()]),
                |_| true,
            )
        };
        for call in 0..100 {
            assert!(insert(format!("p{call}")));
            assert_eq!(insert("bestseller".to_owned()), call == 0);
            assert_eq!(insert(format!("tenant:{call}")), call == 0);
        }
    }
}
