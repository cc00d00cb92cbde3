//! Writes in batches and through PartiQL. A write that is throttled, unprocessed or cancelled must have no effect.

use super::model::{self, Key, WriteResult, number, partition_key};
use super::{ORDERS, OrdersClient};
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::Failure;
use meridian_wire::{ApiError, Operation};
use serde_json::{Value, json};

#[derive(Clone, Copy)]
struct Write {
    key: Key,
    /// None deletes the item.
    value: Option<u64>,
    /// Whether its statement is an UPDATE, which needs an item, or an INSERT, which needs none.
    is_update: bool,
}

impl Write {
    fn request(self) -> Value {
        match self.value {
            Some(value) => json!({"PutRequest": {"Item": self.key.item(value)}}),
            None => json!({"DeleteRequest": {"Key": self.key.to_json()}}),
        }
    }

    fn statement(self) -> Value {
        let mut parameters = Vec::new();
        let start = match self.value.map(|value| self.key.item(value)) {
            None => format!("DELETE FROM {ORDERS}"),
            Some(item) if self.is_update => {
                let set = ["v", "filler", "r"].into_iter().filter_map(|name| item.get(name));
                parameters.extend(set.cloned());
                let rank = if item.get("r").is_some() { "SET r = ?" } else { "REMOVE r" };
                format!("UPDATE {ORDERS} SET v = ? SET filler = ? {rank}")
            }
            Some(item) => {
                let statement = format!("INSERT INTO {ORDERS} VALUE ?");
                return json!({"Statement": statement, "Parameters": [{"M": item}]});
            }
        };
        parameters.extend([partition_key(self.key.collection), number(self.key.sort)]);
        json!({"Statement": format!("{start} WHERE pk = ? AND sk = ?"), "Parameters": parameters})
    }
}

/// The outcome of a statement, as a code of `BatchStatementError` or of a cancellation reason.
type Code<'a> = &'a str;
const APPLIED: Code = "";
const NOT_APPLIED: Code = "None";
const UNKNOWN: Code = "InternalServerError";

/// The outcome of each write of a request that has failed as a whole.
fn code_of(failure: &Failure, position: usize) -> Code<'static> {
    match failure {
        Failure::Unknown => UNKNOWN,
        Failure::NotApplied => NOT_APPLIED,
        Failure::Rejected(ApiError::TransactionCanceled(reasons)) => {
            reasons.get(position).map_or("no reason", |reason| reason.code)
        }
        Failure::Rejected(ApiError::ConditionalCheckFailed(_)) => "ConditionalCheckFailed",
        Failure::Rejected(ApiError::DuplicateItem(_)) => "DuplicateItem",
        Failure::Rejected(_) => "rejected",
    }
}

impl OrdersClient {
    pub(super) async fn write(&mut self) {
        let (operation, count_max) = match self.client.random.below(5) {
            0 => (Operation::ExecuteStatement, 1),
            1 => (Operation::BatchExecuteStatement, 4),
            2 => (Operation::ExecuteTransaction, 3),
            _ => (Operation::BatchWriteItem, 6),
        };
        let writes = self.draw_writes(count_max);
        let statements = || Vec::from_iter(writes.iter().map(|write| write.statement()));
        let body = match operation {
            Operation::ExecuteStatement => writes[0].statement(),
            Operation::BatchExecuteStatement => json!({"Statements": statements()}),
            Operation::ExecuteTransaction => json!({"TransactStatements": statements()}),
            _ => {
                let requests = Vec::from_iter(writes.iter().map(|write| write.request()));
                json!({"RequestItems": {ORDERS: requests}})
            }
        };
        let result = self.client.attempt(operation, &body).await;
        for (position, write) in writes.into_iter().enumerate() {
            let code = match &result {
                Err(failure) => code_of(failure, position),
                Ok(response) => match response["UnprocessedItems"][ORDERS].as_array() {
                    Some(left) if left.contains(&write.request()) => NOT_APPLIED,
                    _ => {
                        response["Responses"][position]["Error"]["Code"].as_str().unwrap_or(APPLIED)
                    }
                },
            };
            let checked = self.record(write, code, operation != Operation::BatchWriteItem);
            self.report(
                &body,
                checked.map_err(|reason| format!("{reason}; {:?}", result.as_ref().err())),
            );
        }
    }

    fn draw_writes(&mut self, count_max: u64) -> Vec<Write> {
        let is_large =
            self.client.world.plan.enables(Event::LargeItems) && self.client.random.chance(60);
        let mut writes = Vec::new();
        for key in self.some_keys(count_max) {
            let value = model::value(self.client.world.next_number(), is_large);
            let value = self.client.random.chance(800).then_some(value);
            let is_update = self.model.probably_exists(key) != self.client.random.chance(100);
            writes.push(Write { key, value, is_update });
        }
        writes
    }

    /// The outcome of a statement also shows whether its item existed.
    fn record(&mut self, write: Write, code: Code, is_statement: bool) -> Result<(), String> {
        let journal = &self.client.world.journal;
        let (outcome, existed) = match code {
            APPLIED => {
                journal.count(Event::WriteAcknowledged);
                (
                    WriteResult::Applied,
                    (is_statement && write.value.is_some()).then_some(write.is_update),
                )
            }
            UNKNOWN => (WriteResult::Unknown, None),
            "ConditionalCheckFailed" => (WriteResult::NotApplied, Some(false)),
            "DuplicateItem" => (WriteResult::NotApplied, Some(true)),
            "ThrottlingError" | "RequestLimitExceeded" => {
                journal.count(Event::StatementThrottled);
                (WriteResult::NotApplied, None)
            }
            NOT_APPLIED | "TransactionConflict" => (WriteResult::NotApplied, None),
            _ => return Err(format!("the outcome for {:?} is {code}", write.key)),
        };
        if let Some(existed) = existed {
            let existence = if existed { "existed" } else { "did not exist" };
            self.model.allows(write.key, existence, |value| value.is_some() == existed)?;
        }
        self.model.record_write(write.key, write.value, outcome);
        Ok(())
    }
}
