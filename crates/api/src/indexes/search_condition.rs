//! Validates a `SearchConditionExpression`, and separates the value of the partition key from the filter.
//!
//! Tested by `search_vectors.txt`.

use meridian_expression::{Comparator, Condition, Operand, Predicate};
use meridian_model::global_index::entry_prefix;
use meridian_model::{
    AttributeValue, GlobalIndex, KeyAttribute, KeyAttributes, KeyKind, KeyRange, prefix_end,
};
use meridian_wire::ApiError;

use crate::errors::validation_error;

/// The maximum number of terms in a condition, as measured on DynamoDB.
const TERMS_MAX: usize = 50;

#[derive(Default)]
pub struct SearchCondition {
    /// The partition key value, if the index has a HASH element.
    pub partition: Option<AttributeValue>,
    /// The remaining condition, which refers only to INLINE_FILTER attributes.
    pub filter: Option<Condition>,
}

impl SearchCondition {
    pub fn bind(condition: Option<&Condition>, index: &GlobalIndex) -> Result<Self, ApiError> {
        let hash = index.keys.partition.first();
        let Some(condition) = condition else {
            let missing =
                "SearchConditionExpression must be provided when SearchSchema has a HASH key";
            return hash.map_or(Ok(SearchCondition::default()), |_| Err(validation_error(missing)));
        };
        if check_terms(condition.predicate(), index)? > TERMS_MAX {
            return Err(search_condition_error(format!(
                "It can have at most {TERMS_MAX} conditions"
            )));
        }
        let mut terms = conjuncts(condition.predicate());
        let partition = hash.map(|hash| take_partition(&mut terms, hash)).transpose()?;
        Ok(SearchCondition { partition, filter: Predicate::all(terms).map(Condition::new) })
    }

    /// The keys of the entries to search.
    pub fn range(&self) -> KeyRange {
        self.partition.as_ref().map_or_else(KeyRange::full, |value| {
            let start = entry_prefix(std::slice::from_ref(value));
            KeyRange { end: prefix_end(&start), start }
        })
    }
}

fn search_condition_error(reason: impl std::fmt::Display) -> ApiError {
    validation_error(format!("Invalid SearchConditionExpression: {reason}"))
}

fn conjuncts(predicate: &Predicate) -> Vec<Predicate> {
    match predicate {
        Predicate::And(parts) => parts.iter().flat_map(conjuncts).collect(),
        term => vec![term.clone()],
    }
}

fn take_partition(
    terms: &mut Vec<Predicate>,
    hash: &KeyAttribute,
) -> Result<AttributeValue, ApiError> {
    let names_hash = |term: &mut Predicate| {
        let mut is_named = false;
        term.for_each_path(&mut |path| is_named |= *path.attribute == *hash.name);
        is_named
    };
    let taken: Vec<_> = terms.extract_if(.., names_hash).collect();
    if let [Predicate::Compare { comparator: Comparator::Equal, left, right }] = &taken[..]
        && let (Operand::Value(value), _) | (_, Operand::Value(value)) = (left, right)
    {
        KeyAttributes::check_partition_value(hash, value).map_err(search_condition_error)?;
        return Ok(AttributeValue::clone(value));
    }
    Err(search_condition_error(format!(
        "The HASH key {} must be compared once, with = and outside OR and NOT",
        hash.name
    )))
}

/// Returns the number of terms. Each must test one attribute of the search schema against values of its type.
fn check_terms(predicate: &Predicate, index: &GlobalIndex) -> Result<usize, ApiError> {
    use Operand::{Path, Value};
    let unsupported = || {
        search_condition_error(
            "A condition must compare an attribute with values, or test whether it exists",
        )
    };
    let (path, values) = match predicate {
        Predicate::And(parts) | Predicate::Or(parts) => {
            return parts.iter().map(|part| check_terms(part, index)).sum();
        }
        Predicate::Not(part) => return check_terms(part, index),
        Predicate::Compare { left: Path(path), right: value, .. }
        | Predicate::Compare { left: value, right: Path(path), .. } => (path, vec![value]),
        Predicate::Between { operand: Path(path), low, high } => (path, vec![low, high]),
        Predicate::In { operand: Path(path), list } => (path, list.iter().collect()),
        Predicate::Exists(path) | Predicate::NotExists(path) => (path, Vec::new()),
        _ => return Err(unsupported()),
    };
    let attribute =
        index.attributes().find(|it| *it.name == *path.attribute && path.steps.is_empty());
    let KeyAttribute { name, kind } = attribute.ok_or_else(|| {
        search_condition_error(format!(
            "Only top-level attributes of the SearchSchema can be used; attribute: {}",
            path.attribute
        ))
    })?;
    for value in values {
        let Value(value) = value else { return Err(unsupported()) };
        if KeyKind::of(value) != Some(*kind) {
            let expected = kind.name();
            let actual = value.type_name();
            return Err(search_condition_error(format!(
                "Type mismatch for attribute {name} expected: {expected} actual: {actual}"
            )));
        }
    }
    Ok(1)
}
