//! Segment ids, descriptors and maps.

use std::ops::Range;

use pliantdb_core::{SlotCount, Subslot};

use crate::layout::catalog::{DatabaseEntry, DatabaseId};
use crate::layout::extent::Extent;
use crate::layout::keys;
use crate::layout::segment::{Descriptor, Segment};
use crate::layout::segment_id::SegmentId;
use crate::layout::segment_map::SegmentMap;
use crate::store::key_prefixes::Space;
use crate::store::{Batch, Durability, MemoryStore, OrderedStore, StoreError};

const ID: DatabaseId = DatabaseId::FIRST;

/// Each slot has 16 indexes.
fn range(indexes: Range<u16>) -> Range<Subslot> {
    SlotCount::default().subslot(indexes.start)..SlotCount::default().subslot(indexes.end)
}

fn extent(indexes: Range<u16>) -> Extent {
    Extent::new(
        DatabaseEntry {
            id: ID,
            slots: SlotCount::default(),
        },
        range(indexes),
    )
}

fn packed(indexes: Range<u16>) -> Segment {
    Segment::packed(SlotCount::default(), range(indexes))
}

#[test]
fn descriptors_are_stable() {
    assert_eq!(keys::descriptor(ID, packed(52..64)), *b"\0\0\0\x01\x20\x68\0");
    assert_eq!(
        Descriptor::active(packed(52..64)).encode().unwrap(),
        b"\x01\x8d\xa0\x02\x04\0"
    );
}

#[test]
fn an_extent_has_the_keys_of_its_whole_slots_and_of_its_packed_segments() {
    for (indexes, ids) in [
        (48..80, [3..5, 8288..8352]),
        (52..88, [4..5, 8296..8368]),
        (52..53, [0..0, 8296..8298]),
        (52..52, [0..0, 0..0]),
    ] {
        let extent = extent(indexes);
        for id in (0..20).chain(8190..8710).chain([16_384 + 52, u16::MAX]) {
            let key = keys::space(
                ID,
                Segment::pseudo(SegmentId::from_bytes(id.to_be_bytes())),
                Space::Documents,
                0,
            );
            let is_in = extent
                .keys()
                .any(|range| range.start <= key && key < range.end.unwrap());
            assert_eq!(is_in, ids.iter().any(|ids| ids.contains(&id)), "{extent:?} {id}");
            assert_eq!(extent.check(&key).is_ok(), is_in);
        }
    }
}

#[test]
fn a_rejection_names_a_fraction_only_if_the_shard_has_one() {
    for (indexes, expected) in [(48..64, "slot 4 does"), (52..64, "slot 4.5 does")] {
        let map = SegmentMap::packed(extent(indexes));
        let key = keys::segment_prefix(ID, map.segment_of(range(72..73).start));
        let message = map.extent().check(&key).unwrap_err().to_string();
        assert!(message.starts_with(expected), "{message}");
    }
}

#[test]
fn overlaps_and_fractional_gaps_are_corrupt() {
    for (first, second) in [
        (16..40, 32..64),
        (16..24, 32..64),
        (0..32, 32..64),
        (16..32, 32..80),
    ] {
        let map = SegmentMap::new(extent(16..64), vec![packed(first), packed(second)], Vec::new());
        assert!(matches!(map, Err(StoreError::Corrupt(_))), "{map:?}");
    }
}

#[test]
fn a_map_is_read_from_the_descriptors_of_its_extent() {
    let (store, mut batch) = (MemoryStore::default(), Batch::default());
    let read = |batch: &Batch| {
        store.write(batch, Durability::Buffered).unwrap();
        SegmentMap::read(&store.snapshot(), extent(8..72))
    };
    for segment in [0..8, 8..32, 48..72, 72..256].map(packed) {
        batch.put(
            keys::descriptor(ID, segment),
            Descriptor::active(segment).encode().unwrap(),
        );
        batch.put(keys::space(ID, segment, Space::Documents, 0), b"");
    }
    let output = read(&batch).unwrap().output(range(8..72));
    assert_eq!(output.id(), packed(8..32).id().next());
    let filling = Descriptor {
        range: output.range(),
        filling: Some(Vec::new()),
    };
    batch.put(keys::descriptor(ID, output), filling.encode().unwrap());
    let map = read(&batch).unwrap();
    assert_eq!(
        map.active(),
        [packed(8..32), Segment::original(2), packed(48..72)]
    );
    assert_eq!(map.filling(), [output]);
    batch.put(keys::space(ID, packed(32..48), Space::Documents, 0), b"");
    assert!(read(&batch).unwrap_err().to_string().contains("no descriptor"));
}
