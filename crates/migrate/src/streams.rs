//! The calls of DynamoDB Streams.
//!
//! # Invariants
//!
//! - A reader that has lost its iterator continues after the last record that it returned.
//! - Records that can no longer be read are reported as a [`Gap`].
//!
//! Tested by `tests/operations/migration/test_migrate.py`.

use crate::decode::{invalid_item_message, item, read_at_path, read_elements, visit_members};
use crate::service::{Backoff, Service, error_code_of};
use anyhow::Context;
use meridian_client::dynamo::Operation;
use meridian_model::Item;
use meridian_wire::arn::ACCOUNT_ID;
use meridian_wire::json::Reader;
use serde_json::{Value, json};

/// Changes of the source that the migration cannot read.
#[derive(Debug, thiserror::Error)]
#[error(
    "the source's stream has a gap: {0}. The target may be missing changes; delete the target table and \
     its directory in --state-dir, and start the migration again"
)]
pub struct Gap(pub String);

/// True for a stream of Meridian, which trims records early when it is low on disk space.
pub fn may_trim_early(stream_arn: &str) -> bool {
    stream_arn.split(':').nth(4) == Some(ACCOUNT_ID)
}

#[derive(Debug, Clone)]
pub struct ListedShard {
    pub id: String,
    pub parent: Option<String>,
    pub is_closed: bool,
}

pub struct Listing {
    pub shards: Vec<ListedShard>,
    /// True if the stream was disabled before the listing began.
    pub is_disabled: bool,
}

pub async fn list_shards(service: &Service, stream: &str) -> anyhow::Result<Listing> {
    let mut shards = Vec::new();
    let mut is_disabled = true;
    let mut request = json!({ "StreamArn": stream });
    loop {
        let response = service
            .call(Operation::DescribeStream, request.clone())
            .await
            .map_err(map_gap_error)?;
        let description = &response["StreamDescription"];
        is_disabled &= description["StreamStatus"] == "DISABLED";
        for shard in description["Shards"].as_array().into_iter().flatten() {
            let id = shard["ShardId"]
                .as_str()
                .context("DescribeStream returned a shard without an id")?
                .to_owned();
            let parent = shard["ParentShardId"].as_str().map(str::to_owned);
            let is_closed = shard["SequenceNumberRange"]["EndingSequenceNumber"].is_string();
            shards.push(ListedShard { id, parent, is_closed });
        }
        match description["LastEvaluatedShardId"].as_str() {
            Some(last) => request["ExclusiveStartShardId"] = last.into(),
            None => return Ok(Listing { shards, is_disabled }),
        }
    }
}

fn map_gap_error(error: anyhow::Error) -> anyhow::Error {
    match error_code_of(&error) {
        Some("TrimmedDataAccessException" | "ResourceNotFoundException") => {
            Gap(error.to_string()).into()
        }
        _ => error,
    }
}

#[derive(Default)]
pub struct Record {
    pub sequence_number: String,
    pub created_ms: Option<u64>,
    pub key: Item,
    pub new_image: Option<Item>,
    pub is_removal: bool,
    /// True if time to live removed the item.
    pub is_expiry: bool,
}

pub struct ShardReader<'a> {
    service: &'a Service,
    stream: &'a str,
    shard: &'a str,
    /// The sequence number of the last record that was returned.
    pub after: Option<String>,
    iterator: Option<String>,
    pub has_ended: bool,
    /// Set whenever reading starts at the oldest record.
    pub began_at_oldest: bool,
}

impl<'a> ShardReader<'a> {
    /// Starts after a sequence number, or else at the oldest record.
    pub fn new(
        service: &'a Service,
        stream: &'a str,
        shard: &'a str,
        after: Option<String>,
    ) -> Self {
        ShardReader {
            service,
            stream,
            shard,
            after,
            iterator: None,
            has_ended: false,
            began_at_oldest: false,
        }
    }

    /// Skips to the end of the shard. If the iterator expires before a record arrives, reading starts over.
    pub async fn seek_latest(&mut self) -> anyhow::Result<()> {
        self.iterator = Some(self.iterator(json!({ "ShardIteratorType": "LATEST" })).await?);
        Ok(())
    }

    async fn iterator(&self, mut request: Value) -> anyhow::Result<String> {
        request["StreamArn"] = self.stream.into();
        request["ShardId"] = self.shard.into();
        let response =
            self.service.call(Operation::GetShardIterator, request).await.map_err(map_gap_error)?;
        let iterator = response["ShardIterator"].as_str().map(str::to_owned);
        iterator
            .with_context(|| self.service.malformed_response_message(Operation::GetShardIterator))
    }

    pub async fn next_page(&mut self) -> anyhow::Result<Vec<Record>> {
        let mut backoff = Backoff::default();
        let response = loop {
            let iterator = match (self.iterator.take(), &self.after) {
                (Some(iterator), _) => iterator,
                (None, None) => {
                    self.began_at_oldest = true;
                    self.iterator(json!({ "ShardIteratorType": "TRIM_HORIZON" })).await?
                }
                (None, Some(after)) => {
                    let kind = "AFTER_SEQUENCE_NUMBER";
                    self.iterator(json!({ "ShardIteratorType": kind, "SequenceNumber": after }))
                        .await?
                }
            };
            let request = json!({ "ShardIterator": iterator }).to_string();
            match self.service.call_bytes(Operation::GetRecords, request.into_bytes()).await {
                Ok(response) => break response,
                Err(error) if error_code_of(&error) == Some("ExpiredIteratorException") => {
                    backoff.wait(error).await?;
                }
                Err(error) => return Err(map_gap_error(error)),
            }
        };
        let mut records = None;
        visit_members(&mut Reader::new(&response)?, |name, reader| {
            match name {
                "Records" => records = Some(read_elements(reader, read_record)?),
                "NextShardIterator" => self.iterator = Some(reader.string()?.into_owned()),
                _ => return Ok(false),
            }
            Ok(true)
        })
        .with_context(|| self.service.malformed_response_message(Operation::GetRecords))?;
        let records = records
            .with_context(|| self.service.malformed_response_message(Operation::GetRecords))?;
        self.has_ended = self.iterator.is_none();
        if let Some(last) = records.last() {
            self.after = Some(last.sequence_number.clone());
        }
        Ok(records)
    }
}

fn read_record(reader: &mut Reader<'_>) -> anyhow::Result<Record> {
    let mut record = Record::default();
    visit_members(reader, |name, reader| {
        match name {
            "eventName" => record.is_removal = reader.string()? == "REMOVE",
            "userIdentity" => {
                record.is_expiry = true;
                return Ok(false);
            }
            "dynamodb" => {
                let start = reader.clone();
                read_change(reader, &mut record).with_context(|| invalid_change_message(start))?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    anyhow::ensure!(
        !record.key.is_empty() && !record.sequence_number.is_empty(),
        "a record has no key or no sequence number"
    );
    Ok(record)
}

fn read_change(reader: &mut Reader<'_>, record: &mut Record) -> anyhow::Result<()> {
    visit_members(reader, |name, reader| {
        match name {
            "Keys" => record.key = item(reader)?,
            "NewImage" => record.new_image = Some(item(reader)?),
            "SequenceNumber" => record.sequence_number = reader.string()?.into_owned(),
            "ApproximateCreationDateTime" => {
                // The time is used only for estimates, and emulators disagree about its type.
                let seconds = reader.clone().number().ok().and_then(|it| it.parse().ok());
                record.created_ms = seconds.map(|it: f64| (it * 1000.0) as u64);
                return Ok(false);
            }
            _ => return Ok(false),
        }
        Ok(true)
    })
}

fn invalid_change_message(mut reader: Reader<'_>) -> String {
    let described = read_at_path(&mut reader, &["Keys"], &|keys| {
        let text = invalid_item_message(keys.clone(), |_| true);
        keys.skip()?;
        Ok(text)
    });
    described.ok().flatten().unwrap_or_else(|| "a record is invalid".to_owned())
}
