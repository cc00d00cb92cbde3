//! A Kinesis stream. It records what it accepts, and can be slow, unavailable or reject single records.

use crate::cluster::workload::tables::{key_of, value_of};
use crate::random::Random;
use async_trait::async_trait;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use meridian_node::{CallError, Endpoint};
use meridian_runtime as rt;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Mutex;

pub const STREAM_ARN: &str = "arn:aws:kinesis:us-sim-1:000000000000:stream/changes";

pub struct Kinesis {
    random: Mutex<Random>,
    received: Mutex<BTreeSet<(String, u64)>>,
}

impl Kinesis {
    pub fn new(seed: u64) -> Kinesis {
        Kinesis { random: Random::of(seed, "Kinesis stream").into(), received: Mutex::default() }
    }

    /// The keys and new values of the records.
    pub fn received(&self) -> BTreeSet<(String, u64)> {
        self.received.lock().expect("the lock is not poisoned").clone()
    }

    fn accept(&self, entry: &Value) -> Value {
        let data = entry["Data"].as_str().and_then(|text| STANDARD.decode(text).ok());
        let record: Value =
            serde_json::from_slice(&data.unwrap_or_default()).expect("a record is JSON in Base64");
        let change = &record["dynamodb"];
        let value = value_of(&change["NewImage"]).map(|value| (key_of(&change["Keys"]), value));
        self.received.lock().expect("the lock is not poisoned").extend(value);
        json!({"SequenceNumber": "1", "ShardId": "shardId-000000000000"})
    }
}

#[async_trait]
impl Endpoint for Kinesis {
    async fn call(&self, operation: Option<&str>, body: Bytes) -> Result<Bytes, CallError> {
        let mut random =
            Random::new(self.random.lock().expect("the lock is not poisoned").any(), 0);
        let fault = random.below(15);
        rt::sleep(random.millis(1, if fault == 0 { 3_000 } else { 20 })).await;
        if fault == 1 {
            return Err(CallError::Unavailable("throttled".to_owned()));
        }
        let response = if operation == Some("DescribeStream") {
            json!({"StreamDescription": {"StreamARN": STREAM_ARN, "StreamStatus": "ACTIVE"}})
        } else {
            let body: Value = serde_json::from_slice(&body).expect("a node sends JSON");
            let results = body["Records"].as_array().into_iter().flatten().map(|entry| {
                match fault == 2 && random.chance(500) {
                    true => json!({"ErrorCode": "ProvisionedThroughputExceededException"}),
                    false => self.accept(entry),
                }
            });
            json!({"Records": Vec::from_iter(results)})
        };
        match fault {
            3 => Err(CallError::Unavailable("the response was lost".to_owned())),
            _ => Ok(response.to_string().into()),
        }
    }
}
