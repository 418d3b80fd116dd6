use pliantdb_core::{Subslot, Timestamp};
use proptest::collection::vec;
use proptest::prelude::*;
use xxhash_rust::xxh3::xxh3_64;

use crate::layout::block::{
    Write, WriteKind, changes, compress, decompress, frames, push, push_frame, to_batch, writes,
};
use crate::layout::catalog::DatabaseId;
use crate::layout::segment::Segment;
use crate::store::Change;

#[test]
fn encodings_are_stable() {
    let all = [
        Change::Put(b"\x09k", b"v"),
        Change::Delete(b"\x09l"),
        Change::DeleteRange(b"\x02", Some(b"\x02z")),
    ];
    let (mut block, mut list) = (Vec::new(), Vec::new());
    for change in all {
        push(&mut block, change);
    }
    assert_eq!(block, b"\x01\x02\x09k\x01v\x02\x02\x09l\x03\x01\x02\x02\x02z");
    assert_eq!(changes(&block).map(Result::unwrap).collect::<Vec<_>>(), all);
    let write = Write {
        slot: 3.into(),
        at: Timestamp::from_bits(0x0102),
        kind: WriteKind::Block,
        bytes: &[7; 300],
    };
    write.push(&mut list);
    assert_eq!(list[..14], *b"\x01\x03\0\x02\x01\0\0\0\0\0\0\xac\x02\x07");
    assert_eq!(writes(&list).collect::<Vec<_>>(), [Ok(write)]);
    for (kind, start) in [
        (WriteKind::SubslotBlock, &b"\x04\x11\xa0"[..]),
        (WriteKind::SharedBlock { end: 8.into() }, b"\x05\x08\0\x11\xa0"),
    ] {
        let (write, mut list) = (
            Write {
                slot: Subslot::from_code(0xa011),
                kind,
                ..write
            },
            Vec::new(),
        );
        write.push(&mut list);
        assert!(list.starts_with(start));
        assert_eq!(writes(&list).collect::<Vec<_>>(), [Ok(write)]);
    }
    assert_eq!(compress(b"ab").unwrap(), b"\x02\0\0\0\x03\0\0\0\x20ab");
}

#[test]
fn compression_resumes_after_incompressible_frames() {
    let hashes = (0..32_768_u32).map(|number| xxh3_64(&number.to_le_bytes()));
    let noise = Vec::from_iter(hashes.clone().flat_map(u64::to_le_bytes));
    let orders = hashes.take(4000).map(|hash| {
        let (customer, total) = (hash % 9973, hash % 499);
        format!(r#"{{"customer":"customer-{customer}","status":"shipped","total":{total}}}"#)
    });
    let orders = String::from_iter(orders).into_bytes();
    let (mut compressed, mut plain) = (Vec::new(), Vec::new());
    for frame in [&noise, &noise, &orders, &orders] {
        push_frame(&mut compressed, plain.len() as u64, frame).unwrap();
        plain.extend_from_slice(frame);
    }
    assert_eq!(decompress(&compressed).unwrap(), plain);
    let sizes = Vec::from_iter(frames(&compressed).map(|frame| frame.unwrap().1.len()));
    assert!(sizes[2] > sizes[3], "{sizes:?}");
    assert!(compressed.ends_with(&compress(&orders).unwrap()));
}

#[test]
fn a_block_changes_only_backed_up_data() {
    for change in [
        Change::Put(b"", b""),
        Change::Put(b"\x0cintent", b""),
        Change::Delete(b"\0"),
        Change::Delete(b"\x11"),
        Change::DeleteRange(b"\x09", None),
        Change::DeleteRange(b"\x09", Some(b"\x12")),
        Change::DeleteRange(b"\x01a", Some(b"\x01b")),
    ] {
        let mut block = Vec::new();
        push(&mut block, change);
        assert!(
            to_batch(&block, DatabaseId::FIRST, Segment::original(0)).is_err(),
            "{change:?}"
        );
    }
}

proptest! {
    #[test]
    fn compressed_blocks_concatenate(parts in vec(vec(0..3u8, 0..300), 0..4)) {
        let joined: Vec<u8> = parts.iter().flat_map(|part| compress(part).unwrap()).collect();
        prop_assert_eq!(decompress(&joined).unwrap(), parts.concat());
        if let Some((_, truncated)) = joined.split_last() {
            prop_assert!(decompress(truncated).is_err());
        }
    }

    #[test]
    fn decoding_stops_at_the_first_error(bytes in vec(prop_oneof![0..6u8, any::<u8>()], 0..40)) {
        prop_assert!(changes(&bytes).skip_while(Result::is_ok).count() <= 1);
        prop_assert!(writes(&bytes).skip_while(Result::is_ok).count() <= 1);
        prop_assert!(frames(&bytes).skip_while(Result::is_ok).count() <= 1);
    }
}
