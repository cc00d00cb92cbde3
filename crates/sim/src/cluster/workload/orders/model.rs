//! The items of the table, and what a client knows about the items that it writes.

use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The item collections of each client.
pub const COLLECTIONS: u64 = 3;
/// The numeric order of these keys differs from their order as text.
pub const SORT_KEYS: [i64; 7] = [-20, -3, 0, 1, 9, 10, 200];
pub const RANKS: u64 = 5;
/// Four large items exceed a page.
const LARGE_BYTES: usize = 300_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub collection: u64,
    pub sort: i64,
}

pub fn number(value: impl ToString) -> Value {
    json!({"N": value.to_string()})
}

pub fn partition_key(collection: u64) -> Value {
    json!({"S": format!("customer{collection}")})
}

/// A value that determines all attributes of an item.
pub fn value(unique: u64, is_large: bool) -> u64 {
    2 * unique + u64::from(is_large)
}

/// The sort key of the local index. Some items have none, and many share one.
pub fn rank(value: u64) -> Option<u64> {
    Some(value / 2 % (RANKS + 1)).filter(|rank| *rank < RANKS)
}

impl Key {
    pub fn all_of(collection: u64) -> [Key; SORT_KEYS.len()] {
        SORT_KEYS.map(|sort| Key { collection, sort })
    }

    pub fn of(item: &Value) -> Option<Key> {
        let collection = item["pk"]["S"].as_str()?.strip_prefix("customer")?.parse().ok()?;
        Some(Key { collection, sort: item["sk"]["N"].as_str()?.parse().ok()? })
    }

    pub fn to_json(self) -> Value {
        json!({"pk": partition_key(self.collection), "sk": number(self.sort)})
    }

    /// The attributes that the local index projects.
    pub fn entry(self, value: u64) -> Value {
        let mut entry = self.to_json();
        entry["v"] = json!({"S": value.to_string()});
        if let Some(rank) = rank(value) {
            entry["r"] = number(rank);
        }
        entry
    }

    pub fn item(self, value: u64) -> Value {
        let mut item = self.entry(value);
        let unit = format!("{value:010}");
        let repeats = if value % 2 == 1 { LARGE_BYTES / unit.len() } else { 1 };
        item["filler"] = json!({"S": unit.repeat(repeats)});
        item
    }
}

/// What a response says about a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteResult {
    Applied,
    NotApplied,
    Unknown,
}

/// The possible values of an item. `None` stands for a missing item.
#[derive(Debug, Default)]
struct PossibleValues {
    /// The latest value that was acknowledged or read.
    current: Option<u64>,
    /// The writes with an unknown outcome, each of which can take effect once, at any time.
    pending: Vec<Option<u64>>,
}

#[derive(Default)]
pub struct Model(BTreeMap<Key, PossibleValues>);

impl Model {
    pub fn record_write(&mut self, key: Key, value: Option<u64>, outcome: WriteResult) {
        let possible = self.0.entry(key).or_default();
        match outcome {
            WriteResult::Applied => possible.current = value,
            WriteResult::Unknown => possible.pending.push(value),
            WriteResult::NotApplied => {}
        }
    }

    pub fn probably_exists(&self, key: Key) -> bool {
        self.0.get(&key).is_some_and(|known| known.current.is_some())
    }

    /// Whether the item can change while its client only reads.
    pub fn is_unsettled(&self, key: Key) -> bool {
        self.0.get(&key).is_some_and(|known| !known.pending.is_empty())
    }

    /// Checks that the item can be in a state that `fits`, which `what` describes.
    pub fn allows(
        &mut self,
        key: Key,
        what: &str,
        fits: impl Fn(Option<u64>) -> bool,
    ) -> Result<(), String> {
        let possible = self.0.entry(key).or_default();
        if fits(possible.current) || possible.pending.iter().any(|value| fits(*value)) {
            return Ok(());
        }
        Err(format!("{key:?} {what}, but the client knows {possible:?}"))
    }

    pub fn read(&mut self, key: Key, value: u64) -> Result<(), String> {
        self.allows(key, &format!("is {value}"), |it| it == Some(value))?;
        let possible = self.0.entry(key).or_default();
        possible.current = Some(value);
        possible.pending.retain(|it| *it != Some(value));
        Ok(())
    }
}
