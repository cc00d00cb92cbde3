//! The rows of a bulk put, which may have conditions.

use super::{Compression, Format, ObjectReader};
use crate::rows::{Row, RowCondition};
use meridian_model::AttributeValue;

fn read(format: &Format, text: &str) -> Vec<Row> {
    let mut reader = ObjectReader::with_conditions(format, Compression::None);
    let mut rows = reader.push(text.as_bytes());
    rows.extend(reader.finish());
    rows
}

#[test]
fn both_formats_yield_the_same_condition_with_any_line_ends() {
    let json = r##"{"ConditionExpression":"#a = :a","Item":{"a":{"S":"x"}},"ExpressionAttributeNames":{"#a":"a"},"ExpressionAttributeValues":{":a":{"BOOL":true}}}"##;
    let ion = r##"{ConditionExpression:"#a = :a",Item:{a:"x"},ExpressionAttributeNames:{'#a':"a"},ExpressionAttributeValues:{':a':true}}"##;
    let expected = [0, 1].map(|index| Row {
        index,
        item: Ok([("a".into(), AttributeValue::S("x".into()))].into()),
        condition: RowCondition {
            expression: Some("#a = :a".into()),
            names: Some([("#a".into(), "a".into())].into()),
            values: Some([(":a".into(), AttributeValue::Bool(true))].into()),
        },
    });
    for (format, row) in [(Format::DynamoDbJson, json), (Format::Ion, ion)] {
        assert_eq!(read(&format, &format!("{row}\n{row}")), expected);
        assert_eq!(read(&format, &format!("\u{feff}\r\n{row}\r\n \t\r\n{row}\r\n\r\n")), expected);
    }
}

#[test]
fn a_condition_that_cannot_be_read_is_never_ignored() {
    for format in [Format::DynamoDbJson, Format::Ion] {
        for (members, ends_object) in [
            (r#""conditionExpression":"a""#, true),
            (r#""ConditionExpression":1,"Other":1"#, true),
            (r#""ConditionExpression":"a","ConditionExpression":null"#, true),
            (r#""ConditionExpression":1"#, false),
            (r#""ExpressionAttributeNames":{"a":1}"#, false),
            (r#""ExpressionAttributeNames":[]"#, false),
            (r#""ExpressionAttributeValues":"a""#, false),
        ] {
            let valid = r#"{"Item":{},"ConditionExpression":null}"#;
            let rows = read(&format, &format!("{{\"Item\":{{}},{members}}}\n{valid}"));
            let expected: &[bool] = if ends_object { &[false] } else { &[false, true] };
            assert_eq!(
                Vec::from_iter(rows.iter().map(|row| row.item.is_ok())),
                expected,
                "{format:?} {members}"
            );
        }
    }
}

#[test]
fn a_json_line_holds_one_row() {
    let rows = read(&Format::DynamoDbJson, r#"{"Item":{}} {"Item":{}}"#);
    assert!(matches!(&rows[..], [Row { item: Err(error), .. }] if error.ends_object()));
}
