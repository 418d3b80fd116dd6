//! The stored keys never change.

use pliantdb_core::access::Account;
use pliantdb_core::{CollectionName, DatabaseName, DocumentId, GroupId, SlotCount, Timestamp, ViewId};
use proptest::prelude::*;

use crate::layout::catalog::{DatabaseEntry, DatabaseId};
use crate::layout::keys::{self, *};
use crate::layout::segment::Segment;
use crate::store::key_prefixes::Space;

fn name() -> impl Strategy<Value = CollectionName> {
    "[A-Za-z0-9][A-Za-z0-9._-]{0,62}".prop_map(|name| name.parse().unwrap())
}

fn id() -> impl Strategy<Value = DocumentId> {
    "\\PC{1,20}".prop_filter_map("dots", |id| id.parse().ok())
}

#[test]
fn document_and_database_keys_are_stable() {
    let entry = DatabaseEntry {
        id: DatabaseId::FIRST,
        slots: SlotCount::default(),
    };
    let key = document(
        &entry.into(),
        &"orders".parse().unwrap(),
        &"order-1".parse().unwrap(),
    );
    assert_eq!(key, b"\0\0\0\x01\0\x06\x01orders\0order-1");
    assert_eq!(
        database(&DatabaseName::default_database()),
        b"\0\0\0\0\x02default"
    );
}

#[test]
fn view_change_and_value_keys_are_stable() {
    let entry = DatabaseEntry {
        id: DatabaseId::FIRST,
        slots: SlotCount::default(),
    };
    let (id, slot) = ("order-1".parse().unwrap(), Segment::original(6));
    let time = Timestamp::from_bits(0x0102);
    assert_eq!(
        change(entry.id, slot, time, 3),
        *b"\0\0\0\x01\0\x06\x02\0\0\0\0\0\0\x01\x02\0\0\0\x03"
    );
    assert_eq!(
        view(entry.id, slot, Space::Entries, ViewId::FIRST, 0),
        b"\0\0\0\x01\0\x06\x04\0\0\0\x01"
    );
    let key = pliantdb_core::Key::encoded(&"a".to_owned());
    assert_eq!(keys::entry(&key, &id, 0), b"\x30a\0\x01order-1");
    assert_eq!(keys::entry(&key, &id, 2), b"\x30a\0\x01order-1\0\0\x02");
    for times in [0, 2] {
        assert_eq!(
            split_entry(&keys::entry(&key, &id, times)),
            Some((key.as_slice(), &b"order-1"[..]))
        );
    }
    let namespace = "n".parse().unwrap();
    assert_eq!(
        value(&entry.into(), &namespace, &"k".parse().unwrap())[6..],
        *b"\x09n\0k"
    );
    assert_eq!(
        expiry(&entry.into(), &namespace, &"k".parse().unwrap(), 5)[6..],
        *b"\x0a\0\0\0\0\0\0\0\x05n\0k"
    );
    assert_eq!(
        owner(&entry.into(), ViewId::FIRST, &key)[6..],
        *b"\x06\0\0\0\x01\x30a\0\x01"
    );
    let accounts = [
        (Account::User("ada".parse().unwrap()), b"\0\0\0\0\x08\x01ada"),
        (Account::Role("ada".parse().unwrap()), b"\0\0\0\0\x08\x02ada"),
        (Account::ApiKey("ada".parse().unwrap()), b"\0\0\0\0\x08\x03ada"),
    ];
    for (of, key) in accounts {
        assert_eq!(account(&of), key);
    }
    assert_eq!(metadata(entry.id), b"\0\0\0\0\x05\0\0\0\x01");
    assert_eq!(
        view_of(&lazy_view(entry.id, Segment::LOCAL, ViewId::FIRST)),
        Some((entry.id, ViewId::FIRST))
    );
    let key = view(entry.id, slot, Space::Stale, ViewId::FIRST.next(), 0);
    assert_eq!(view_of(&key), Some((entry.id, ViewId::FIRST.next())));
    assert_eq!(
        lazy_view(entry.id, Segment::LOCAL, ViewId::FIRST),
        b"\0\0\0\0\x07\0\0\0\x01\0\0\0\x01"
    );
}

#[test]
fn group_record_keys_are_stable() {
    let id = GroupId::new(0x0102);
    let base = b"\0\0\0\0\x03\0\0\0\0\0\0\x01\x02";
    assert_eq!(group(id), *base);
    assert_eq!(group_record(id, GroupRecord::Position)[13..], *b"\x03");
    assert_eq!(
        group_chunk(id, 0x0304),
        *[&base[..], b"\x06\0\0\x03\x04"].concat()
    );
    assert_eq!(group_of(&group_chunk(id, 1)), Some(id));
    assert_eq!((group_of(&base[..12]), group_of(&APPLIED)), (None, None));
}

#[test]
fn reserves_space_for_other_id_kinds_and_versions() {
    let entry = DatabaseEntry {
        id: DatabaseId::FIRST,
        slots: SlotCount::try_from(1).unwrap(),
    };
    let orders = "orders".parse().unwrap();
    let key = |id: &str| document(&entry.into(), &orders, &id.parse().unwrap());
    let base = b"\0\0\0\x01\0\0\x01orders\0";
    // Tags for other kinds of id sort before all string ids, the smallest of which is a space.
    assert_eq!(key(" "), [&base[..], b" "].concat());
    assert!([&base[..], b"\x1f\xff\xff"].concat() < key(" "));
    for byte in 0..0x20u8 {
        for id in [vec![byte], vec![b'a', byte], vec![byte, b'a']] {
            let id = String::from_utf8(id).unwrap();
            assert!(id.parse::<DocumentId>().is_err(), "{byte:#x} is reserved");
        }
    }
    // A version of "a" sorts between "a" and every longer id that starts with it.
    let version = [&base[..], b"a\0\xff\xff\xff\xff\xff\xff\xff\xff"].concat();
    assert!(key("a") < version && version < key("a ") && key("a ") < key("aa"));
    assert_eq!(APPLIED, *b"\0\0\0\0\x01");
    assert_eq!(GROUPS, *b"\0\0\0\0\x03");
}

proptest! {
    #[test]
    fn sorts_by_database_slot_collection_and_id(
        a in (1..9u32, name(), id()), b in (1..9u32, name(), id()), slots in 1..5u16,
    ) {
        let slots = SlotCount::try_from(slots).unwrap();
        let parts = |(database, name, id): &(u32, CollectionName, DocumentId)| {
            (*database, slots.slot_of(id.as_str().as_bytes()), name.clone(), id.clone())
        };
        let key = |(id, name, document_id): &(u32, CollectionName, DocumentId)| {
            let entry = DatabaseEntry { id: DatabaseId::from(*id), slots };
            document(&entry.into(), name, document_id)
        };
        prop_assert_eq!(key(&a).cmp(&key(&b)), parts(&a).cmp(&parts(&b)));
        let (database, slot, name, id) = parts(&a);
        let prefix = collection(DatabaseId::from(database), Segment::original(slot.get()), &name, 0);
        let whole = key(&a);
        prop_assert_eq!(whole.strip_prefix(prefix.as_slice()), Some(id.as_str().as_bytes()));
    }
}
