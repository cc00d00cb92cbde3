//! Tests of reading both encodings. Items are shown as exports write them.

use super::*;
use crate::{Compression, Format, ObjectReader};

fn read_in_pieces(bytes: &[u8], piece_bytes: usize) -> Vec<String> {
    let mut reader = ObjectReader::new(&Format::Ion, Compression::None, &[]);
    let mut rows: Vec<_> = bytes.chunks(piece_bytes).flat_map(|it| reader.push(it)).collect();
    rows.extend(reader.finish());
    let show = |row: Result<_, RowError>| match row {
        Ok(item) => {
            let mut out = Vec::new();
            write::item(&mut out, &item);
            String::from_utf8(out).unwrap()
        }
        Err(RowError::Invalid(reason)) => format!("skip: {reason}"),
        Err(RowError::Malformed(reason)) => format!("end: {reason}"),
    };
    rows.into_iter().map(|row| show(row.item)).collect()
}

/// Also checks that it does not matter where a small input is divided.
fn read(bytes: impl AsRef<[u8]>) -> Vec<String> {
    let bytes = bytes.as_ref();
    let rows = read_in_pieces(bytes, usize::MAX);
    if bytes.len() < 1024 {
        (1..bytes.len()).for_each(|size| assert_eq!(read_in_pieces(bytes, size), rows, "{size}"));
    }
    rows
}

/// An item with this value as `a`, followed by an empty item.
fn text(value: &str) -> Vec<String> {
    read(format!("{{Item:{{a:{value}}}}}\n{{Item:{{}}}}"))
}

/// A version marker, and a table that defines `Item` and `a` as the symbols 10 and 11.
const PREAMBLE: &[u8] = b"\xe0\x01\x00\xea\xec\x81\x83\xd9\x87\xb7\x84Item\x81a";
const EMPTY_ROW: &[u8] = b"\xd2\x8a\xd0";

fn framed(descriptor: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let mut length = [21, 14, 7, 0].map(|shift| (body.len() >> shift) as u8 & 0x7f);
    length[3] |= 0x80;
    [&[descriptor][..], &length, &body].concat()
}

fn binary_row(value: &[u8]) -> Vec<u8> {
    framed(0xde, &[b"\x8a", &framed(0xde, &[b"\x8b", value])])
}

fn added_symbol(symbol: &str) -> Vec<u8> {
    let symbols = framed(0xbe, &[&framed(0x8e, &[symbol.as_bytes()])]);
    framed(0xee, &[b"\x81\x83", &framed(0xde, &[b"\x86\x71\x03\x87", &symbols])])
}

/// Like [`text`].
fn binary(value: &[u8]) -> Vec<String> {
    read([PREAMBLE, &binary_row(value), EMPTY_ROW].concat())
}

#[track_caller]
fn assert_skips(rows: Vec<String>, reason: &str) {
    assert!(rows[0].starts_with("skip: ") && rows[0].contains(reason), "{:.300}", rows[0]);
    assert_eq!(rows[1..], ["{}"]);
}

#[track_caller]
fn assert_ends(rows: Vec<String>, reason: &str) {
    let last = rows.last().unwrap();
    assert!(last.starts_with("end: ") && last.contains(reason), "{last:.300}");
}

#[test]
fn every_text_notation_is_read() {
    for (written, expected) in [
        ("[null, null.int, true, false,]", "[null,null,true,false]"),
        ("[7, -0, 1_000, 0xFf, -0b101]", "[7.,0.,1d3,255.,-5.]"),
        ("[7., 1.50, 4D+2, -15d-1, 0.1e0, 123d-5]", "[7.,1.5,4d2,-1.5,0.1,0.00123]"),
        ("1.1000000000000000888e+0", "1.1"),
        (r#"{"$10":1, "é'\n\0":2}"#, r"{'$10':1.,'é\'\n\x00':2.}"),
        ("0xffff_ffff_ffff_ffff_f", "295147905179352825855."),
        (r#""é\xe9\u00e9\U0001f600\ud83d\ude00'\?\0\v""#, r#""ééé😀😀'?\u0000\u000b""#),
        ("'''it's\r\n''' /* ''' */ '''a\\\r\nb'''", r#""it's\nab""#),
        ("[red, 'null', '', nullable]", r#"["red","null","","nullable"]"#),
        (
            r#"[{{ //8 = }}, {{}}, {{"\xff"}}, {{ '''a''' '''}''' }}]"#,
            "[{{//8=}},{{}},{{/w==}},{{YX0=}}]",
        ),
        ("{'b c' : 1/**/, \"null\":2, '''d''':{}, // }\n}", "{'b c':1.,d:{},'null':2.}"),
        ("note :: '$dynamodb_SS'::[b, \"a\"]", r#"$dynamodb_SS::["a","b"]"#),
        ("$dynamodb_NS::[2, meters::1.5]", "$dynamodb_NS::[1.5,2.]"),
        ("$dynamodb_BS::[{{YQ==}}]", "$dynamodb_BS::[{{YQ==}}]"),
    ] {
        assert_eq!(text(written), [&format!("{{a:{expected}}}"), "{}"], "{written}");
    }
}

#[test]
fn every_binary_type_is_read() {
    for (written, expected) in [
        (&b"\xb6\x0f\xdf\x01\xff\x10\x11"[..], "[null,null,false,true]"),
        (b"\xb6\x20\x22\x01\x00\x31\x05", "[0.,256.,-5.]"),
        (b"\xb6\x40\x44\x3d\xcc\xcc\xcd", "[0.,0.1]"),
        (b"\x48\xbf\xf8\0\0\0\0\0\0", "-1.5"),
        (b"\xba\x50\x51\x81\x52\xc1\x8f\x53\x00\xe4\x04", "[0.,0.,-1.5,4d100]"),
        (b"\xb9\x71\x04\x82\xc3\xa9\x91a\xa1\xff", r#"["name","é",{{YQ==}},{{/w==}}]"#),
        (b"\xd1\x84\x80\x00\x8b\x11", "{a:true}"),
        (b"\xe3\x81\x84\x11", "true"),
    ] {
        assert_eq!(binary(written), [&format!("{{a:{expected}}}"), "{}"], "{written:x?}");
    }
}

#[test]
fn rows_are_top_level_values_or_the_elements_of_a_list() {
    let rows =
        read("$ion_1_0 $ion_symbol_table::{} {Item:{}}[{Item:{}},\n{x:1,Item:{}},][] // end");
    assert_eq!(rows, ["{}"; 3]);
    let list = framed(0xbe, &[EMPTY_ROW, EMPTY_ROW]);
    assert_eq!(read([PREAMBLE, &list, b"\x00", PREAMBLE, EMPTY_ROW].concat()), ["{}"; 3]);
    assert!(read("").is_empty() && read("$ion_1_0").is_empty() && read(PREAMBLE).is_empty());
}

#[test]
fn a_value_that_no_item_can_hold_costs_only_its_row() {
    for (written, reason) in [
        ("2020-01-02T03:04+01:00", "Attribute a: DynamoDB has no type for a timestamp"),
        ("(a + \")\" (-1))", "S-expression"),
        ("nan", "NaN"),
        ("-inf", "infinite"),
        ("1e-999", "underflow"),
        ("1d126", "overflow"),
        (&"1".repeat(39), "38 significant digits"),
        ("{b:1,b:2}", "b occurs twice"),
        ("{'':1}", "Empty attribute name"),
        ("$dynamodb_SS::[]", "not empty"),
        ("$dynamodb_SS::[1]", "another type"),
        ("$dynamodb_NS::[1,1.0]", "duplicates"),
        ("$dynamodb_ss::[a]", "not a set type"),
    ] {
        assert_skips(text(written), reason);
    }
    for row in ["1", "{a:1}", "{Item:1}", "{Item:{},Item:{}}"] {
        assert_skips(read(format!("{row} {{Item:{{}}}}")), "the form {Item:");
    }
    assert_skips(binary(b"\x63\xc0\x0f\xe4"), "timestamp");
}

#[test]
fn a_syntax_error_ends_the_object_and_names_its_position() {
    for (written, reason) in [
        ("\n\n1 2", "line 3: expected ',' or '}', found '2'"),
        ("\"open", "line 1: a string is not closed"),
        ("/* open", "comment"),
        (r#""\ud800""#, "escape"),
        ("007", "007 is not a number"),
        ("1.2.3", "not a number"),
        ("{{a}}", "base64"),
        ("null.none", "unknown type"),
        ("$10", "symbol IDs"),
    ] {
        assert_ends(text(written), reason);
    }
    assert_ends(read("$ion_1_1 {}"), "only Ion 1.0");
    assert_ends(read(b"\xe0\x01\x01\xea"), "only Ion 1.0");
    assert_ends(binary(b"\xf0"), "byte 17: the type descriptor 0xf0");
    assert_ends(binary(b"\x81\xff"), "UTF-8");
    assert_ends(binary(b"\x82a"), "longer than its container");
    assert_ends(read([PREAMBLE, b"\xb2", EMPTY_ROW].concat()), "longer than its container");
}

#[test]
fn every_truncation_is_reported() {
    let list = framed(0xbe, &[EMPTY_ROW, &binary_row(b"\x11")]);
    for (start, rest) in [(PREAMBLE, &list[..]), (b"", b"[{Item:{}}, {Item:{a:\"b\"}}]")] {
        for length in 1..rest.len() {
            assert_ends(read([start, &rest[..length]].concat()), value::TRUNCATED);
        }
    }
}

#[test]
fn symbol_tables_are_extended_and_replaced() {
    let added = added_symbol("b");
    let row = binary_row(b"\x71\x0c");
    assert_eq!(read([PREAMBLE, &added, &row].concat()), [r#"{a:"b"}"#]);
    for reset in [&PREAMBLE[..4], &PREAMBLE[4..]] {
        assert_ends(read([PREAMBLE, &added, reset, &row].concat()), "symbol 12 is not defined");
    }
    assert_ends(read([PREAMBLE, b"\xe6\x81\x83\xd3\x86\xb1\xd0"].concat()), "shared symbol");
}

#[test]
fn nesting_is_limited() {
    let in_text = |lists| text(&format!("{}true{}", "[".repeat(lists), "]".repeat(lists)));
    let in_binary = |lists| binary(&(0..lists).fold(vec![0x11], |it, _| framed(0xbe, &[&it])));
    for nested in [in_text, in_binary] {
        assert!(nested(31)[0].starts_with("{a:[["));
        assert_skips(nested(32), "Nesting Levels");
        assert_ends(nested(10_000), "nested more than 128");
    }
    for open in ["[", "(", "{a:"] {
        let mut reader = ObjectReader::new(&Format::Ion, Compression::None, &[]);
        reader.push(open.repeat(200).as_bytes());
        assert!(reader.has_ended(), "{open} is refused before the rest is read");
    }
}

#[test]
fn size_is_limited() {
    assert_skips(text(&format!("[{}]", "[],".repeat(1 << 20))), value::ITEM_TOO_LARGE);
    assert_skips(binary(&framed(0xbe, &[&vec![0x11; 1 << 20]])), value::ITEM_TOO_LARGE);
    assert_skips(binary(&framed(0x2e, &[&vec![0x11; 1 << 20]])), "38 significant digits");
    assert_ends(text(&format!("\"{}\"", "x".repeat(ROW_BYTES_MAX))), "longer than 33554432");
    assert_ends(read([PREAMBLE, b"\xde\x7f\x7f\x7f\x7f\xff"].concat()), "longer than 33554432");

    let long_symbol = added_symbol(&"x".repeat(1 << 20));
    let references = binary_row(b"\x71\x0c").repeat(100);
    assert_ends(read([PREAMBLE, &long_symbol, &references].concat()), "expand");
    assert_ends(read([PREAMBLE, &long_symbol.repeat(49)].concat()), "table is too large");
}

#[test]
fn the_item_with_the_most_values_is_within_the_limits() {
    let members: String = (0..128).map(|code| format!("\"\\x{code:02x}\",")).collect();
    let sets = format!("$dynamodb_SS::[{members}\"\"],").repeat(400 * 1024 / 129);
    assert!(text(&format!("[{sets}]"))[0].starts_with("{a:[$dynamodb_SS"));
}

#[test]
fn damaged_input_is_read_alike_whole_and_byte_by_byte() {
    let text = br#"[{Item:{a:x::[-0x1,1.5d2,null.int,"\ud83d\ude00",'''b''',{{YQ==}},(+)]}}/**/]"#;
    let values = b"\xbd\x52\xc1\x8f\xe3\x81\x84\x11\x71\x04\x21\x05\x81a";
    for valid in [text.to_vec(), [PREAMBLE, &binary_row(values)].concat()] {
        for (at, byte) in (0..valid.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut damaged = valid.clone();
            damaged[at] = byte;
            assert_eq!(read_in_pieces(&damaged, 1), read_in_pieces(&damaged, usize::MAX));
        }
    }
}
