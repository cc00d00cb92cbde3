//! Key conditions: the partition key value and, at most, one condition on each sort attribute.
//!
//! # Invariants
//!
//! - A [`KeyCondition`] matches its key schema: types, lengths and operators are checked.
//!
//! Tested by `key_condition/tests.rs`.

#[cfg(test)]
mod tests;

use std::ops::Bound;
use std::sync::Arc;

use meridian_model::global_index::entry_prefix;
use meridian_model::local_index::{sort_value_prefix, terminated_sort_value_prefix};
use meridian_model::schema::check_sort_value;
use meridian_model::{
    AttributeValue, KeyAttribute, KeyAttributes, KeyKind, KeySchema, prefix_end, sort_bound,
};

use crate::ast::{Comparator, Operand, Predicate};
use crate::compile::condition::compile_condition;
use crate::compile::invalid_expression_error;
use crate::error::{ExpressionError, ExpressionKind, KeyConditionError};
use crate::grammar::parser::{Origin, parse_condition};
use crate::path::Path;
use crate::placeholders::Placeholders;

/// Which keys a Query reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyCondition {
    /// The values of the partition attributes.
    pub partition: Vec<AttributeValue>,
    /// The values of the sort attributes that precede the one to which `sort` applies.
    pub leading: Vec<AttributeValue>,
    /// The condition on the last sort attribute that is named.
    pub sort: Option<SortCondition>,
}

/// A condition on a sort key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SortCondition {
    /// `=`
    Equal(AttributeValue),
    /// `<`
    Less(AttributeValue),
    /// `<=`
    LessOrEqual(AttributeValue),
    /// `>`
    Greater(AttributeValue),
    /// `>=`
    GreaterOrEqual(AttributeValue),
    Between(AttributeValue, AttributeValue),
    /// `begins_with`, for S and B.
    BeginsWith(AttributeValue),
}

impl SortCondition {
    fn values(&self) -> impl Iterator<Item = &AttributeValue> {
        let (first, second) = match self {
            SortCondition::Equal(value)
            | SortCondition::Less(value)
            | SortCondition::LessOrEqual(value)
            | SortCondition::Greater(value)
            | SortCondition::GreaterOrEqual(value)
            | SortCondition::BeginsWith(value) => (value, None),
            SortCondition::Between(low, high) => (low, Some(high)),
        };
        std::iter::once(first).chain(second)
    }
}

/// A key condition whose form is checked, before the key schema is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyConditionTerms {
    terms: Vec<(String, SortCondition)>,
}

impl KeyCondition {
    /// Compiles the text of a request against a key schema.
    pub fn parse(
        text: &str,
        placeholders: &mut Placeholders,
        schema: &KeySchema,
    ) -> Result<Self, ExpressionError> {
        KeyConditionTerms::parse(text, placeholders)?.bind(&schema.into())
    }

    /// The encoded keys that satisfy the condition: start and end of a scan of the table.
    pub fn bounds(&self) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
        let prefix = entry_prefix(&self.partition);
        let after = |prefix: &[u8]| prefix_end(prefix).map_or(Bound::Unbounded, Bound::Excluded);
        let partition_end = after(&prefix);
        let key_of = |value| sort_bound(&prefix, value);
        let Some(sort) = &self.sort else { return (Bound::Included(prefix), partition_end) };
        match sort {
            SortCondition::Equal(value) => {
                (Bound::Included(key_of(value)), Bound::Included(key_of(value)))
            }
            SortCondition::Less(value) => {
                let end = Bound::Excluded(key_of(value));
                (Bound::Included(prefix), end)
            }
            SortCondition::LessOrEqual(value) => {
                let end = Bound::Included(key_of(value));
                (Bound::Included(prefix), end)
            }
            SortCondition::Greater(value) => (Bound::Excluded(key_of(value)), partition_end),
            SortCondition::GreaterOrEqual(value) => (Bound::Included(key_of(value)), partition_end),
            SortCondition::Between(low, high) => {
                (Bound::Included(key_of(low)), Bound::Included(key_of(high)))
            }
            SortCondition::BeginsWith(value) => {
                let start = key_of(value);
                let end = after(&start);
                (Bound::Included(start), end)
            }
        }
    }
}

impl KeyCondition {
    /// The start and end of the index scan that reads the entries whose keys satisfy the condition.
    pub fn index_bounds(&self) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
        let append_value = |prefix: Vec<u8>, value| terminated_sort_value_prefix(&prefix, value);
        let prefix = self.leading.iter().fold(entry_prefix(&self.partition), append_value);
        let included = Bound::Included;
        let after = |prefix: &[u8]| prefix_end(prefix).map_or(Bound::Unbounded, Bound::Excluded);
        let partition_end = after(&prefix);
        let Some(sort) = &self.sort else { return (included(prefix), partition_end) };
        let prefix_of = |value| terminated_sort_value_prefix(&prefix, value);
        match sort {
            SortCondition::Equal(value) => (included(prefix_of(value)), after(&prefix_of(value))),
            SortCondition::Less(value) => {
                let end = Bound::Excluded(prefix_of(value));
                (included(prefix), end)
            }
            SortCondition::LessOrEqual(value) => {
                let end = after(&prefix_of(value));
                (included(prefix), end)
            }
            SortCondition::Greater(value) => match prefix_end(&prefix_of(value)) {
                Some(start) => (included(start), partition_end),
                // Unreachable in practice: a prefix that ends in zero bytes always has a successor.
                None => (Bound::Excluded(prefix_of(value)), partition_end),
            },
            SortCondition::GreaterOrEqual(value) => (included(prefix_of(value)), partition_end),
            SortCondition::Between(low, high) => {
                (included(prefix_of(low)), after(&prefix_of(high)))
            }
            SortCondition::BeginsWith(value) => {
                let start = sort_value_prefix(&prefix, value);
                let end = after(&start);
                (included(start), end)
            }
        }
    }
}

impl KeyConditionTerms {
    /// Compiles the text of a request, with the checks that do not need the key schema.
    pub fn parse(text: &str, placeholders: &mut Placeholders) -> Result<Self, ExpressionError> {
        let kind = ExpressionKind::KeyCondition;
        let written =
            parse_condition(text, Origin::Client).map_err(invalid_expression_error(kind))?;
        let predicate = compile_condition(&written, placeholders, Origin::Client)
            .map_err(invalid_expression_error(kind))?;
        let mut terms = Vec::new();
        collect(predicate, &mut terms)?;
        Ok(KeyConditionTerms { terms })
    }

    /// Wraps terms that were built directly instead of parsed. Each is an attribute and its condition.
    pub fn new(terms: Vec<(String, SortCondition)>) -> Self {
        KeyConditionTerms { terms }
    }

    /// The attributes that the terms constrain.
    pub fn attributes(&self) -> impl Iterator<Item = &str> {
        self.terms.iter().map(|(name, _)| name.as_str())
    }

    /// Matches the terms to the key attributes. Every partition attribute needs `=`. The remaining terms must constrain
    /// a prefix of the sort attributes, all but the last with `=`.
    pub fn bind(mut self, keys: &KeyAttributes) -> Result<KeyCondition, ExpressionError> {
        if self.terms.len() > keys.all().count().max(2) {
            return Err(KeyConditionError::TooMany.into());
        }
        let partition = self.take_all(&keys.partition)?;
        let named = keys.sort.get(..self.terms.len()).unwrap_or(&keys.sort);
        let sort = self.take_all(named)?;
        if !self.terms.is_empty() {
            return Err(KeyConditionError::Unsupported.into());
        }
        for (attribute, term) in partition.iter().chain(&sort) {
            check_kind(attribute, term)?;
        }
        let values = equal_values(&partition)?;
        for ((attribute, _), value) in partition.iter().zip(&values) {
            KeyAttributes::check_partition_value(attribute, value)?;
        }
        for (attribute, term) in &sort {
            term.values().try_for_each(|value| check_sort_value(attribute, value))?;
        }
        let (last, before) = match sort.split_last() {
            Some(((_, last), before)) => (Some(last.clone()), before),
            None => (None, [].as_slice()),
        };
        Ok(KeyCondition { partition: values, leading: equal_values(before)?, sort: last })
    }

    /// Removes and returns the term of each of these attributes.
    fn take_all<'k>(
        &mut self,
        attributes: &'k [KeyAttribute],
    ) -> Result<Vec<(&'k KeyAttribute, SortCondition)>, KeyConditionError> {
        let take = |attribute: &'k KeyAttribute| {
            let term = self.take(&attribute.name);
            let term = term.ok_or_else(|| KeyConditionError::Missed(attribute.name.clone()))?;
            Ok((attribute, term))
        };
        attributes.iter().map(take).collect()
    }

    fn take(&mut self, name: &str) -> Option<SortCondition> {
        let position = self.terms.iter().position(|(attribute, _)| attribute == name)?;
        Some(self.terms.remove(position).1)
    }
}

/// The values of terms that must all be `=`.
fn equal_values(
    terms: &[(&KeyAttribute, SortCondition)],
) -> Result<Vec<AttributeValue>, KeyConditionError> {
    let value = |(_, term): &(&KeyAttribute, SortCondition)| match term {
        SortCondition::Equal(value) => Ok(value.clone()),
        _ => Err(KeyConditionError::Unsupported),
    };
    terms.iter().map(value).collect()
}

fn check_kind(attribute: &KeyAttribute, term: &SortCondition) -> Result<(), KeyConditionError> {
    if term.values().all(|value| KeyKind::of(value) == Some(attribute.kind)) {
        Ok(())
    } else {
        Err(KeyConditionError::Type)
    }
}

/// Collects the terms of a conjunction.
fn collect(
    predicate: Predicate,
    terms: &mut Vec<(String, SortCondition)>,
) -> Result<(), KeyConditionError> {
    let (name, term) = match predicate {
        Predicate::And(parts) => {
            return parts.into_iter().try_for_each(|part| collect(part, terms));
        }
        Predicate::Or(_) => return Err(KeyConditionError::Operator("OR")),
        Predicate::Not(_) => return Err(KeyConditionError::Operator("NOT")),
        Predicate::In { .. } => return Err(KeyConditionError::Operator("IN")),
        Predicate::Exists(_) => return Err(KeyConditionError::Operator("attribute_exists")),
        Predicate::NotExists(_) => {
            return Err(KeyConditionError::Operator("attribute_not_exists"));
        }
        Predicate::HasType(..) => return Err(KeyConditionError::Operator("attribute_type")),
        Predicate::Contains(..) => return Err(KeyConditionError::Operator("contains")),
        Predicate::Compare { comparator, left, right } => compare(comparator, left, right)?,
        Predicate::Between { operand, low, high } => {
            let (name, [low, high]) = attribute_first("BETWEEN", operand, [low, high])?;
            (name, SortCondition::Between(low, high))
        }
        Predicate::BeginsWith(operand, prefix) => {
            let (name, [prefix]) = attribute_first("begins_with", operand, [prefix])?;
            (name, SortCondition::BeginsWith(prefix))
        }
    };
    if terms.iter().any(|(other, _)| *other == name) {
        return Err(KeyConditionError::TwoPerKey);
    }
    terms.push((name, term));
    Ok(())
}

fn compare(
    comparator: Comparator,
    left: Operand,
    right: Operand,
) -> Result<(String, SortCondition), KeyConditionError> {
    if comparator == Comparator::NotEqual {
        return Err(KeyConditionError::Operator("<>"));
    }
    let (path, comparator, value) = match (left, right) {
        (Operand::Size(_), _) => return Err(KeyConditionError::NestedOperation),
        (Operand::Path(path), Operand::Value(value)) => (path, comparator, value),
        (Operand::Value(value), Operand::Path(path)) => (path, comparator.mirrored(), value),
        (Operand::Path(path), other) => {
            top_level(path)?;
            return Err(match other {
                Operand::Size(_) => KeyConditionError::NestedOperation,
                Operand::Path(_) | Operand::Value(_) => KeyConditionError::TwoAttributes,
            });
        }
        (Operand::Value(_), Operand::Size(_)) => return Err(KeyConditionError::NestedOperation),
        (Operand::Value(_), Operand::Value(_)) => return Err(KeyConditionError::NoAttribute),
    };
    let value = Arc::unwrap_or_clone(value);
    let term = match comparator {
        Comparator::Equal => SortCondition::Equal(value),
        Comparator::NotEqual => return Err(KeyConditionError::Operator("<>")),
        Comparator::Less => SortCondition::Less(value),
        Comparator::LessOrEqual => SortCondition::LessOrEqual(value),
        Comparator::Greater => SortCondition::Greater(value),
        Comparator::GreaterOrEqual => SortCondition::GreaterOrEqual(value),
    };
    Ok((top_level(path)?, term))
}

/// Requires an operator's first operand to be an attribute and the others to be values.
fn attribute_first<const N: usize>(
    operator: &'static str,
    first: Operand,
    others: [Operand; N],
) -> Result<(String, [AttributeValue; N]), KeyConditionError> {
    let name = match first {
        Operand::Path(path) => top_level(path)?,
        Operand::Value(_) | Operand::Size(_) => {
            return Err(KeyConditionError::AttributeNotFirst(operator));
        }
    };
    let mut values = Vec::with_capacity(N);
    for other in others {
        match other {
            Operand::Value(value) => values.push(Arc::unwrap_or_clone(value)),
            Operand::Path(_) => return Err(KeyConditionError::TwoAttributes),
            Operand::Size(_) => return Err(KeyConditionError::NestedOperation),
        }
    }
    Ok((name, values.try_into().expect("each of the N operands yields one value")))
}

fn top_level(path: Path) -> Result<String, KeyConditionError> {
    if path.steps.is_empty() {
        Ok(path.attribute.to_string())
    } else {
        Err(KeyConditionError::NestedAttribute)
    }
}
