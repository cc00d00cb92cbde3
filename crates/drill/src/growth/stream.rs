//! Reads a table's stream while its shards split, and compares the records with the clients' writes.
//!
//! # Invariants
//!
//! - As in the Kinesis Client Library, a shard is read only after its parent has been read to its end. Nothing else
//!   orders the records of an item.
//!
//! Tested below, and by running the drill.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context as _;
use serde_json::{Value, json};

use crate::restore::ledger::{Event, Ledger};
use crate::workload::items;
use crate::workload::load::retry;
use crate::workload::record::{Key, Write};
use meridian_client::dynamo::{Client, Operation};
use meridian_client::json::{list, text};

/// How long a request is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq)]
enum ShardCursor {
    Unread,
    At(String),
    End,
}

struct Shard {
    parent: Option<String>,
    position: ShardCursor,
}

/// One stream record.
#[derive(Debug, Clone, Copy)]
struct Change {
    old: Option<Write>,
    new: Option<Write>,
    sequence: u128,
}

pub struct Reader {
    client: Client,
    arn: String,
    shards: BTreeMap<String, Shard>,
    /// In the order in which they were read.
    changes: BTreeMap<Key, Vec<Change>>,
}

impl Reader {
    pub async fn of(client: Client, table: &str) -> anyhow::Result<Reader> {
        let described =
            client.call_checked(Operation::DescribeTable, &json!({ "TableName": table })).await?;
        let arn =
            described["Table"]["LatestStreamArn"].as_str().context("the table has no stream")?;
        Ok(Reader {
            arn: arn.to_owned(),
            client,
            shards: BTreeMap::new(),
            changes: BTreeMap::new(),
        })
    }

    pub fn shards(&self) -> usize {
        self.shards.len()
    }

    pub fn records(&self) -> usize {
        self.changes.values().map(Vec::len).sum()
    }

    async fn call(&self, operation: Operation, body: &Value) -> anyhow::Result<Value> {
        retry(RETRY_TIMEOUT, async || self.client.call_checked(operation, body).await).await
    }

    /// Reads a page of each shard whose parent has been read. Returns false if nothing was new. It is cancel-safe.
    pub async fn poll(&mut self) -> anyhow::Result<bool> {
        let before = (self.shards(), self.records());
        self.list_shards().await?;
        let mut has_ended = false;
        // Newest first, so that only `ParentShardId` keeps a child behind its parent.
        for id in self.shards.keys().rev().cloned().collect::<Vec<_>>() {
            let is_done = |id: &String| {
                self.shards.get(id).is_some_and(|shard| shard.position == ShardCursor::End)
            };
            if !is_done(&id) && self.shards[&id].parent.as_ref().is_none_or(is_done) {
                let position = self.read_page(&id).await?;
                has_ended |= position == ShardCursor::End;
                self.shards.entry(id).and_modify(|shard| shard.position = position);
            }
        }
        Ok(has_ended || before != (self.shards(), self.records()))
    }

    async fn list_shards(&mut self) -> anyhow::Result<()> {
        let mut request = json!({ "StreamArn": self.arn });
        loop {
            let described =
                &self.call(Operation::DescribeStream, &request).await?["StreamDescription"];
            for shard in list(described, "Shards") {
                let parent = shard["ParentShardId"].as_str().map(str::to_owned);
                let new = Shard { parent, position: ShardCursor::Unread };
                self.shards.entry(text(shard, "ShardId").to_owned()).or_insert(new);
            }
            let Some(last) = described.get("LastEvaluatedShardId") else { return Ok(()) };
            request["ExclusiveStartShardId"] = last.clone();
        }
    }

    async fn read_page(&mut self, id: &str) -> anyhow::Result<ShardCursor> {
        let iterator = match &self.shards[id].position {
            ShardCursor::At(iterator) => json!(iterator),
            ShardCursor::Unread | ShardCursor::End => {
                let request = json!({ "StreamArn": self.arn, "ShardId": id, "ShardIteratorType": "TRIM_HORIZON" });
                self.call(Operation::GetShardIterator, &request).await?["ShardIterator"].take()
            }
        };
        let page = self.call(Operation::GetRecords, &json!({ "ShardIterator": iterator })).await?;
        for record in list(&page, "Records").iter().map(|record| &record["dynamodb"]) {
            let key = items::key_of(&record["Keys"])
                .context("a stream record was not written by any client")?;
            let [old, new] = ["OldImage", "NewImage"].map(|image| items::write_of(&record[image]));
            let sequence = text(record, "SequenceNumber").parse().context("a sequence number")?;
            self.changes.entry(key).or_default().push(Change { old, new, sequence });
        }
        Ok(page["NextShardIterator"]
            .as_str()
            .map_or(ShardCursor::End, |next| ShardCursor::At(next.to_owned())))
    }

    /// Everything in which the stream differs from the clients' history.
    pub fn differences(&self, ledger: &Ledger) -> Vec<String> {
        let unread = self.shards.iter().filter(|(_, shard)| shard.position == ShardCursor::Unread);
        let unread = unread.map(|(id, shard)| {
            format!(
                "shard {id} cannot be read: its parent {} is not listed or does not end",
                shard.parent.as_deref().unwrap_or("-")
            )
        });
        let wrong = ledger.iter().filter_map(|(key, events)| {
            let changes = self.changes.get(&key).map_or(&[][..], Vec::as_slice);
            Some(format!("item {key}: {}", difference(events, changes)?))
        });
        let foreign = self.changes.keys().filter(|key| ledger.events(**key).is_none());
        unread
            .chain(wrong)
            .chain(foreign.map(|key| format!("item {key} was never written")))
            .collect()
    }
}

/// Only an item's last write can have an unknown outcome, and its record may be missing.
fn difference(events: &[Event], changes: &[Change]) -> Option<String> {
    let written: Vec<Option<Write>> = events.iter().map(|event| event.content).collect();
    let read: Vec<Option<Write>> = changes.iter().map(|change| change.new).collect();
    let acknowledged = events.iter().filter(|event| event.is_acknowledged()).count();
    if read.len() < acknowledged || !written.starts_with(&read) {
        let show = |contents: &[Option<Write>]| {
            let names = contents
                .iter()
                .map(|content| content.map_or("delete".to_owned(), |write| write.to_string()));
            names.collect::<Vec<_>>().join(", ")
        };
        return Some(format!("records [{}] instead of [{}]", show(&read), show(&written)));
    }
    if !changes.iter().zip([None].iter().chain(&read)).all(|(change, old)| change.old == *old) {
        return Some("an old image differs from the preceding record".to_owned());
    }
    let is_increasing = changes.is_sorted_by(|change, next| change.sequence < next.sequence);
    (!is_increasing).then(|| "its sequence numbers do not increase".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::record::Nanos;

    #[test]
    fn missing_repeated_and_reordered_records_are_differences() {
        let [one, two] = [1, 2].map(|sequence| Some(Write { client: 0, sequence }));
        let event = |content, ended| Event { content, started: 0, ended };
        let events = [event(one, 1), event(two, 2), event(None, Nanos::MAX)];
        let change = |old, new, sequence| Change { old, new, sequence };
        let [insert, update, delete] =
            [change(None, one, 5), change(one, two, 6), change(two, None, 9)];
        assert_eq!(difference(&events, &[insert, update, delete]), None);
        assert_eq!(difference(&events, &[insert, update]), None, "the delete was not acknowledged");
        for wrong in [
            &[insert][..],
            &[insert, update, update],
            &[update, insert],
            &[insert, change(None, two, 6)],
            &[insert, change(one, two, 5)],
        ] {
            assert!(difference(&events, wrong).is_some(), "{wrong:?}");
        }
    }
}
