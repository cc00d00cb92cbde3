//! Strongly consistent reads of every kind, each compared with the client's model.

use super::model::{Key, RANKS, SORT_KEYS, number, partition_key, rank};
use super::{BY_RANK, ORDERS, OrdersClient};
use crate::cluster::workload::client::Failure;
use crate::cluster::workload::tables::value_of;
use meridian_runtime as rt;
use meridian_wire::{ApiError, Operation};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// How often a page is requested, so that a long read can succeed despite throttling.
const PAGE_ATTEMPTS: u32 = 3;

/// The items and attributes that a read requests.
#[derive(Default)]
struct Selection {
    keys: Vec<Key>,
    /// For a read of the local index.
    ranks: Option<RangeInclusive<u64>>,
    /// Whether it returns only the attributes that the index projects.
    is_projected: bool,
}

impl Selection {
    fn selects(&self, value: u64) -> bool {
        self.ranks.as_ref().is_none_or(|ranks| rank(value).is_some_and(|it| ranks.contains(&it)))
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

impl OrdersClient {
    pub(super) async fn read(&mut self) {
        // A failed read has no result to check.
        let _ = match self.client.random.below(8) {
            0..=3 => self.query().await,
            4 => self.scan(false).await,
            5 => self.scan(true).await,
            6 => self.get_batch().await,
            _ => self.select_keys().await,
        };
    }

    pub(super) async fn read_everything(&mut self) {
        for is_of_index in [false, true] {
            while let Err(failure) = self.scan(is_of_index).await {
                self.client.world.journal.set_waiting(ORDERS, Some(format!("Scan: {failure:?}")));
                rt::sleep(self.client.random.millis(500, 1_000)).await;
            }
        }
        self.client.world.journal.set_waiting(ORDERS, None);
    }

    async fn request(&mut self, operation: Operation, body: &Value) -> Result<Value, Failure> {
        let result = self.client.send(operation, body).await;
        if !matches!(result, Err(Failure::Rejected(ApiError::TransactionCanceled(_)))) {
            self.client.expect_no_rejection(&body.to_string(), &result);
        }
        result
    }

    /// The items of all pages.
    async fn pages(&mut self, operation: Operation, body: &Value) -> Result<Vec<Value>, Failure> {
        let mut body = body.clone();
        let mut items = Vec::new();
        let mut failures = 0;
        let limit = self.client.random.chance(700).then(|| 1 + self.client.random.index(6));
        if let Some(limit) = limit {
            body["Limit"] = json!(limit);
        }
        let (last, start) = match operation {
            Operation::ExecuteStatement => ("NextToken", "NextToken"),
            _ => ("LastEvaluatedKey", "ExclusiveStartKey"),
        };
        loop {
            let mut page = match self.request(operation, &body).await {
                Ok(page) => page,
                Err(failure) if failures + 1 == PAGE_ATTEMPTS => return Err(failure),
                Err(_) => {
                    failures += 1;
                    rt::sleep(self.client.random.millis(300, 700)).await;
                    continue;
                }
            };
            let found = list(&page["Items"]);
            if limit.is_some_and(|limit| found.len() > limit) {
                self.report(&body, Err(format!("a page has {} items", found.len())));
            }
            items.extend_from_slice(found);
            (body[start], failures) = (page[last].take(), 0);
            if body[start].is_null() {
                return Ok(items);
            }
        }
    }

    /// A range of one item collection, in the table or the index, with Query or SELECT.
    async fn query(&mut self) -> Result<(), Failure> {
        let collection = self.any_collection();
        let random = &mut self.client.random;
        let is_of_index = random.chance(500);
        let is_forward = random.chance(500);
        let mut selection =
            Selection { keys: Key::all_of(collection).to_vec(), ..Selection::default() };
        let (sort, low, high) = if is_of_index {
            let low = random.below(2);
            let high = RANKS - 1 - random.below(2);
            (selection.ranks, selection.is_projected) = (Some(low..=high), true);
            ("r", number(low), number(high))
        } else {
            let low = SORT_KEYS[random.index(3)];
            let high = SORT_KEYS[4 + random.index(3)];
            selection.keys.retain(|key| (low..=high).contains(&key.sort));
            ("sk", number(low), number(high))
        };
        let (operation, body) = if random.chance(300) {
            let index = if is_of_index { format!(".\"{BY_RANK}\"") } else { String::new() };
            let statement = format!(
                "SELECT * FROM \"{ORDERS}\"{index} WHERE pk = ? AND {sort} BETWEEN ? AND ? ORDER BY {sort} {}",
                if is_forward { "ASC" } else { "DESC" }
            );
            let parameters = [partition_key(collection), low, high];
            let body =
                json!({"Statement": statement, "Parameters": parameters, "ConsistentRead": true});
            (Operation::ExecuteStatement, body)
        } else {
            let mut body = json!({
                "TableName": ORDERS,
                "KeyConditionExpression": format!("pk = :pk AND {sort} BETWEEN :low AND :high"),
                "ExpressionAttributeValues": {":pk": partition_key(collection), ":low": low, ":high": high},
                "ScanIndexForward": is_forward,
                "ConsistentRead": true,
            });
            if is_of_index {
                body["IndexName"] = json!(BY_RANK);
            }
            if random.chance(500) {
                (body["Select"], selection.is_projected) = (json!("ALL_ATTRIBUTES"), false);
            }
            (Operation::Query, body)
        };
        let items = self.pages(operation, &body).await?;
        let position = |item: &Value| item[sort]["N"].as_str()?.parse::<i64>().ok();
        let order = Vec::from_iter(items.iter().map(position));
        if !order.is_sorted_by(|a, b| if is_forward { a <= b } else { a >= b }) {
            self.report(&body, Err(format!("the order is {order:?}")));
        }
        self.check(&body, &selection, &items);
        Ok(())
    }

    /// The segments of a parallel scan together return each item once.
    async fn scan(&mut self, is_of_index: bool) -> Result<(), Failure> {
        let segments = self.client.random.between(1, 4);
        let mut body =
            json!({"TableName": ORDERS, "ConsistentRead": true, "TotalSegments": segments});
        let keys = self.collections().flat_map(Key::all_of).collect();
        let mut selection = Selection { keys, ..Selection::default() };
        if is_of_index {
            body["IndexName"] = json!(BY_RANK);
            (selection.ranks, selection.is_projected) = (Some(0..=RANKS), true);
        }
        let mut items = Vec::new();
        for segment in 0..segments {
            body["Segment"] = json!(segment);
            items.extend(self.pages(Operation::Scan, &body).await?);
        }
        items.retain(|item| {
            Key::of(item).is_none_or(|it| self.collections().contains(&it.collection))
        });
        self.check(&body, &selection, &items);
        Ok(())
    }

    async fn get_batch(&mut self) -> Result<(), Failure> {
        let mut keys = self.some_keys(8);
        let requested = Vec::from_iter(keys.iter().map(|key| key.to_json()));
        let body = json!({"RequestItems": {ORDERS: {"Keys": requested, "ConsistentRead": true}}});
        let response = self.request(Operation::BatchGetItem, &body).await?;
        let unprocessed = list(&response["UnprocessedKeys"][ORDERS]["Keys"]);
        keys.retain(|key| !unprocessed.contains(&key.to_json()));
        let selection = Selection { keys, ..Selection::default() };
        self.check(&body, &selection, list(&response["Responses"][ORDERS]));
        Ok(())
    }

    /// A batch or a transaction of SELECT statements, whose responses are in the order of the statements.
    async fn select_keys(&mut self) -> Result<(), Failure> {
        let keys = self.some_keys(4);
        let is_batch = self.client.random.chance(500);
        let statements = Vec::from_iter(keys.iter().map(|key| {
            let mut statement = json!({
                "Statement": format!("SELECT * FROM {ORDERS} WHERE pk = ? AND sk = ?"),
                "Parameters": [partition_key(key.collection), number(key.sort)],
            });
            if is_batch {
                statement["ConsistentRead"] = json!(true);
            }
            statement
        }));
        let (operation, body) = match is_batch {
            true => (Operation::BatchExecuteStatement, json!({"Statements": statements})),
            false => (Operation::ExecuteTransaction, json!({"TransactStatements": statements})),
        };
        let response = self.request(operation, &body).await?;
        for (position, key) in keys.into_iter().enumerate() {
            let one = &response["Responses"][position];
            if one.get("Error").is_none() {
                let selection = Selection { keys: vec![key], ..Selection::default() };
                self.check(&body, &selection, one.get("Item").cloned().as_slice());
            }
        }
        Ok(())
    }

    fn check(&mut self, request: &Value, selection: &Selection, items: &[Value]) {
        let checked = self.compare(selection, items);
        self.report(request, checked);
    }

    fn compare(&mut self, selection: &Selection, items: &[Value]) -> Result<(), String> {
        let mut seen = BTreeSet::new();
        for item in items {
            let wrong = |what: &str| format!("{:.200} {what}", item.to_string());
            let (key, value) = Key::of(item)
                .zip(value_of(item))
                .ok_or_else(|| wrong("was written by no client"))?;
            if !selection.keys.contains(&key) || !selection.selects(value) {
                return Err(wrong("was not asked for"));
            }
            if *item != if selection.is_projected { key.entry(value) } else { key.item(value) } {
                return Err(wrong("was never written"));
            }
            if !seen.insert(key) && !self.may_move(selection, key) {
                return Err(wrong("is returned twice"));
            }
            self.model.read(key, value)?;
        }
        for key in selection.keys.iter().copied().filter(|key| !seen.contains(key)) {
            if !self.may_move(selection, key) {
                let is_omitted = |value: Option<u64>| value.is_none_or(|it| !selection.selects(it));
                self.model.allows(key, "is not returned", is_omitted)?;
            }
        }
        Ok(())
    }

    /// Whether a delayed write can move an entry of the index between two pages.
    fn may_move(&self, selection: &Selection, key: Key) -> bool {
        selection.ranks.is_some() && self.model.is_unsettled(key)
    }
}
