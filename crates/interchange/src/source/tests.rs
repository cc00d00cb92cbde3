//! Tests of reading: what an export wrote, CSV, compression, and bytes that are neither.

use super::*;
use crate::data::{DataFile, OutputFormat};
use flate2::write::GzEncoder;
use meridian_model::{AttributeValue, Item, KeyKind, Number, value_bytes};
use proptest::prelude::*;
use std::io::Write as _;

fn read(format: &Format, compression: Compression, bytes: &[u8], at_a_time: usize) -> Vec<Row> {
    let attributes = [KeyAttribute::new("pk", KeyKind::S), KeyAttribute::new("n", KeyKind::N)];
    let mut reader = ObjectReader::new(format, compression, &attributes);
    let mut rows: Vec<Row> =
        bytes.chunks(at_a_time.max(1)).flat_map(|part| reader.push(part)).collect();
    rows.extend(reader.finish());
    assert!(rows.iter().enumerate().all(|(at, row)| row.index == at as u64), "{rows:?}");
    rows
}

/// The rows as text: items as DynamoDB JSON, errors with their kind.
fn shown(format: &Format, compression: Compression, bytes: &[u8]) -> Vec<String> {
    let show = |row: Row| match row.item {
        Ok(item) => {
            let mut out = Vec::new();
            meridian_wire::write_item(&mut out, &item);
            String::from_utf8(out).unwrap()
        }
        Err(error) => format!("{}: {error}", if error.ends_object() { "end" } else { "skip" }),
    };
    read(format, compression, bytes, 7).into_iter().map(show).collect()
}

fn json(text: &str) -> Vec<String> {
    shown(&Format::DynamoDbJson, Compression::None, text.as_bytes())
}

fn csv(delimiter: u8, header: Option<&[&str]>, text: &str) -> Vec<String> {
    let header = header.map(|names| names.iter().map(|&name| name.to_owned()).collect());
    let format = Format::Csv(CsvOptions { delimiter, header });
    shown(&format, Compression::None, text.as_bytes())
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut gzip = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(bytes).unwrap();
    gzip.finish().unwrap()
}

fn zstd(bytes: &[u8]) -> Vec<u8> {
    zstd::stream::encode_all(bytes, 1).unwrap()
}

#[test]
fn lines_are_items() {
    assert_eq!(
        json("{\"Item\":{\"pk\":{\"S\":\"a\"}}}\n\n {\"Item\":{\"pk\":{\"S\":\"b\"}}} "),
        [r#"{"pk":{"S":"a"}}"#, r#"{"pk":{"S":"b"}}"#]
    );
    assert!(json("").is_empty());
}

#[test]
fn a_line_that_is_no_item_is_passed_over_and_one_that_is_no_json_ends_the_object() {
    let text = "{\"Item\":{\"pk\":{\"S\":\"a\"}}}\n{\"Key\":1}\n{\"Item\":{\"pk\":{\"N\":\"x\"}}}\n\
                {\"Item\":3}\nnot json\n{\"Item\":{\"pk\":{\"S\":\"b\"}}}\n";
    let shown = json(text);
    assert_eq!(shown.len(), 5, "{shown:?}");
    assert_eq!(shown[0], r#"{"pk":{"S":"a"}}"#);
    assert_eq!(shown[1], "skip: The line has no member Item");
    assert!(shown[2].starts_with("skip: ") && shown[3].starts_with("skip: "), "{shown:?}");
    assert_eq!(shown[4], "end: The line is not JSON");
}

#[test]
fn a_line_may_have_several_items() {
    let item = |name: &str| format!("{{\"Item\":{{\"pk\":{{\"S\":\"{name}\"}}}}}}");
    let shown = |name: &str| format!("{{\"pk\":{{\"S\":\"{name}\"}}}}");
    let a = item("a");
    let b = item("b");
    let c = item("c");
    assert_eq!(json(&format!("{a}{b} \t{c}\r\n{a}")), ["a", "b", "c", "a"].map(shown));
    let found = json(&format!("{a}{{\"Item\":3}}{{}} {b}, {c}\n{c}"));
    assert_eq!(found.len(), 5, "{found:?}");
    assert_eq!((&found[0], &found[3]), (&shown("a"), &shown("b")));
    assert!(found[1].starts_with("skip: ") && found[2].starts_with("skip: "), "{found:?}");
    assert_eq!(found[4], "end: The line is not JSON");
}

#[test]
fn the_encoding_is_detected_from_the_first_bytes() {
    let json = "{\"Item\":{\"pk\":{\"S\":\"é\"}}}\n";
    let csv = "pk\né\n";
    let utf16 = |text: &str, to: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to).collect();
    let utf32 = |text: &str| text.chars().flat_map(|one| u32::from(one).to_le_bytes()).collect();
    let csv_format = Format::Csv(CsvOptions::default());
    for (format, text) in [(Format::DynamoDbJson, json), (csv_format, csv)] {
        let marked = format!("\u{feff}{text}");
        let cases: [(Vec<u8>, &str); 7] = [
            (text.into(), ""),
            (marked.clone().into(), ""),
            (utf16(text, u16::to_le_bytes), "UTF-16"),
            (utf16(text, u16::to_be_bytes), "UTF-16"),
            (utf16(&marked, u16::to_le_bytes), "UTF-16"),
            (utf16(&marked, u16::to_be_bytes), "UTF-16"),
            (utf32(&marked), "UTF-32"),
        ];
        for (bytes, refused) in cases {
            for at_a_time in [1, 3, 1000] {
                let rows = read(&format, Compression::None, &bytes, at_a_time);
                let told = match rows.as_slice() {
                    [Row { item: Ok(item), .. }] if item.len() == 1 => String::new(),
                    [Row { item: Err(error), .. }] if error.ends_object() => error.to_string(),
                    other => panic!("{text} {refused}: {other:?}"),
                };
                let expected = format!("The object is in {refused}: only UTF-8 is supported");
                assert_eq!(told, if refused.is_empty() { "" } else { &expected }, "{text}");
            }
        }
    }
}

#[test]
fn another_delimiter_is_named() {
    let semicolons = "end: The header is one column, pk;n. If ';' separates the columns, set \
                      Delimiter in InputFormatOptions to it";
    assert_eq!(csv(b',', None, "pk;n\na;1\n"), [semicolons]);
    assert!(csv(b';', None, "pk,n\na,1\n")[0].contains("If ',' separates the columns"));
    assert!(csv(b',', None, "pk\tn\n")[0].contains("If '\\t' separates the columns"));
    let stated = csv(b',', Some(&["pk", "n"]), "a;1\n");
    assert!(stated[0].ends_with("If ';' separates them, set Delimiter to it"), "{stated:?}");
    assert_eq!(csv(b',', None, "pk\na;b\n"), [r#"{"pk":{"S":"a;b"}}"#]);
}

#[test]
fn a_line_that_is_too_long_is_passed_over() {
    let mut text = b"{\"Item\":{}}\n".to_vec();
    text.resize(text.len() + ROW_BYTES_MAX + 1, b' ');
    text.extend_from_slice(b"\n{\"Item\":{}}\n");
    let rows = read(&Format::DynamoDbJson, Compression::None, &text, 1 << 20);
    let taken: Vec<bool> = rows.iter().map(|row| row.item.is_ok()).collect();
    assert_eq!(taken, [true, false, true]);
}

#[test]
fn the_longest_item_fits_into_a_line() {
    // Nothing has more characters a byte than a list of sets of the smallest numbers.
    let numbers = (1..100).map(|n| Number::parse(&format!("{n}e-130")).unwrap());
    let set = AttributeValue::Ns(numbers.collect());
    let mut text = Vec::new();
    meridian_wire::write_value(&mut text, &set);
    let sets = 400 * 1024 / (1 + value_bytes(&set));
    assert!(sets * (text.len() + 1) < ROW_BYTES_MAX, "{sets} of {}", text.len());
}

#[test]
fn columns_become_texts_but_for_keys() {
    let text = "\u{feff}pk,n,v,empty\r\na,1.50,2,\n\"b,\"\"x\"\"\n\",2,\"\",e\n\nc,3,é,";
    assert_eq!(
        csv(b',', None, text),
        [
            r#"{"n":{"N":"1.5"},"pk":{"S":"a"},"v":{"S":"2"}}"#,
            r#"{"empty":{"S":"e"},"n":{"N":"2"},"pk":{"S":"b,\"x\"\n"}}"#,
            r#"{"n":{"N":"3"},"pk":{"S":"c"},"v":{"S":"é"}}"#,
        ]
    );
}

#[test]
fn a_stated_header_makes_the_first_line_data() {
    for delimiter in *b";:|\t " {
        let text = format!("pk{0}v", char::from(delimiter));
        let header: &[&str] = &["pk", "v"];
        assert_eq!(csv(delimiter, Some(header), &text), [r#"{"pk":{"S":"pk"},"v":{"S":"v"}}"#]);
        assert!(csv(delimiter, None, &text).is_empty());
    }
}

#[test]
fn rows_that_do_not_fit_are_passed_over_and_a_bad_header_ends_the_object() {
    let fits = r#"{"n":{"N":"1"},"pk":{"S":"a"}}"#;
    assert_eq!(
        csv(b',', None, "pk,n\na\na,1,2\na,x\na,1\n"),
        [
            "skip: The row has 1 fields, and the header 2 columns",
            "skip: The row has 3 fields, and the header 2 columns",
            "skip: The key n is not a number: The parameter cannot be converted to a numeric value: x",
            fits
        ]
    );
    assert_eq!(csv(b',', None, "pk,pk\na,b"), ["end: The header names a column twice"]);
    assert_eq!(csv(b',', None, "pk,\na,b"), ["end: The header has a column without a name"]);
    let wide = vec!["x"; 257].join(",");
    assert_eq!(csv(b',', Some(&["pk"]), &wide), ["end: A row has more than 255 columns"]);
}

#[test]
fn a_quote_that_is_never_closed_ends_the_object() {
    let good = r#"{"pk":{"S":"a"},"v":{"S":"1"}}"#;
    let end = "end: A quote is never closed, so the rest of the object would be one field";
    assert_eq!(csv(b',', None, "pk,v\na,1\nb,\"2\nc,3\nd,4\n"), [good, end]);
    assert_eq!(csv(b',', None, "pk,v\na,1\nb,\""), [good, end]);
    assert_eq!(csv(b',', None, "pk,v\na,1\nb,\"2\"\""), [good, end]);
    for closed in
        ["pk,v\na,1", "pk,v\na,\"1\"", "pk,v\na,\"1\"\n", "pk,v\r\na,1\r", "pk,v\na,1\r\n\n"]
    {
        assert_eq!(csv(b',', None, closed), [good], "{closed:?}");
    }
    assert!(csv(b',', None, "").is_empty());
}

#[test]
fn a_byte_order_mark_is_no_part_of_the_first_field() {
    let header = || Some(vec!["pk".to_owned()]);
    let text = "\u{feff}\"a\"\nb\n";
    for (header, expected) in [(None, vec!["b"]), (header(), vec!["a", "b"])] {
        let format = Format::Csv(CsvOptions { delimiter: b',', header });
        for at_a_time in 1..=text.len() {
            let rows = read(&format, Compression::None, text.as_bytes(), at_a_time);
            let found: Vec<Item> = rows.into_iter().map(|row| row.item.unwrap()).collect();
            let texts: Vec<_> = found.iter().flat_map(Item::values).cloned().collect();
            let expected: Vec<_> =
                expected.iter().map(|text| AttributeValue::S((*text).to_owned())).collect();
            assert_eq!(texts, expected, "{at_a_time} bytes at a time");
        }
    }
}

#[test]
fn a_byte_order_mark_crlf_and_blank_lines_change_nothing() {
    for (format, clean) in [
        (Format::DynamoDbJson, "{\"Item\":{\"pk\":{\"S\":\"a\"}}}\n{\"Item\":{}}\n"),
        (Format::Ion, "$ion_1_0\n{Item:{pk:\"a\", // note\nn:1\n}}\n{Item:{}}\n"),
        (Format::Csv(CsvOptions::default()), "pk,v\na,1\nb,\"2\"\n"),
    ] {
        let expected = read(&format, Compression::None, clean.as_bytes(), usize::MAX);
        assert_eq!(expected.iter().map(|row| row.item.is_ok()).collect::<Vec<_>>(), [true; 2]);
        for start in ["", "\u{feff}", "\n", "\u{feff} \r\n"] {
            for line_end in ["\n", "\r\n", "\r", "\n\n", "\r\n \t\r\n"] {
                let text = start.to_owned() + &clean.replace('\n', line_end);
                for size in 1..=text.len() {
                    let rows = read(&format, Compression::None, text.as_bytes(), size);
                    assert_eq!(rows, expected, "{text:?} in pieces of {size}");
                }
            }
        }
    }
}

#[test]
fn ion_rows_before_a_decompression_error_are_kept() {
    let parts = [zstd(b"{Item:{pk:\"a\""), zstd(b"}}"), b"damaged".to_vec()];
    let mut reader = ObjectReader::new(&Format::Ion, Compression::Zstd, &[]);
    let rows = parts.iter().flat_map(|part| reader.push(part));
    assert_eq!(rows.map(|row| row.item.is_ok()).collect::<Vec<_>>(), [true, false]);
}

#[test]
fn compression_is_undone() {
    let line = "{\"Item\":{\"pk\":{\"S\":\"a\"}}}\n".repeat(3);
    let plain = line.as_bytes();
    let twice = [gzip(plain), gzip(plain)].concat();
    let frames = [zstd(plain), zstd(plain)].concat();
    let format = Format::DynamoDbJson;
    for (compression, bytes, rows) in [
        (Compression::Gzip, gzip(plain), 3),
        (Compression::Gzip, twice, 6),
        (Compression::Zstd, zstd(plain), 3),
        (Compression::Zstd, frames, 6),
        (Compression::Gzip, Vec::new(), 0),
        (Compression::Zstd, Vec::new(), 0),
        (Compression::Gzip, gzip(b""), 0),
    ] {
        for at_a_time in [1, 5, 100_000] {
            let found = read(&format, compression, &bytes, at_a_time);
            assert_eq!(found.len(), rows, "{compression:?} {at_a_time}");
            assert!(found.iter().all(|row| row.item.is_ok()));
        }
    }
}

#[test]
fn what_is_not_compressed_so_or_ends_too_early_is_one_error() {
    let plain = "{\"Item\":{\"pk\":{\"S\":\"a\"}}}\n".repeat(100);
    let gz = gzip(plain.as_bytes());
    let zst = zstd(plain.as_bytes());
    let cases: [(Compression, &[u8]); 6] = [
        (Compression::Gzip, plain.as_bytes()),
        (Compression::Zstd, plain.as_bytes()),
        (Compression::Gzip, &gz[..gz.len() - 1]),
        (Compression::Zstd, &zst[..zst.len() - 1]),
        (Compression::Gzip, &zst),
        (Compression::None, &gz),
    ];
    for (compression, bytes) in cases {
        let rows = read(&Format::DynamoDbJson, compression, bytes, 16);
        let bad = rows.iter().filter(|row| row.item.is_err()).count();
        assert_eq!(bad, 1, "{compression:?}: {rows:?}");
        assert!(rows.last().unwrap().item.as_ref().is_err_and(RowError::ends_object));
    }
}

#[test]
fn plain_bytes_are_counted() {
    let plain = b"{\"Item\":{}}\n";
    let mut reader = ObjectReader::new(&Format::DynamoDbJson, Compression::Gzip, &[]);
    reader.push(&gzip(plain));
    reader.finish();
    assert_eq!(reader.plain_bytes(), plain.len() as u64);
    assert!(reader.has_ended());
}

fn value() -> impl Strategy<Value = AttributeValue> {
    let number = || (-1_000_000i64..1_000_000).prop_map(|n| Number::parse(&n.to_string()).unwrap());
    let bytes = || prop::collection::vec(any::<u8>(), 1..8);
    let leaf = prop_oneof![
        any::<String>().prop_map(AttributeValue::S),
        number().prop_map(AttributeValue::N),
        bytes().prop_map(AttributeValue::B),
        any::<bool>().prop_map(AttributeValue::Bool),
        Just(AttributeValue::Null),
        prop::collection::btree_set(any::<String>(), 1..4).prop_map(AttributeValue::Ss),
        prop::collection::btree_set(number(), 1..4).prop_map(AttributeValue::Ns),
        prop::collection::btree_set(bytes(), 1..4).prop_map(AttributeValue::Bs),
    ];
    leaf.prop_recursive(3, 12, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(AttributeValue::L),
            prop::collection::btree_map("[a-z]{1,4}", inner, 0..4).prop_map(AttributeValue::M),
        ]
    })
}

fn items() -> impl Strategy<Value = Vec<Item>> {
    prop::collection::vec(prop::collection::btree_map("[a-z]{1,6}", value(), 0..5), 0..6)
}

proptest! {
    #[test]
    fn what_an_export_writes_is_read_back_equal(items in items(), at_a_time in 1usize..200, is_ion: bool) {
        let (output, input) = match is_ion {
            true => (OutputFormat::Ion, Format::Ion),
            false => (OutputFormat::DynamoDbJson, Format::DynamoDbJson),
        };
        let mut file = DataFile::new(output);
        items.iter().for_each(|item| file.add_item(item));
        let bytes = file.finish().bytes;
        let rows = read(&input, Compression::Gzip, &bytes, at_a_time);
        let read: Vec<Item> = rows.into_iter().map(|row| row.item.unwrap()).collect();
        prop_assert_eq!(read, items);
    }

    #[test]
    fn any_bytes_are_read_without_a_panic(
        bytes in prop::collection::vec(any::<u8>(), 0..300),
        at_a_time in 1usize..50,
    ) {
        for compression in [Compression::None, Compression::Gzip, Compression::Zstd] {
            for format in [Format::DynamoDbJson, Format::Ion, Format::Csv(CsvOptions::default())] {
                let rows = read(&format, compression, &bytes, at_a_time);
                let ends = rows.iter().filter(|r| r.item.as_ref().is_err_and(RowError::ends_object));
                prop_assert!(ends.count() <= 1);
            }
        }
    }
}
