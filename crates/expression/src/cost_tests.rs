//! Repeating an operand multiplies neither memory nor work.

use std::sync::Arc;

use meridian_model::{AttributeValue, Item};

use crate::testing::{b, item, l, placeholders, s};
use crate::{Condition, ExpressionError, ExpressionKind, Steps, Update, UpdateError};

fn flags(count: usize) -> AttributeValue {
    AttributeValue::L(vec![AttributeValue::Bool(true); count])
}

fn repeated(count: usize, separator: &str, part: impl Fn(usize) -> String) -> String {
    (0..count).map(part).collect::<Vec<_>>().join(separator)
}

fn condition(text: &str, value: AttributeValue) -> Condition {
    Condition::parse(ExpressionKind::Filter, text, &mut placeholders(&[], &[(":v", value)]))
        .unwrap()
}

fn update(text: &str, stored: &Item) -> Result<Item, ExpressionError> {
    let update = Update::parse(text, &mut placeholders(&[], &[(":v", flags(100_000))]))?;
    update.apply(stored).map(|updated| updated.item)
}

#[test]
fn an_update_stops_copying_at_the_size_of_an_item() {
    let stored = item(&[("v", flags(100_000)), ("t", s("text"))]);
    let too_large = Err(UpdateError::TooLarge.into());
    for value in ["v", ":v", "list_append(v,:v)", "if_not_exists(x,v)"] {
        let copies = format!("SET {}", repeated(100, ",", |at| format!("c{at}={value}")));
        assert_eq!(update(&copies, &stored), too_large, "{value}");
        // Other errors keep their precedence.
        for (last, error) in [
            ("z=x", UpdateError::MissingAttribute),
            ("z=list_append(v,t)", UpdateError::OperandType),
            ("t.z=v", UpdateError::InvalidPath),
        ] {
            assert_eq!(update(&format!("{copies},{last}"), &stored), Err(error.into()), "{last}");
        }
    }
    let moved = update("SET a=v, b=v REMOVE v, t", &stored);
    assert_eq!(moved, Ok(item(&[("a", flags(100_000)), ("b", flags(100_000))])));
}

#[test]
fn a_placeholder_is_stored_and_sent_once() {
    let text = format!("#a IN ({})", repeated(100, ",", |_| ":v".to_owned()));
    let text = repeated(4, " OR ", |_| text.clone());
    let mut given = placeholders(&[("#a", &"n".repeat(60_000))], &[(":v", flags(1_000))]);
    let parsed = Condition::parse(ExpressionKind::Condition, &text, &mut given).unwrap();
    let source = parsed.source();
    assert_eq!((source.names.len(), source.values.len()), (1, 1));
    let received = Condition::from_source(&source).unwrap();
    assert_eq!(received.source(), source);
    let mut names = Vec::new();
    received.predicate().for_each_path(&mut |path| names.push(&path.attribute));
    assert!(names.len() == 4 && names.iter().all(|name| Arc::ptr_eq(name, names[0])));
}

#[test]
fn a_repeated_comparison_is_made_once() {
    let almost = l(&[flags(50_000), s("x")]);
    let stored = item(&[("a", l(&[flags(50_000), s("y")])), ("b", almost.clone())]);
    for part in ["a = :v", "a = b", "contains(a[0], :v)", "a IN (:v, b)"] {
        let mut steps = Steps::UNLIMITED;
        let all = condition(&repeated(100, " OR ", |_| part.to_owned()), almost.clone());
        assert!(!all.matches_counting(&stored, &mut steps));
        assert!((50_000..110_000).contains(&steps.taken), "{part}: {steps:?}");
    }
}

#[test]
fn a_search_in_a_binary_is_linear_and_work_on_large_values_is_counted() {
    // A quadratic search would compare 4 TB.
    let needle = [vec![0; 2_000_000], vec![1]].concat();
    assert!(
        !condition("contains(a, :v)", b(&needle)).matches(&item(&[("a", b(&vec![0; 4_000_000]))]))
    );
    for text in ["contains(:v, a)", "size(:v) = a"] {
        let mut steps = Steps::UNLIMITED;
        condition(text, s(&"é".repeat(80_000)))
            .matches_counting(&item(&[("a", s("x"))]), &mut steps);
        assert!(steps.taken >= 10_000, "{text}: {steps:?}");
    }
}

#[test]
fn a_size_is_computed_once_and_an_evaluation_ends_at_its_limit() {
    let stored = item(&[("a", s("x")), ("l", flags(10_000))]);
    let long = s(&"é".repeat(80_000));
    let mut steps = Steps::UNLIMITED;
    let sizes = condition(&repeated(100, " OR ", |_| "size(:v) = a".to_owned()), long);
    assert!(!sizes.matches_counting(&stored, &mut steps) && steps.taken < 11_000, "{steps:?}");
    let mut steps = Steps { taken: 0, limit: 15_000 };
    let searches = repeated(100, " OR ", |_| "contains(l, :v)".to_owned());
    condition(&searches, crate::testing::n("1")).matches_counting(&stored, &mut steps);
    assert!((15_001..22_000).contains(&steps.taken), "{steps:?}");
}
