//! Plans `SELECT`.
//!
//! A full item key becomes a GetItem, and several full keys become one read each. One or more
//! partition key values become Queries, one per sort key value if several are listed. Anything else
//! becomes a Scan.
//!
//! # Invariants
//!
//! - Conditions that the key range does not express go into the filter.
//! - A Query cannot filter an index by an attribute that the index does not project. In a Scan such
//!   an attribute is missing, also where the Scan is narrowed to the keys that an `OR` lists.
//!
//! The AWS developer guide, "PartiQL select statements", defines which statements are Scans. The `ORDER BY` error
//! messages are DynamoDB's, as reported by its users. Tested by `partiql/tests.rs`.

use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

use meridian_control::region::TableRecord;
use meridian_expression::partiql::{Order, Select};
use meridian_expression::{Condition, KeyConditionTerms, SortCondition};
use meridian_model::schema::check_sort_value;
use meridian_model::{
    AttributeValue, Item, Key, KeyAttribute, KeyAttributes, KeyKind, KeyNames, KeySchema,
};
use meridian_wire::ApiError;

use super::columns::Columns;
use super::plan::{ItemRead, Pages, Plan, check_condition};
use super::terms::Terms;
use crate::backend::Consistency;
use crate::errors::{expression_error, key_error, validation_error};
use crate::indexes::index_source::Source;
use crate::items::reads::{self, Bounds};

/// The maximum number of values of the partition key in one statement (AWS developer guide, "PartiQL operators").
const PARTITION_VALUES_MAX: usize = 50;

/// The maximum number of key ranges in a statement. A token stores the index of a range in one byte.
const RANGES_MAX: usize = 256;

/// Plans a SELECT of a table.
pub fn plan(table: Arc<TableRecord>, statement: Select) -> Result<Plan, ApiError> {
    let source = Source::of(&table, statement.index.as_deref(), Consistency::Eventual)?;
    let keys = source.keys();
    let columns = Columns::new(statement.columns, &keys)?;
    let condition = statement.condition;
    if let Some(condition) = &condition {
        check_condition(condition, &keys)?;
    }
    check_order(&statement.order, condition.is_some(), &keys)?;
    let mut terms = Terms::of(condition.as_ref());
    if statement.index.is_none()
        && let Some(key) = terms.take_key(&table.definition.key)
    {
        let key = parse_item_key(&table.definition.key, &key)?;
        let filter = terms.rest().map(Condition::new);
        return Ok(Plan::SingleItem(ItemRead { table, key, filter, columns }));
    }
    let index = statement.index.clone();
    let mut leading_keys = None;
    let queried = partition_values(&keys, &mut terms);
    let is_query = queried.is_some();
    let (ranges, reverse, has_listed_keys) = match queried {
        Some(values) => {
            leading_keys = Some(leading_values(&values));
            query_ranges(&keys, values, &mut terms, &statement.order, index.is_some())?
        }
        None if statement.order.is_empty() => {
            match listed_key_ranges(&keys, &terms, index.is_some()) {
                Some((ranges, values)) => {
                    leading_keys = Some(values);
                    (ranges, false, true)
                }
                None => (vec![(Bound::Unbounded, Bound::Unbounded)], false, false),
            }
        }
        None => {
            return Err(validation_error(
                "Must have at least one non-optional hash key condition in WHERE clause when using \
                 ORDER BY clause.",
            ));
        }
    };
    source.check_projected(reads::Select::Projected, columns.attributes())?;
    let filter = match terms.rest().map(Condition::new) {
        Some(filter) if is_query => {
            source.check_filter(&filter)?;
            Some(filter)
        }
        scan_filter => scan_filter.map(|filter| source.filter(filter)),
    };
    Ok(Plan::Pages(Pages {
        table,
        index,
        leading_keys,
        ranges,
        has_listed_keys,
        reverse,
        filter,
        columns,
    }))
}

/// Takes the values that the partition attributes may have. Where there are several attributes, each
/// must equal one value.
fn partition_values(keys: &KeyAttributes, terms: &mut Terms) -> Option<Vec<Vec<AttributeValue>>> {
    match keys.partition.as_slice() {
        [one] => {
            let values = terms.take_values(&one.name)?;
            Some(values.into_iter().map(|value| vec![value]).collect())
        }
        several => terms.take_equal(several).map(|values| vec![values]),
    }
}

/// The first value of each key.
fn leading_values(keys: &[Vec<AttributeValue>]) -> Vec<AttributeValue> {
    keys.iter().filter_map(|values| values.first().cloned()).collect()
}

/// If the terms restrict the statement to a list of full keys, returns one range per key and each key's first value.
fn listed_key_ranges(
    keys: &KeyAttributes,
    terms: &Terms,
    is_index: bool,
) -> Option<(Vec<Bounds>, Vec<AttributeValue>)> {
    let attributes: Vec<KeyAttribute> = keys.all().cloned().collect();
    let found = terms.whole_keys(&attributes, RANGES_MAX)?;
    let leading = leading_values(&found);
    let ranges = found.into_iter().map(|mut key| {
        let sort = key.split_off(keys.partition.len());
        let sort = keys.sort.iter().zip(sort);
        let sort = sort.map(|(one, value)| (one.name.clone(), SortCondition::Equal(value)));
        // An invalid key value is not an error here. The filter compares it, and it matches nothing.
        range(keys, key, sort.collect(), is_index).ok()
    });
    Some((ranges.collect::<Option<_>>()?, leading))
}

/// Returns the ranges for the partition key values, whether they are read in reverse, and whether each range is one of
/// several listed keys. Removes the sort key conditions from `terms`.
fn query_ranges(
    keys: &KeyAttributes,
    mut values: Vec<Vec<AttributeValue>>,
    terms: &mut Terms,
    order: &[Order],
    is_index: bool,
) -> Result<(Vec<Bounds>, bool, bool), ApiError> {
    if values.len() > PARTITION_VALUES_MAX {
        return Err(validation_error(format!(
            "The IN operator is provided with too many operands for a partition key; number of \
             operands: {}",
            values.len()
        )));
    }
    let reverse = sort_partitions(order, keys, &mut values)?;
    let max_values = RANGES_MAX / values.len().max(1);
    let mut sorts = sort_conditions(keys, terms, max_values);
    if reverse {
        sorts.reverse();
    }
    let mut ranges = Vec::with_capacity(values.len() * sorts.len());
    for value in values {
        for sort in sorts.iter().filter(|sort| !matches_nothing(keys, &value, sort)) {
            ranges.push(range(keys, value.clone(), sort.clone(), is_index)?);
        }
    }
    Ok((ranges, reverse, sorts.len() > 1))
}

/// Whether a partition key of the wrong type comes with a range of the sort key. DynamoDB then returns no items
/// instead of an error.
fn matches_nothing(
    keys: &KeyAttributes,
    partition: &[AttributeValue],
    sort: &[(String, SortCondition)],
) -> bool {
    sort.last().is_some_and(|(_, condition)| !matches!(condition, SortCondition::Equal(_)))
        && keys
            .partition
            .iter()
            .zip(partition)
            .any(|(key, value)| KeyKind::of(value) != Some(key.kind))
}

/// Takes the sort key conditions that a range can express: equalities on the leading attributes, followed by one
/// condition of any kind. A list of up to `max_values` alternatives yields one range per value, in order.
fn sort_conditions(
    keys: &KeyAttributes,
    terms: &mut Terms,
    max_values: usize,
) -> Vec<Vec<(String, SortCondition)>> {
    let mut found = Vec::new();
    for attribute in &keys.sort {
        let fits = |value: &AttributeValue| {
            KeyKind::of(value) == Some(attribute.kind) && check_sort_value(attribute, value).is_ok()
        };
        if let Some(mut values) = terms.take_choice(&attribute.name, max_values, fits) {
            values.sort_by(compare_key_values);
            let one = |value| (attribute.name.clone(), SortCondition::Equal(value));
            let ranges = values.into_iter().map(|value| [found.as_slice(), &[one(value)]].concat());
            return ranges.collect();
        }
        let Some(condition) = terms.take_sort(&attribute.name) else { break };
        let is_equality = matches!(&condition, SortCondition::Equal(value) if fits(value));
        found.push((attribute.name.clone(), condition));
        if !is_equality {
            break;
        }
    }
    vec![found]
}

/// Parses the key of one item. Errors have the messages of an invalid key condition.
fn parse_item_key(schema: &KeySchema, key: &Item) -> Result<Key, ApiError> {
    let terms = key.iter().map(|(name, value)| (name.clone(), SortCondition::Equal(value.clone())));
    KeyConditionTerms::new(terms.collect()).bind(&schema.into()).map_err(expression_error)?;
    schema.parse_key(key).map_err(key_error)
}

/// The key range for one partition key value and its sort key conditions.
fn range(
    keys: &KeyAttributes,
    values: Vec<AttributeValue>,
    sort: Vec<(String, SortCondition)>,
    is_index: bool,
) -> Result<Bounds, ApiError> {
    let named = keys.partition.iter().zip(values);
    let equal = named.map(|(key, value)| (key.name.clone(), SortCondition::Equal(value)));
    let terms = equal.chain(sort).collect();
    let bound = KeyConditionTerms::new(terms).bind(keys).map_err(expression_error)?;
    Ok(if is_index { bound.index_bounds() } else { bound.bounds() })
}

fn check_order(order: &[Order], has_where: bool, keys: &KeyAttributes) -> Result<(), ApiError> {
    if order.is_empty() {
        return Ok(());
    }
    if !has_where {
        return Err(validation_error(
            "Must have WHERE clause in the statement when using ORDER BY clause.",
        ));
    }
    match order.iter().find(|one| !keys.contains(&one.attribute)) {
        None => Ok(()),
        Some(one) => Err(validation_error(format!(
            "Variable reference {} in ORDER BY clause must be part of the primary key",
            one.attribute
        ))),
    }
}

/// Sorts the partition key values, and returns whether each partition is read in reverse.
fn sort_partitions(
    order: &[Order],
    keys: &KeyAttributes,
    values: &mut [Vec<AttributeValue>],
) -> Result<bool, ApiError> {
    let is_partition =
        |one: &&Order| keys.partition.iter().any(|attribute| attribute.name == one.attribute);
    let first_is_sort = order.first().is_some_and(|one| !is_partition(&one));
    if first_is_sort && values.len() > 1 {
        return Err(validation_error(
            "ORDER BY a sort key is supported for one value of the partition key only, or behind \
             the partition key",
        ));
    }
    // A composite partition key has only one value, so it needs no sorting.
    if let Some(by_partition) = order.iter().find(is_partition) {
        values.sort_by(|one, two| {
            let order = one
                .first()
                .zip(two.first())
                .map_or(Ordering::Equal, |(a, b)| compare_key_values(a, b));
            if by_partition.descending { order.reverse() } else { order }
        });
    }
    let mut by_sort = order.iter().filter(|one| !is_partition(one)).map(|one| one.descending);
    let first = by_sort.next().unwrap_or(false);
    if by_sort.any(|other| other != first) {
        return Err(validation_error(
            "ORDER BY several sort attributes is supported in one direction only",
        ));
    }
    Ok(first)
}

/// Orders key values of one kind.
fn compare_key_values(one: &AttributeValue, two: &AttributeValue) -> Ordering {
    match (one, two) {
        (AttributeValue::S(one), AttributeValue::S(two)) => one.cmp(two),
        (AttributeValue::N(one), AttributeValue::N(two)) => one.cmp(two),
        (AttributeValue::B(one), AttributeValue::B(two)) => one.cmp(two),
        // Such values are refused as keys.
        _ => Ordering::Equal,
    }
}
