//! Tests the inline filters of a cached vector without decoding them, which is much cheaper than estimating a distance.
//!
//! Each value is cached as its type followed by its bytes in key order, and a missing one as no bytes. Every comparison
//! is then a range of byte strings.
//!
//! Tested below against `Predicate::matches`.

use meridian_base::codec::{Reader, put_bytes};
use meridian_expression::{Comparator, Operand, Path, Predicate};
use meridian_model::{AttributeValue, Item, KeyKind, KeyRange, sort_bound};

/// The first byte of a value that is not a string, number or binary. It follows those of [`KeyKind`].
const OTHER_TYPE: u8 = 3;

/// The values that an item has for the inline filters.
pub(super) fn encode(item: &Item, names: &[String]) -> Vec<u8> {
    let mut out = Vec::new();
    for name in names {
        put_bytes(&mut out, &item.get(name).map(ordered_bytes).unwrap_or_default());
    }
    out
}

fn ordered_bytes(value: &AttributeValue) -> Vec<u8> {
    sort_bound(&[KeyKind::of(value).map_or(OTHER_TYPE, |kind| kind as u8)], value)
}

/// The first field of a test is the position of its attribute among the inline filters.
pub(super) enum Filter {
    /// The values are sorted.
    OneOf(usize, Vec<Vec<u8>>),
    Within(usize, KeyRange),
    All(Vec<Filter>),
    Any(Vec<Filter>),
    Not(Box<Filter>),
}

impl Filter {
    /// None for a predicate that the API does not accept in a search.
    pub fn new(predicate: &Predicate, names: &[String]) -> Option<Self> {
        let column = |path: &Path| {
            names.iter().position(|name| **name == *path.attribute && path.steps.is_empty())
        };
        let exists =
            |path| Some(Filter::Within(column(path)?, KeyRange { start: vec![0], end: None }));
        let each = |parts: &[Predicate]| -> Option<Vec<Self>> {
            parts.iter().map(|part| Filter::new(part, names)).collect()
        };
        Some(match predicate {
            Predicate::Compare { comparator, left: Operand::Path(path), right } => {
                Filter::compare(column(path)?, *comparator, constant(right)?)
            }
            Predicate::Compare { comparator, left, right: Operand::Path(path) } => {
                Filter::compare(column(path)?, comparator.mirrored(), constant(left)?)
            }
            Predicate::Between { operand: Operand::Path(path), low, high } => Filter::All(vec![
                Filter::compare(column(path)?, Comparator::GreaterOrEqual, constant(low)?),
                Filter::compare(column(path)?, Comparator::LessOrEqual, constant(high)?),
            ]),
            Predicate::In { operand: Operand::Path(path), list } => {
                let mut values = list.iter().map(constant).collect::<Option<Vec<_>>>()?;
                values.sort_unstable();
                Filter::OneOf(column(path)?, values)
            }
            Predicate::Exists(path) => exists(path)?,
            Predicate::NotExists(path) => exists(path)?.negated(),
            Predicate::And(parts) => Filter::All(each(parts)?),
            Predicate::Or(parts) => Filter::Any(each(parts)?),
            Predicate::Not(part) => Filter::new(part, names)?.negated(),
            _ => return None,
        })
    }

    fn compare(column: usize, comparator: Comparator, value: Vec<u8>) -> Self {
        let first = vec![value[0]];
        let end = vec![value[0] + 1];
        let next = [&value[..], &[0]].concat();
        let (start, end) = match comparator {
            Comparator::Equal => return Filter::OneOf(column, vec![value]),
            Comparator::NotEqual => return Filter::OneOf(column, vec![value]).negated(),
            Comparator::Less => (first, value),
            Comparator::LessOrEqual => (first, next),
            Comparator::Greater => (next, end),
            Comparator::GreaterOrEqual => (value, end),
        };
        Filter::Within(column, KeyRange { start, end: Some(end) })
    }

    fn negated(self) -> Self {
        Filter::Not(Box::new(self))
    }

    /// Tests a result of [`encode`].
    pub fn matches(&self, values: &[u8]) -> bool {
        match self {
            Filter::OneOf(column, wanted) => {
                let value = value_at(values, *column);
                wanted.binary_search_by(|it| it[..].cmp(value)).is_ok()
            }
            Filter::Within(column, range) => range.contains(value_at(values, *column)),
            Filter::All(parts) => parts.iter().all(|part| part.matches(values)),
            Filter::Any(parts) => parts.iter().any(|part| part.matches(values)),
            Filter::Not(part) => !part.matches(values),
        }
    }
}

fn value_at(values: &[u8], column: usize) -> &[u8] {
    let mut reader = Reader::new(values);
    (0..=column).fold(None, |_, _| reader.bytes().ok()).unwrap_or_default()
}

fn constant(operand: &Operand) -> Option<Vec<u8>> {
    let Operand::Value(value) = operand else { return None };
    KeyKind::of(value).map(|_| ordered_bytes(value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{condition, number, text};

    #[test]
    fn a_filter_agrees_with_its_predicate() {
        let mut constants = Vec::from([-100, -12, -1, 0, 1, 9, 10, 12].map(number));
        constants.extend(["", "a", "a\0", "ab", "é", &"z".repeat(200)].map(text));
        constants.extend([vec![], vec![0], vec![b'a'], vec![255]].map(AttributeValue::B));
        let mut expressions = Vec::from(
            [
                "b BETWEEN :v AND :v",
                "b IN (:v, :v) OR NOT (a < :v)",
                "attribute_exists(b) AND a <> :v",
                "attribute_not_exists(b) OR a = :v",
            ]
            .map(str::to_owned),
        );
        for sign in Comparator::ALL.map(Comparator::sign) {
            expressions.extend([format!("b {sign} :v"), format!(":v {sign} b")]);
        }
        let names = ["a", "b"].map(str::to_owned);
        let values = constants.iter().cloned().chain([AttributeValue::Null]).map(Some);
        let values: Vec<_> = values.chain([None]).collect();
        let item = |pair: [&Option<AttributeValue>; 2]| -> Item {
            names
                .iter()
                .zip(pair)
                .filter_map(|(name, it)| Some((name.clone(), it.clone()?)))
                .collect()
        };
        let pairs = values.iter().flat_map(|a| values.iter().map(move |b| [a, b]));
        let items: Vec<_> = pairs.map(item).collect();
        let check = |expression: &str, values: &[(&str, AttributeValue)]| {
            let condition = condition(expression, values);
            let filter = Filter::new(condition.predicate(), &names).unwrap();
            for item in &items {
                let matches = filter.matches(&encode(item, &names));
                assert_eq!(matches, condition.matches(item), "{expression} {values:?} {item:?}");
            }
        };
        for constant in &constants {
            expressions.iter().for_each(|it| check(it, &[(":v", constant.clone())]));
        }
        let bounds = [(":x", number(-12)), (":y", number(9))];
        check("b BETWEEN :x AND :y", &bounds);
        check("b IN (:y, :x)", &bounds);
    }
}
