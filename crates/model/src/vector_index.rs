//! The definitions of vector indexes, which extend global indexes, and the vectors in their entries.
//!
//! An entry holds its vector as little-endian `f32` values in a binary attribute with an empty name. No attribute of an
//! item has that name, and it sorts first, so a search finds the vector without decoding the entry.
//!
//! Tested below.

use std::collections::BTreeMap;

use meridian_base::codec::DecodeError;

use crate::codec::first_binary_attribute;
use crate::number::Number;
use crate::schema::{KeyAttribute, KeyError, VectorError, check_kind};
use crate::size::value_bytes;
use crate::value::{AttributeValue, Item};

/// The name under which an entry holds its vector.
pub const PACKED_VECTOR: &str = "";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DistanceFunction {
    Cosine,
    DotProduct,
    Euclidean,
}

impl DistanceFunction {
    pub const ALL: [Self; 3] = [Self::Cosine, Self::DotProduct, Self::Euclidean];

    pub fn name(self) -> &'static str {
        match self {
            Self::Cosine => "COSINE",
            Self::DotProduct => "DOT_PRODUCT",
            Self::Euclidean => "EUCLIDEAN",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|function| function.name() == name)
    }
}

/// The settings that a vector index has in addition to those of a global index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VectorSpec {
    pub attribute: String,
    pub dimensions: usize,
    pub distance: DistanceFunction,
    /// The inline filters and the partition key of the index, if it has one, in the user's order.
    pub search_schema: Vec<KeyAttribute>,
}

impl VectorSpec {
    pub fn components(&self, value: &AttributeValue) -> Result<Vec<f32>, VectorError> {
        let AttributeValue::L(list) = value else {
            return Err(VectorError::NotAList(value.type_name()));
        };
        if list.len() != self.dimensions {
            return Err(VectorError::Dimensions { expected: self.dimensions, actual: list.len() });
        }
        let component = |(index, value): (usize, &AttributeValue)| match value {
            AttributeValue::N(number) => number.to_f32().ok_or(VectorError::OutOfRange(index)),
            other => Err(VectorError::NotANumber(index, other.type_name())),
        };
        list.iter().enumerate().map(component).collect()
    }

    pub(crate) fn check(&self, item: &Item) -> Result<(), KeyError> {
        for attribute in &self.search_schema {
            item.get(&attribute.name).map_or(Ok(()), |value| check_kind(attribute, value))?;
        }
        match item.get(&self.attribute).map(|value| self.components(value)) {
            Some(Err(error)) => Err(KeyError::Vector(self.attribute.clone(), error)),
            _ => Ok(()),
        }
    }

    /// The value of [`PACKED_VECTOR`] in an item's entry.
    pub(crate) fn packed_vector(&self, item: &Item) -> Option<AttributeValue> {
        let components = self.components(item.get(&self.attribute)?).ok()?;
        Some(AttributeValue::B(pack(&components)))
    }

    /// Turns the packed vector of an entry, if it has one, back into a list of numbers.
    pub fn restore_attribute(&self, entry: &mut Item) {
        let Some(AttributeValue::B(bytes)) = entry.remove(PACKED_VECTOR) else { return };
        let numbers = unpack(&bytes).filter_map(|it| Number::parse(&format!("{it:e}")).ok());
        let list = AttributeValue::L(numbers.map(AttributeValue::N).collect());
        entry.insert(self.attribute.clone(), list);
    }
}

/// The indexed vector attributes of a table, with their dimensions. Capacity counts 4 bytes for each dimension of such
/// a vector, instead of the size of its list of numbers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IndexedVectors(pub BTreeMap<String, usize>);

impl IndexedVectors {
    pub fn of<'i>(specs: impl Iterator<Item = &'i VectorSpec>) -> Self {
        IndexedVectors(specs.map(|spec| (spec.attribute.clone(), spec.dimensions)).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// What must be added to the size of an item to obtain the size that capacity counts, bytes.
    pub fn capacity_adjustment(&self, item: &Item) -> isize {
        let of_attribute = |(name, dimensions): (&String, &usize)| {
            let value @ AttributeValue::L(list) = item.get(name)? else { return None };
            let is_vector = list.len() == *dimensions
                && list.iter().all(|component| matches!(component, AttributeValue::N(_)));
            is_vector.then(|| (4 * list.len()).cast_signed() - value_bytes(value).cast_signed())
        };
        self.0.iter().filter_map(of_attribute).sum()
    }

    /// The size that capacity counts for an item of `bytes`.
    pub fn capacity_bytes(&self, item: &Item, bytes: usize) -> usize {
        bytes.saturating_add_signed(self.capacity_adjustment(item))
    }
}

pub fn pack(vector: &[f32]) -> Vec<u8> {
    vector.iter().flat_map(|component| component.to_le_bytes()).collect()
}

pub fn unpack(bytes: &[u8]) -> impl Iterator<Item = f32> {
    bytes.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes))
}

/// The vector of an encoded entry.
pub fn vector_of_entry(image: &[u8], dimensions: usize) -> Result<Vec<f32>, DecodeError> {
    match first_binary_attribute(image)? {
        (PACKED_VECTOR, bytes) if bytes.len() == 4 * dimensions => Ok(unpack(bytes).collect()),
        _ => Err(DecodeError::Unknown("vector")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::num::f32::{NEGATIVE, NORMAL, POSITIVE, SUBNORMAL, ZERO};
    use proptest::prelude::*;

    fn spec() -> VectorSpec {
        let distance = DistanceFunction::Cosine;
        VectorSpec { attribute: "v".to_owned(), dimensions: 1, distance, search_schema: Vec::new() }
    }

    fn list(text: &str) -> AttributeValue {
        AttributeValue::L(vec![AttributeValue::N(Number::parse(text).unwrap())])
    }

    #[test]
    fn components_underflow_to_zero_and_do_not_overflow() {
        assert_eq!(spec().components(&list("1e-130")), Ok(vec![0.0]));
        assert_eq!(spec().components(&list("-3.4028235e38")), Ok(vec![f32::MIN]));
        assert_eq!(spec().components(&list("3.41e38")), Err(VectorError::OutOfRange(0)));
    }

    #[test]
    fn capacity_counts_4_bytes_for_each_dimension_of_a_valid_vector() {
        let vectors = IndexedVectors::of([spec(), spec()].iter());
        let bytes = |name: &str, value| {
            let item = Item::from([(name.to_owned(), value)]);
            vectors.capacity_bytes(&item, crate::item_bytes(&item))
        };
        assert_eq!(bytes("v", list("0.1234567890123456")), 1 + 4);
        assert_eq!(bytes("w", list("0.1234567890123456")), 1 + 13);
        assert_eq!(bytes("v", AttributeValue::L(vec![AttributeValue::Null])), 1 + 5);
    }

    #[test]
    fn the_stored_form_is_stable() {
        let stored = [1, 0, 3, 4, 0, 0, 0xc0, 0x3f];
        assert_eq!(vector_of_entry(&stored, 1), Ok(vec![1.5]));
        assert!(vector_of_entry(&stored, 2).is_err());
    }

    proptest! {
        #[test]
        fn a_float_survives_packing(value in POSITIVE | NEGATIVE | NORMAL | SUBNORMAL | ZERO) {
            let item = Item::from([("v".to_owned(), list(&format!("{value:e}")))]);
            let mut entry = Item::from([(String::new(), spec().packed_vector(&item).unwrap())]);
            spec().restore_attribute(&mut entry);
            prop_assert_eq!(entry, item);
        }
    }
}
