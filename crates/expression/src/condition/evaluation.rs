//! Evaluates a predicate on one item, and counts the work.
//!
//! # Invariants
//!
//! - No operator takes more than linear time in the sizes of its operands.
//! - Repeating a long comparison of the same two values takes constant time.
//!
//! Tested by `condition/tests.rs` and `cost_tests.rs`.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;

use meridian_model::{AttributeValue, Item, Number};

use crate::ast::{Comparator, Operand, Predicate};

/// Comparing or searching this many bytes counts as one step.
const BYTES_PER_STEP: usize = 16;
/// The result of a test is cached if it took at least this many steps.
const CACHED_STEPS_MIN: usize = 1024;

/// Counts the work of evaluations. A step takes a few nanoseconds.
#[derive(Debug, Clone, Copy)]
pub struct Steps {
    pub taken: usize,
    /// An evaluation is abandoned once it has exceeded this.
    pub limit: usize,
}

impl Steps {
    pub const UNLIMITED: Steps = Steps { taken: 0, limit: usize::MAX };
}

type Value<'a> = Option<Cow<'a, AttributeValue>>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Test {
    Equal,
    Contains,
}

pub(super) struct Evaluation<'a> {
    item: &'a Item,
    pub(super) steps: usize,
    steps_max: usize,
    /// The sizes of long strings, by their addresses.
    sizes: BTreeMap<*const AttributeValue, usize>,
    /// Cached results, keyed by the addresses of the operands. Only borrowed values are large enough to be cached.
    results: BTreeMap<(Test, *const AttributeValue, *const AttributeValue), bool>,
}

impl<'a> Evaluation<'a> {
    pub(super) fn new(item: &'a Item, steps_max: usize) -> Self {
        Evaluation { item, steps: 0, steps_max, sizes: BTreeMap::new(), results: BTreeMap::new() }
    }

    pub(super) fn matches(&mut self, predicate: &'a Predicate) -> bool {
        self.steps += 1;
        match predicate {
            Predicate::Compare { comparator, left, right } => {
                self.compare(*comparator, left, right)
            }
            Predicate::Between { operand, low, high } => {
                self.compare(Comparator::LessOrEqual, low, operand)
                    && self.compare(Comparator::LessOrEqual, operand, high)
            }
            Predicate::In { operand, list } => {
                let Some(value) = self.value(operand) else { return false };
                list.iter().any(|other| {
                    self.value(other).is_some_and(|other| self.test(Test::Equal, &value, &other))
                })
            }
            Predicate::Exists(path) => path.resolve(self.item).is_some(),
            Predicate::NotExists(path) => path.resolve(self.item).is_none(),
            Predicate::HasType(operand, type_name) => {
                self.value(operand).is_some_and(|value| value.type_name() == *type_name)
            }
            Predicate::BeginsWith(operand, prefix) => {
                self.both(operand, prefix, |this, value, prefix| {
                    this.count_bytes(value, prefix);
                    begins_with(value, prefix)
                })
            }
            Predicate::Contains(operand, part) => {
                self.both(operand, part, |this, value, part| this.test(Test::Contains, value, part))
            }
            Predicate::And(parts) => parts.iter().all(|part| self.matches(part)),
            Predicate::Or(parts) => parts.iter().any(|part| self.matches(part)),
            Predicate::Not(inner) => !self.matches(inner),
        }
    }

    fn value(&mut self, operand: &'a Operand) -> Value<'a> {
        self.steps += 1;
        if self.steps > self.steps_max {
            return None;
        }
        match operand {
            Operand::Path(path) => path.resolve(self.item).map(Cow::Borrowed),
            Operand::Value(value) => Some(Cow::Borrowed(value)),
            Operand::Size(inner) => {
                let value = self.value(inner)?;
                let size = u64::try_from(self.size(&value)?).ok()?;
                Some(Cow::Owned(AttributeValue::N(Number::from(size))))
            }
        }
    }

    fn size(&mut self, value: &AttributeValue) -> Option<usize> {
        if let Some(size) = self.sizes.get(&std::ptr::from_ref(value)) {
            return Some(*size);
        }
        self.count_bytes(value, value);
        let size = size(value)?;
        if bytes_of(value).len() >= CACHED_STEPS_MIN * BYTES_PER_STEP {
            self.sizes.insert(value, size);
        }
        Some(size)
    }

    fn both(
        &mut self,
        left: &'a Operand,
        right: &'a Operand,
        test: impl FnOnce(&mut Self, &AttributeValue, &AttributeValue) -> bool,
    ) -> bool {
        match (self.value(left), self.value(right)) {
            (Some(left), Some(right)) => test(self, &left, &right),
            _ => false,
        }
    }

    fn compare(&mut self, comparator: Comparator, left: &'a Operand, right: &'a Operand) -> bool {
        let is_true = match comparator {
            Comparator::Equal | Comparator::NotEqual => {
                let is_equal =
                    self.both(left, right, |this, one, other| this.test(Test::Equal, one, other));
                return is_equal == (comparator == Comparator::Equal);
            }
            Comparator::Less => Ordering::is_lt,
            Comparator::LessOrEqual => Ordering::is_le,
            Comparator::Greater => Ordering::is_gt,
            Comparator::GreaterOrEqual => Ordering::is_ge,
        };
        self.both(left, right, |this, left, right| {
            this.count_bytes(left, right);
            compare_scalars(left, right).is_some_and(is_true)
        })
    }

    fn test(&mut self, test: Test, left: &AttributeValue, right: &AttributeValue) -> bool {
        let key = (test, std::ptr::from_ref(left), std::ptr::from_ref(right));
        let before = self.steps;
        if let Some(result) = self.results.get(&key) {
            return *result;
        }
        let result = match test {
            Test::Equal => self.equal(left, right),
            Test::Contains => self.contains(left, right),
        };
        // The result of `size` is a temporary, whose address is used again.
        let has_number = [left, right].iter().any(|it| matches!(it, AttributeValue::N(_)));
        if self.steps - before >= CACHED_STEPS_MIN && !has_number {
            self.results.insert(key, result);
        }
        result
    }

    /// Counts the comparison of two strings or binaries.
    fn count_bytes(&mut self, left: &AttributeValue, right: &AttributeValue) {
        self.steps += bytes_of(left).len().min(bytes_of(right).len()) / BYTES_PER_STEP;
    }

    fn equal(&mut self, left: &AttributeValue, right: &AttributeValue) -> bool {
        use AttributeValue::{Bs, L, M, Ns, Ss};
        self.steps += 1;
        match (left, right) {
            (L(left), L(right)) => {
                left.len() == right.len() && left.iter().zip(right).all(|(a, b)| self.equal(a, b))
            }
            (M(left), M(right)) => {
                let mut entries = left.iter().zip(right);
                left.len() == right.len()
                    && entries.all(|(a, b)| a.0 == b.0 && self.equal(a.1, b.1))
            }
            (Ss(_), Ss(_)) | (Ns(_), Ns(_)) | (Bs(_), Bs(_)) => {
                self.steps += size(left).min(size(right)).unwrap_or(0);
                left == right
            }
            _ => {
                self.count_bytes(left, right);
                left == right
            }
        }
    }

    /// Whether `part` is a substring of a string or binary, a member of a set, or an element of a list.
    fn contains(&mut self, value: &AttributeValue, part: &AttributeValue) -> bool {
        use AttributeValue::{B, Bs, L, N, Ns, S, Ss};
        match (value, part) {
            (S(_), S(_)) | (B(_), B(_)) => {
                self.count_bytes(value, value);
                let value = bytes_of(value);
                let part = bytes_of(part);
                part.len() <= value.len() && memchr::memmem::find(value, part).is_some()
            }
            (Ss(set), S(member)) => set.contains(member),
            (Ns(set), N(member)) => set.contains(member),
            (Bs(set), B(member)) => set.contains(member),
            (L(list), part) => list.iter().any(|element| self.equal(element, part)),
            _ => false,
        }
    }
}

/// The content of a string or binary; nothing for other types.
fn bytes_of(value: &AttributeValue) -> &[u8] {
    match value {
        AttributeValue::S(text) => text.as_bytes(),
        AttributeValue::B(bytes) => bytes,
        _ => &[],
    }
}

/// Compares two strings, numbers or binaries; `None` for other types, or if the types differ.
pub(crate) fn compare_scalars(left: &AttributeValue, right: &AttributeValue) -> Option<Ordering> {
    match (left, right) {
        (AttributeValue::S(left), AttributeValue::S(right)) => Some(left.cmp(right)),
        (AttributeValue::N(left), AttributeValue::N(right)) => Some(left.cmp(right)),
        (AttributeValue::B(left), AttributeValue::B(right)) => Some(left.cmp(right)),
        _ => None,
    }
}

fn begins_with(value: &AttributeValue, prefix: &AttributeValue) -> bool {
    match (value, prefix) {
        (AttributeValue::S(value), AttributeValue::S(prefix)) => value.starts_with(prefix),
        (AttributeValue::B(value), AttributeValue::B(prefix)) => value.starts_with(prefix),
        _ => false,
    }
}

/// What `size` counts: UTF-16 units of a string, bytes, members, elements or entries; none for
/// types without a size.
fn size(value: &AttributeValue) -> Option<usize> {
    match value {
        AttributeValue::S(text) if text.is_ascii() => Some(text.len()),
        // Only a character of four bytes has two units.
        AttributeValue::S(text) => {
            Some(text.chars().count() + text.bytes().filter(|byte| *byte >= 0xf0).count())
        }
        AttributeValue::B(bytes) => Some(bytes.len()),
        AttributeValue::Ss(set) => Some(set.len()),
        AttributeValue::Ns(set) => Some(set.len()),
        AttributeValue::Bs(set) => Some(set.len()),
        AttributeValue::L(list) => Some(list.len()),
        AttributeValue::M(map) => Some(map.len()),
        AttributeValue::N(_) | AttributeValue::Bool(_) | AttributeValue::Null => None,
    }
}
