//! Byte order marks, `--encoding`, and files that do not fit their encoding.

use pliantdb_import::Options;

use crate::{assert_mentions, read, utf16, with};

const TABLE: &str = "_id,part\np1,Nut\np2,Öse\n";
const LATIN: &[u8] = b"_id,part\np1,Nut\np2,\xd6se\n";
const PARTS: [&str; 2] = [r#"p1 {"part":"Nut"}"#, r#"p2 {"part":"Öse"}"#];

/// An empty name gives the default options.
fn declared(name: &str) -> Options {
    with(|options| options.encoding = (!name.is_empty()).then(|| name.parse().unwrap()))
}

#[track_caller]
fn assert_refused(content: impl AsRef<[u8]>, encoding: &str, parts: &[&str]) {
    assert_mentions(&[read("t.csv", content, &declared(encoding)).unwrap_err()], parts);
}

#[test]
fn byte_order_mark_overrides_the_flag() {
    let marked = format!("\u{feff}{TABLE}");
    for (content, name) in [
        (utf16(&marked, u16::to_le_bytes), "UTF-16LE"),
        (utf16(&marked, u16::to_be_bytes), "UTF-16BE"),
        (marked.into_bytes(), "UTF-8"),
    ] {
        for flag in ["", "utf-8", "utf-16", "cp1252"] {
            let found = read("t.csv", &content, &declared(flag)).unwrap();
            assert_eq!(found.detected.encoding, name);
            assert_eq!(found.clean(), PARTS);
        }
    }
}

#[test]
fn other_encodings_need_the_flag() {
    assert_refused(LATIN, "", &["line 3", "0xd6", "--encoding"]);
    assert_refused(b"a\n\xc3\x96\xc3\x96\n\xd6\n", "", &["line 3", "0xd6"]);
    assert_eq!(read("t.csv", LATIN, &declared("latin-1")).unwrap().clean(), PARTS);
}

#[test]
fn undecodable_bytes_reject_their_record() {
    let found = read("t.csv", LATIN, &declared("utf-8")).unwrap();
    assert_mentions(&found.rejected, &["3: ", "--encoding"]);

    let mut late = "{}\n".repeat(100_000).into_bytes();
    late.extend(b"\"\xd6\"\n");
    let found = read("t.jsonl", late, &declared("")).unwrap();
    assert_mentions(&found.rejected, &["100001: ", "--encoding"]);

    let mut lone_surrogate = utf16("\u{feff}a,b\n1,2\n3,", u16::to_le_bytes);
    lone_surrogate.extend([0, 0xd8, b'x', 0]);
    let found = read("t.csv", lone_surrogate, &declared("")).unwrap();
    assert_mentions(&found.rejected, &["3: it is not valid UTF-16LE"]);
}

#[test]
fn utf16_without_a_mark_needs_its_byte_order() {
    for (to_bytes, order) in [
        (u16::to_le_bytes as fn(u16) -> [u8; 2], "utf-16le"),
        (u16::to_be_bytes as fn(u16) -> [u8; 2], "utf-16be"),
    ] {
        let found = read("t.csv", utf16(TABLE, to_bytes), &declared(order));
        assert_eq!(found.unwrap().clean(), PARTS);
        // Both are valid UTF-8 too. The second one has the byte of a line end before its first NUL.
        for table in ["_id,part\np1,Nut\n", "名前\n上\n"] {
            for flag in ["", "cp1252"] {
                assert_refused(utf16(table, to_bytes), flag, &["--encoding utf-16le"]);
            }
        }
    }
}

#[test]
fn binary_files_and_utf32_are_refused() {
    assert_refused(b"PK\x03\x04\x14\0", "", &["line 1", "workbook", "CSV"]);
    assert_refused(b"\x28\xb5\x2f\xfd", "", &["line 1", "archive"]);
    assert_refused(b"\xff\xfe\0\0a\0\0\0\n\0\0\0", "", &["line 1", "UTF-32"]);
}

#[test]
fn nul_in_a_cell_is_kept() {
    let found = read("t.csv", "_id,part\np1,a\0b\n", &declared("")).unwrap();
    assert_eq!(found.clean(), [r#"p1 {"part":"a\u0000b"}"#]);

    let at_line_end = "_id,part\np1,a\0\n";
    assert_refused(at_line_end, "", &["line 2", "--encoding utf-8"]);
    let found = read("t.csv", at_line_end, &declared("utf-8")).unwrap();
    assert_eq!(found.clean(), [r#"p1 {"part":"a\u0000"}"#]);
}

#[test]
fn marks_of_concatenated_files_are_not_data() {
    let lines = "\u{feff}{\"_id\":\"a\"}\n\u{feff}{\"_id\":\"b\"}\n";
    let found = read("t.jsonl", lines, &declared("")).unwrap();
    assert_eq!(found.clean(), ["a {}", "b {}"]);

    let tables = "\u{feff}_id,n\nx,1\n\u{feff}_id,n\ny,2\n";
    let found = read("t.csv", tables, &declared("")).unwrap();
    assert_mentions(&found.rejected, &["3: ", "repeats the header"]);
}
