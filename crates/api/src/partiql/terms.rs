//! What a condition says of keys.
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

    /// What was not taken out.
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
            attributes.iter().map(|attribute| left.take(|part| equal(part, &attribute.name)));
        let values = values.collect::<Option<Vec<_>>>()?;
        *self = left;
        Some(values)
    }

    /// Takes the values that an attribute may equal: of `=`, of `IN`, or of `OR`s of them. Each
    /// value is told once, in the order of the text.
    pub fn take_values(&mut self, name: &str) -> Option<Vec<AttributeValue>> {
        let values = self
            .take(|part| equal(part, name).map(|value| vec![value]))
            .or_else(|| self.take(|part| any_of(part, name)))?;
        let mut once: Vec<AttributeValue> = Vec::with_capacity(values.len());
        for value in values {
            if !once.contains(&value) {
                once.push(value);
            }
        }
        Some(once)
    }

    /// Takes the values that a sort key may equal, where there is a choice of up to `most` of them and
    /// `fits` lets each be one.
    pub fn take_choice(
        &mut self,
        name: &str,
        most: usize,
        fits: impl Fn(&AttributeValue) -> bool,
    ) -> Option<Vec<AttributeValue>> {
        if self.parts.iter().any(|part| equal(part, name).is_some()) {
            return None;
        }
        let mut left = self.clone();
        let values = left.take_values(name)?;
        if values.len() > most || !values.iter().all(fits) {
            return None;
        }
        *self = left;
        Some(values)
    }

    /// The whole keys, up to `most`, that items may have, where an `OR` has at least one on each of
    /// its sides. Nothing is taken out: the sides may say more.
    pub fn whole_keys(
        &self,
        attributes: &[KeyAttribute],
        most: usize,
    ) -> Option<Vec<Vec<AttributeValue>>> {
        let of_part = |part: &Predicate| {
            let Predicate::Or(sides) = part else { return None };
            let mut keys: Vec<Vec<AttributeValue>> = Vec::new();
            for side in sides {
                let mut side_terms = Terms { parts: Vec::new() };
                side_terms.add(side);
                for key in side_terms.keys(attributes, most)? {
                    if !keys.contains(&key) {
                        keys.push(key);
                    }
                }
            }
            (keys.len() <= most).then_some(keys)
        };
        self.parts.iter().find_map(of_part)
    }

    /// Every key that has one of the values that are said of each attribute.
    fn keys(
        mut self,
        attributes: &[KeyAttribute],
        most: usize,
    ) -> Option<Vec<Vec<AttributeValue>>> {
        if let Some(keys) = self.whole_keys(attributes, most) {
            return Some(keys);
        }
        let mut keys = vec![Vec::new()];
        for attribute in attributes {
            let values = self.take_values(&attribute.name)?;
            let is_no_key = |value| value_bytes(value) > PARTITION_KEY_BYTES_MAX;
            if keys.len().saturating_mul(values.len()) > most || values.iter().any(is_no_key) {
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

    /// Takes one condition on a sort key, an equality before any other.
    pub fn take_sort(&mut self, name: &str) -> Option<SortCondition> {
        let equality = self.take(|part| equal(part, name).map(SortCondition::Equal));
        equality.or_else(|| self.take(|part| range(part, name)))
    }

    /// Takes the first part out that `read` can read.
    fn take<T>(&mut self, read: impl Fn(&Predicate) -> Option<T>) -> Option<T> {
        let (at, found) =
            self.parts.iter().enumerate().find_map(|(at, part)| Some((at, read(part)?)))?;
        self.parts.remove(at);
        Some(found)
    }
}

fn is_attribute(path: &Path, name: &str) -> bool {
    path.steps.is_empty() && *path.attribute == *name
}

/// Reads `name comparator value`, whichever way round it is written.
fn compared(part: &Predicate, name: &str) -> Option<(Comparator, AttributeValue)> {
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

fn equal(part: &Predicate, name: &str) -> Option<AttributeValue> {
    let (comparator, value) = compared(part, name)?;
    (comparator == Comparator::Equal).then_some(value)
}

fn any_of(part: &Predicate, name: &str) -> Option<Vec<AttributeValue>> {
    match part {
        Predicate::In { operand: Operand::Path(path), list } if is_attribute(path, name) => {
            let values = list.iter().map(|operand| match operand {
                Operand::Value(value) => Some(AttributeValue::clone(value)),
                Operand::Path(_) | Operand::Size(_) => None,
            });
            values.collect()
        }
        Predicate::Or(parts) => {
            let values: Option<Vec<_>> = parts.iter().map(|part| any_of(part, name)).collect();
            values.map(|values| values.concat())
        }
        part => equal(part, name).map(|value| vec![value]),
    }
}

fn range(part: &Predicate, name: &str) -> Option<SortCondition> {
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
            let (comparator, value) = compared(part, name)?;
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
