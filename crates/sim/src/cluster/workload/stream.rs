//! A consumer of the stream of a table in one region, and the property `streams`: it gets
//! every state of every item once and in order, if it reads each shard after its parent.

use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Failure};
use crate::cluster::workload::tables::{key_of, value_of};
use meridian_wire::Operation;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The successive states of each key. A write that changes nothing adds none.
type States = BTreeMap<String, Vec<Option<u64>>>;

fn append(states: &mut States, key: String, value: Option<u64>) {
    let states = states.entry(key).or_insert_with(|| vec![None]);
    if states.last() != Some(&value) {
        states.push(value);
    }
}

struct Shard {
    id: Value,
    parent: Value,
    /// Null once the shard has been read to its end.
    iterator: Value,
    /// The sequence number of its last record.
    last: u128,
}

pub struct Consumer {
    client: Client,
    /// Outside the home region it must be a strong table, whose changes are the same everywhere.
    table: &'static str,
    /// The shards that have been opened, each after its parent.
    shards: Vec<Shard>,
    states: States,
}

impl Consumer {
    /// Reads the stream for as long as the load lasts.
    pub async fn run(client: Client, table: &'static str) -> Consumer {
        let mut consumer = Consumer { client, table, shards: Vec::new(), states: States::new() };
        while consumer.client.think(1_500).await {
            let read = consumer.read().await;
            if consumer.client.is_region_destroyed() {
                break;
            }
            consumer.client.expect_no_rejection("a request for the stream", &read);
        }
        consumer
    }

    /// Opens the shards that have no parent, or whose parent has been read to its end.
    async fn open(&mut self) -> Result<(), Failure> {
        let client = &mut self.client;
        let name = self.table;
        let table = client.send(Operation::DescribeTable, &json!({"TableName": name})).await?;
        let arn = &table["Table"]["LatestStreamArn"];
        let mut listed = Vec::new();
        let mut request = json!({"StreamArn": arn});
        loop {
            let mut page =
                client.send(Operation::DescribeStream, &request).await?["StreamDescription"].take();
            listed.extend(page["Shards"].as_array().into_iter().flatten().cloned());
            request["ExclusiveStartShardId"] = page["LastEvaluatedShardId"].take();
            if request["ExclusiveStartShardId"].is_null() {
                break;
            }
        }
        let mut opened = Vec::new();
        for shard in listed {
            let id = shard["ShardId"].clone();
            let parent = shard["ParentShardId"].clone();
            let ended = self.shards.iter().find(|one| one.id == parent && one.iterator.is_null());
            if self.shards.iter().any(|one| one.id == id) || !parent.is_null() && ended.is_none() {
                continue;
            }
            let last = ended.map_or(0, |parent| parent.last);
            let body =
                json!({"StreamArn": arn, "ShardId": id, "ShardIteratorType": "TRIM_HORIZON"});
            let mut response = client.send(Operation::GetShardIterator, &body).await?;
            opened.push(Shard { id, parent, iterator: response["ShardIterator"].take(), last });
        }
        self.shards.extend(opened);
        Ok(())
    }

    /// Reads one page of each open shard.
    async fn read(&mut self) -> Result<(), Failure> {
        let lacks_children = |shard: &Shard| {
            shard.iterator.is_null() && !self.shards.iter().any(|other| other.parent == shard.id)
        };
        if self.shards.is_empty() || self.shards.iter().any(lacks_children) {
            self.open().await?;
        }
        let open = self.shards.iter_mut().filter(|shard| !shard.iterator.is_null());
        for Shard { parent, iterator, last, .. } in open {
            let body = json!({"ShardIterator": iterator});
            let mut page = self.client.send(Operation::GetRecords, &body).await?;
            *iterator = page["NextShardIterator"].take();
            let journal = &self.client.world.journal;
            for record in
                page["Records"].as_array().into_iter().flatten().map(|one| &one["dynamodb"])
            {
                journal.count(Event::StreamRecordRead);
                if !parent.is_null() {
                    journal.count(Event::ChildShardRead);
                }
                let number = record["SequenceNumber"].as_str().and_then(|text| text.parse().ok());
                let key = key_of(&record["Keys"]);
                let old = value_of(&record["OldImage"]);
                let before = self.states.get(&key).and_then(|states| *states.last()?);
                if number <= Some(*last) || old != before {
                    journal.violation(
                        "streams",
                        format!("{record} follows record {last} and the value {before:?}"),
                    );
                }
                *last = number.unwrap_or(*last);
                append(&mut self.states, key, value_of(&record["NewImage"]));
            }
        }
        Ok(())
    }

    /// Continues reading, and returns how the stream still differs from the changes that the replicas applied.
    pub async fn difference(&mut self) -> Result<(), String> {
        if self.client.is_region_destroyed() {
            return Ok(());
        }
        let mut known = None;
        while known.replace(self.shards.len()) != Some(self.shards.len()) {
            self.read().await.map_err(|failure| format!("GetRecords fails: {failure:?}"))?;
        }
        let world = &self.client.world;
        let table = world.table(world.plan.home, self.table).ok_or("the table is missing")?;
        let mut applied = States::new();
        for change in world.changes.of(table.id) {
            if change.site.region == world.plan.home {
                append(&mut applied, change.key, change.value);
            }
        }
        for (key, states) in applied {
            let streamed = self.states.get(&key).map_or(&[None][..], Vec::as_slice);
            if states != streamed {
                return Err(format!(
                    "{key} went through {states:?}, but the stream shows {streamed:?}"
                ));
            }
        }
        Ok(())
    }
}
