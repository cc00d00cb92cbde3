//! Tests of planning: which operation a statement becomes, and that it asks for the same items as
//! the condition that it states.

use std::ops::Bound;

use meridian_expression::partiql::Statement;
use meridian_expression::{Predicate, SortCondition};
use meridian_model::{AttributeValue, Number};
use meridian_partition::Action;
use meridian_wire::ApiError;

use super::Plan;
use super::plan::{ItemWrite, Pages, plan_on};
use super::terms::Terms;
use crate::tests::table;

const TABLE: &str = r#"{"TableName":"t-1","BillingMode":"PAY_PER_REQUEST",
    "KeySchema":[{"AttributeName":"pk","KeyType":"HASH"},{"AttributeName":"sk","KeyType":"RANGE"}],
    "AttributeDefinitions":[{"AttributeName":"pk","AttributeType":"S"},
        {"AttributeName":"sk","AttributeType":"N"},{"AttributeName":"at","AttributeType":"N"}],
    "LocalSecondaryIndexes":[{"IndexName":"by-at","Projection":{"ProjectionType":"ALL"},
        "KeySchema":[{"AttributeName":"pk","KeyType":"HASH"},{"AttributeName":"at","KeyType":"RANGE"}]}]}"#;

fn planned(text: &str) -> Result<Plan, ApiError> {
    let statement = Statement::parse(text, &[]).expect("well formed");
    Ok(plan_on(table(TABLE), statement, false)?)
}

fn pages(where_clause: &str) -> Pages {
    match planned(&format!("SELECT * FROM \"t-1\" {where_clause}")) {
        Ok(Plan::Pages(pages)) => pages,
        other => panic!("{where_clause}: {other:?}"),
    }
}

fn write(text: &str) -> ItemWrite {
    match planned(text) {
        Ok(Plan::Write(write)) => write,
        other => panic!("{text}: {other:?}"),
    }
}

fn number(text: &str) -> AttributeValue {
    AttributeValue::N(Number::parse(text).expect("a number"))
}

fn terms(condition: &str) -> Terms {
    let text = format!("SELECT * FROM t WHERE {condition}");
    match Statement::parse(&text, &[]) {
        Ok(Statement::Select(select)) => Terms::of(select.condition.as_ref()),
        other => panic!("{text}: {other:?}"),
    }
}

#[test]
fn terms_are_taken_out() {
    let mut split = terms("x = 1 AND (k = 2 AND (y = 3 AND z = 4))");
    assert_eq!(split.take_values("k"), Some(vec![number("2")]));
    assert!(matches!(split.rest(), Some(Predicate::And(parts)) if parts.len() == 3));

    let mut split = terms("k > 1 AND k BETWEEN 0 AND 9 AND 5 = k");
    assert_eq!(split.take_sort("k"), Some(SortCondition::Equal(number("5"))));
    assert_eq!(split.take_sort("k"), Some(SortCondition::Greater(number("1"))));
    assert_eq!(split.take_sort("k"), Some(SortCondition::Between(number("0"), number("9"))));
    assert_eq!(split.rest(), None);

    let mut split = terms("k = 1 OR (k IN [2, 1] OR 3 = k)");
    let values = [number("1"), number("2"), number("3")];
    assert_eq!(split.take_values("k"), Some(values.to_vec()));

    for other in ["k = x", "k.a = 1", "k <> 1", "NOT k = 1", "k IN [1, x]", "k = 1 OR x = 1"] {
        assert_eq!(terms(other).take_values("k"), None, "{other}");
        assert_eq!(terms(other).take_sort("k"), None, "{other}");
    }
}

#[test]
fn the_whole_key_is_one_read() {
    let one = planned("SELECT * FROM \"t-1\" WHERE x = 1 AND sk = 2 AND 'a' = pk");
    let Ok(Plan::SingleItem(read)) = one else { panic!("{one:?}") };
    assert_eq!(read.key.sort, Some(number("2")));
    assert_eq!(read.filter.expect("x").to_string(), "#n0 = :v0");
}

#[test]
fn reads_are_no_wider_than_they_must() {
    for (clause, ranges, filtered) in [
        ("WHERE pk = 'a'", 1, false),
        ("WHERE pk = 'a' AND sk > 1", 1, false),
        ("WHERE pk = 'a' AND sk > 1 AND sk < 3", 1, true),
        ("WHERE pk IN ['a', 'b', 'a'] AND sk = 1", 2, false),
        ("WHERE pk = 'a' OR pk = 'b'", 2, false),
        ("WHERE pk = 'a' AND sk IN [3, 1, 3]", 2, false),
        ("WHERE pk IN ['a', 'b'] AND (sk = 1 OR sk IN [2])", 4, false),
        ("WHERE pk = 'a' AND sk IN [1, 'x']", 1, true),
        ("WHERE pk = 'a' AND sk = 1 AND sk IN [1, 2] AND at = 1 OR pk = 'a' AND sk = 2", 2, true),
        ("WHERE (pk = 'a' AND sk = 1) OR (x = 1 AND sk = 2 AND 'b' = pk)", 2, true),
        ("WHERE x = 1 AND (pk = 'a' AND sk IN [1, 2] OR sk = 2 AND pk IN ['a', 'b'])", 3, true),
    ] {
        let pages = pages(clause);
        assert_eq!((pages.ranges.len(), pages.filter.is_some()), (ranges, filtered), "{clause}");
        assert!(pages.ranges.iter().all(|range| range.0 != Bound::Unbounded), "{clause}");
    }
    for clause in [
        "",
        "WHERE sk = 1",
        "WHERE pk > 'a'",
        "WHERE pk = 'a' OR sk = 1",
        "WHERE pk = x",
        "WHERE pk = 'a' AND sk = 1 OR pk = 'b'",
        "WHERE pk = 'a' AND sk = 1 OR pk = 'b' AND sk = 'x'",
    ] {
        let pages = pages(clause);
        assert_eq!(pages.ranges, [(Bound::Unbounded, Bound::Unbounded)], "{clause}");
        assert_eq!(pages.filter.is_some(), !clause.is_empty(), "{clause}");
    }
    let of_index = pages(".\"by-at\" WHERE pk = 'a' AND at = 1 AND sk = 2");
    assert_eq!((of_index.ranges.len(), of_index.filter.is_some()), (1, true));
}

#[test]
fn writes_state_what_must_be_there() {
    let insert = write("INSERT INTO \"t-1\" VALUE {'pk': 'a', 'sk': 1}");
    assert!(insert.inserts && matches!(insert.write.action, Action::Put(_)));
    let condition = |write: &ItemWrite| write.write.condition.as_ref().map(ToString::to_string);
    assert_eq!(condition(&insert).as_deref(), Some("attribute_not_exists(#n0)"));

    let update = write("UPDATE \"t-1\" SET x = 1 WHERE pk = 'a' AND y = 2 AND sk = 1");
    assert_eq!(condition(&update).as_deref(), Some("attribute_exists(#n0) AND #n1 = :v0"));
    let delete = write("DELETE FROM \"t-1\" WHERE pk = 'a' AND sk = 1");
    assert_eq!(condition(&delete), None);
    let delete = write("DELETE FROM \"t-1\" WHERE pk = 'a' AND sk = 1 AND x = 1");
    assert_eq!(condition(&delete).as_deref(), Some("attribute_not_exists(#n0) OR #n1 = :v0"));
}

#[test]
fn too_many_ranges_are_a_filter() {
    let numbers = |count: usize| (0..count).map(|n| n.to_string()).collect::<Vec<_>>().join(", ");
    for (partitions, values, ranges) in [(1, 100, 100), (2, 100, 200), (3, 100, 3), (50, 5, 250)] {
        let partitions: Vec<String> = (0..partitions).map(|n| format!("'p{n}'")).collect();
        let partitions = partitions.join(", ");
        let values = numbers(values);
        let pages = pages(&format!("WHERE pk IN [{partitions}] AND sk IN [{values}]"));
        assert_eq!((pages.ranges.len(), pages.filter.is_some()), (ranges, ranges == 3));
    }
}

#[test]
fn columns_cannot_multiply_a_value() {
    assert!(planned("SELECT a, a.b, a.b.c, a.b.c.d, a.e FROM \"t-1\"").is_ok());
    let refused = planned("SELECT a, a.b, a.b.c, a.b.c.d, a.b.c.d.e FROM \"t-1\"").unwrap_err();
    assert!(format!("{refused:?}").contains("More than 4 columns"), "{refused:?}");
}
