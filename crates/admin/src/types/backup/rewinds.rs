//! Rewinds, which undo the changes of a period in a live table. Times count from the Unix epoch.

use crate::body::{requests, responses};
use crate::open_enum::open_enum;
use crate::types::OperationState;
use meridian_control::region;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

requests!(RewindRequest, LeftItemsRequest);
responses!(RewindPreview, Rewind, LeftItems);

/// Unknown fields are refused, because a misspelled filter would select every item.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RewindRequest {
    pub table: String,
    /// The changes after this time are undone.
    pub to_ms: u64,
    /// The last time whose changes are undone; the time of the request if absent.
    pub until_ms: Option<u64>,
    /// A `KeyConditionExpression`.
    pub key_condition: Option<String>,
    /// A `FilterExpression`, for the item at the end of the period or before its deletion.
    pub filter: Option<String>,
    /// `ExpressionAttributeNames`.
    pub names: Option<BTreeMap<String, String>>,
    /// `ExpressionAttributeValues`, in DynamoDB's JSON.
    pub values: Option<BTreeMap<String, Value>>,
    /// Also rewind the items that were changed again after the period.
    #[serde(default)]
    pub overwrite: bool,
    pub items_per_s_max: Option<u64>,
}

impl RewindRequest {
    /// The expressions as the `FilterSpecification` of an export, in JSON.
    pub fn filter_specification(&self) -> Option<String> {
        let members = [
            ("KeyConditionExpression", json!(self.key_condition)),
            ("FilterExpression", json!(self.filter)),
            ("ExpressionAttributeNames", json!(self.names)),
            ("ExpressionAttributeValues", json!(self.values)),
        ];
        let present = members.into_iter().filter(|(_, value)| !value.is_null());
        let members = Map::from_iter(present.map(|(name, value)| (name.to_owned(), value)));
        (!members.is_empty()).then(|| Value::Object(members).to_string())
    }
}

/// Numbers of items.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RewindCounts {
    pub restored: u64,
    pub recreated: u64,
    pub deleted: u64,
    /// Items that are skipped because they were changed again after the period.
    pub changed_later: u64,
    /// Items that are skipped because an index that was added since does not accept their old state.
    pub invalid: u64,
    /// Items that are skipped because the time to live of their old state has passed.
    pub expired: u64,
}

impl From<region::RewindCounts> for RewindCounts {
    fn from(counts: region::RewindCounts) -> Self {
        let region::RewindCounts { restored, recreated, deleted, changed_later, invalid, expired } =
            counts;
        RewindCounts { restored, recreated, deleted, changed_later, invalid, expired }
    }
}

open_enum! {
    pub enum RewindAction {
        Restore = "restore",
        Recreate = "recreate",
        Delete = "delete",
    }
}

/// Keys and items are in DynamoDB's JSON. An item is null if there is none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RewindExample {
    pub action: RewindAction,
    pub key: Value,
    pub current: Option<Value>,
    pub rewound: Option<Value>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RewindPreview {
    /// The end of the period. Send it with the start to undo only what was previewed.
    pub until_ms: u64,
    pub counts: RewindCounts,
    pub examples: Vec<RewindExample>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Rewind {
    pub id: String,
    /// The rewind's operation id, by which it can be cancelled.
    pub operation: String,
    pub table: String,
    pub state: OperationState,
    /// The rewind's progress, or why it failed.
    pub progress: String,
    pub to_ms: u64,
    pub until_ms: u64,
    pub started_ms: u64,
    pub ended_ms: Option<u64>,
    pub counts: RewindCounts,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LeftItemsRequest {
    /// Its `until_ms` is required.
    pub rewind: RewindRequest,
    /// The start of a rewind that has run. The items that it wrote are omitted, even if they have changed since.
    pub started_ms: Option<u64>,
    /// The `next` of the previous page.
    pub after: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LeftItems {
    pub items: Vec<LeftItem>,
    /// Null on the last page.
    pub next: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LeftItem {
    /// In DynamoDB's JSON.
    pub key: Value,
    pub reason: String,
}
