//! Extracts key conditions from a `WHERE` clause.
//!
//! A condition is split at its outermost `AND`s. Terms that a key range can express are extracted,
//! and the rest remains a condition.
//!
//! # Invariants
//!
//! - The extracted terms and the remainder together are equivalent to the original condition.
//!
//! Tested by `partiql/tests.rs`.

use meridian_base::limits::PARTITION_KEY_BYTES_MAX;
use meridian_expression::{Comparator, Condition, Operand, Path, Predicate, SortCondition};
use meridian_model::{AttributeValue, Item, KeyAttribute, KeySchema, value_bytes};

/// The parts of a condition that are joined by `AND`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Terms {
    parts: Vec<Predicate>,
}

impl Terms {
    pub fn of(condition: Option<&Condition>) -> Self {
        let mut terms = Terms { parts: Vec::new() };
        if let Some(condition) = condition {
            terms.add(condition.predicate());
        }
        terms
    }

    fn add(&mut self, predicate: &Predicate) {
        match predicate {
            Predicate::And(parts) => parts.iter().for_each(|part| self.add(part)),
            other => self.parts.push(other.clone()),
        }
    }

    /// The conjunction of the terms that have not been taken.
    pub fn rest(self) -> Option<Predicate> {
        Predicate::all(self.parts)
    }

    /// Takes the key of one item: an equality for each key attribute, or nothing.
    pub fn take_key(&mut self, schema: &KeySchema) -> Option<Item> {
        let attributes: Vec<KeyAttribute> = schema.attributes().cloned().collect();
        let values = self.take_equal(&attributes)?;
        Some(attributes.into_iter().map(|attribute| attribute.name).zip(values).collect())
    }

    /// Takes an equality for each of these attributes, or nothing.
    pub fn take_equal(&mut self, attributes: &[KeyAttribute]) -> Option<Vec<AttributeValue>> {
        let mut left = self.clone();
        let values =
            attributes.iter().map(|attribute| left.take(|part| as_equality(part, &attribute.name)));
        let values = values.collect::<Option<Vec<_>>>()?;
        *self = left;
        Some(values)
    }

    /// Takes the values that an attribute may equal, from `=`, `IN`, or an `OR` of those. Returns distinct values in
    /// the order of the statement.
    pub fn take_values(&mut self, name: &str) -> Option<Vec<AttributeValue>> {
        let values = self
            .take(|part| as_equality(part, name).map(|value| vec![value]))
            .or_else(|| self.take(|part| as_alternatives(part, name)))?;
        let mut distinct: Vec<AttributeValue> = Vec::with_capacity(values.len());
        for value in values {
            if !distinct.contains(&value) {
                distinct.push(value);
            }
        }
        Some(distinct)
    }

    /// Takes the alternative values of a sort key, if there are at most `max_values` and all satisfy `fits`.
    pub fn take_choice(
        &mut self,
        name: &str,
        max_values: usize,
        fits: impl Fn(&AttributeValue) -> bool,
    ) -> Option<Vec<AttributeValue>> {
        if self.parts.iter().any(|part| as_equality(part, name).is_some()) {
            return None;
        }
        let mut left = self.clone();
        let values = left.take_values(name)?;
        if values.len() > max_values || !values.iter().all(fits) {
            return None;
        }
        *self = left;
        Some(values)
    }

    /// Returns up to `max_values` full keys that items can match, if every branch of an `OR` specifies at least one. No
    /// term is removed, because the branches may have further conditions.
    pub fn whole_keys(
        &self,
        attributes: &[KeyAttribute],
        max_values: usize,
    ) -> Option<Vec<Vec<AttributeValue>>> {
        let of_part = |part: &Predicate| {
            let Predicate::Or(branches) = part else { return None };
            let mut keys: Vec<Vec<AttributeValue>> = Vec::new();
            for branch in branches {
                let mut branch_terms = Terms { parts: Vec::new() };
                branch_terms.add(branch);
                for key in branch_terms.keys(attributes, max_values)? {
                    if !keys.contains(&key) {
                        keys.push(key);
                    }
                }
            }
            (keys.len() <= max_values).then_some(keys)
        };
        self.parts.iter().find_map(of_part)
    }

    /// The Cartesian product of the values that the terms allow for each attribute.
    fn keys(
        mut self,
        attributes: &[KeyAttribute],
        max_values: usize,
    ) -> Option<Vec<Vec<AttributeValue>>> {
        if let Some(keys) = self.whole_keys(attributes, max_values) {
            return Some(keys);
        }
        let mut keys = vec![Vec::new()];
        for attribute in attributes {
            let values = self.take_values(&attribute.name)?;
            let is_too_long = |value| value_bytes(value) > PARTITION_KEY_BYTES_MAX;
            if keys.len().saturating_mul(values.len()) > max_values
                || values.iter().any(is_too_long)
            {
                return None;
            }
            let longer = |key: &Vec<AttributeValue>| {
                let key = key.clone();
                values
                    .iter()
                    .map(move |value| [key.as_slice(), std::slice::from_ref(value)].concat())
            };
            keys = keys.iter().flat_map(longer).collect();
        }
        Some(keys)
    }

    /// Takes one condition on a sort key, preferring an equality.
    pub fn take_sort(&mut self, name: &str) -> Option<SortCondition> {
        let equality = self.take(|part| as_equality(part, name).map(SortCondition::Equal));
        equality.or_else(|| self.take(|part| as_sort_condition(part, name)))
    }

    /// Removes the first term that `read` recognizes.
    fn take<T>(&mut self, read: impl Fn(&Predicate) -> Option<T>) -> Option<T> {
        let (index, found) =
            self.parts.iter().enumerate().find_map(|(index, part)| Some((index, read(part)?)))?;
        self.parts.remove(index);
        Some(found)
    }
}

fn is_attribute(path: &Path, name: &str) -> bool {
    path.steps.is_empty() && *path.attribute == *name
}

/// Recognizes a comparison of the named attribute with a value, in either operand order.
fn as_comparison(part: &Predicate, name: &str) -> Option<(Comparator, AttributeValue)> {
    let Predicate::Compare { comparator, left, right } = part else { return None };
    match (left, right) {
        (Operand::Path(path), Operand::Value(value)) if is_attribute(path, name) => {
            Some((*comparator, AttributeValue::clone(value)))
        }
        (Operand::Value(value), Operand::Path(path)) if is_attribute(path, name) => {
            Some((comparator.mirrored(), AttributeValue::clone(value)))
        }
        _ => None,
    }
}

fn as_equality(part: &Predicate, name: &str) -> Option<AttributeValue> {
    let (comparator, value) = as_comparison(part, name)?;
    (comparator == Comparator::Equal).then_some(value)
}

fn as_alternatives(part: &Predicate, name: &str) -> Option<Vec<AttributeValue>> {
    match part {
        Predicate::In { operand: Operand::Path(path), list } if is_attribute(path, name) => {
            let values = list.iter().map(|operand| match operand {
                Operand::Value(value) => Some(AttributeValue::clone(value)),
                Operand::Path(_) | Operand::Size(_) => None,
            });
            values.collect()
        }
        Predicate::Or(parts) => {
            let values: Option<Vec<_>> =
                parts.iter().map(|part| as_alternatives(part, name)).collect();
            values.map(|values| values.concat())
        }
        part => as_equality(part, name).map(|value| vec![value]),
    }
}

fn as_sort_condition(part: &Predicate, name: &str) -> Option<SortCondition> {
    match part {
        Predicate::Between {
            operand: Operand::Path(path),
            low: Operand::Value(low),
            high: Operand::Value(high),
        } if is_attribute(path, name) => {
            Some(SortCondition::Between(AttributeValue::clone(low), AttributeValue::clone(high)))
        }
        Predicate::BeginsWith(Operand::Path(path), Operand::Value(prefix))
            if is_attribute(path, name) =>
        {
            Some(SortCondition::BeginsWith(AttributeValue::clone(prefix)))
        }
        part => {
            let (comparator, value) = as_comparison(part, name)?;
            match comparator {
                Comparator::Equal => Some(SortCondition::Equal(value)),
                Comparator::NotEqual => None,
                Comparator::Less => Some(SortCondition::Less(value)),
                Comparator::LessOrEqual => Some(SortCondition::LessOrEqual(value)),
                Comparator::Greater => Some(SortCondition::Greater(value)),
                Comparator::GreaterOrEqual => Some(SortCondition::GreaterOrEqual(value)),
            }
        }
    }
}
