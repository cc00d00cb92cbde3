//! The destinations of triggers. They record what they accept, and fail in every way that a handler can.

use crate::cluster::hosts::kinesis::{Kinesis, STREAM_ARN};
use crate::cluster::plan::Site;
use crate::cluster::record::event::Event;
use crate::cluster::record::journal::Journal;
use crate::cluster::workload::tables::{key_of, value_of};
use crate::random::Random;
use async_trait::async_trait;
use bytes::Bytes;
use meridian_node::{CallError, Destination, Endpoint};
use meridian_runtime as rt;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

/// Each trigger has a destination of its name, and a [`failure_destination`].
pub const TRIGGERS: [&str; 3] = ["origin", "regional", "strong"];
const RANDOM_STREAM: u64 = 8_000_009;
/// A sequence number begins with its period, which changes if a rebuilt region enables the rollover late.
const PERIOD_DIGITS: usize = 7;

pub fn failure_destination(trigger: &str) -> String {
    format!("{trigger}-failures")
}

/// The successive values of each key.
pub type Values = BTreeMap<String, Vec<Option<u64>>>;

#[derive(Default)]
struct Received {
    ids: BTreeSet<String>,
    /// In the order of first arrival.
    values: Values,
}

pub struct Handlers {
    pub is_faulty: AtomicBool,
    pub kinesis: Arc<Kinesis>,
    journal: Arc<Journal>,
    random: Mutex<Random>,
    received: Mutex<BTreeMap<(&'static str, Site), Received>>,
}

impl Handlers {
    pub fn new(seed: u64, journal: Arc<Journal>) -> Handlers {
        Handlers {
            is_faulty: true.into(),
            kinesis: Arc::new(Kinesis::new(seed)),
            journal,
            random: Random::new(seed, RANDOM_STREAM).into(),
            received: Mutex::default(),
        }
    }

    pub fn destinations(self: &Arc<Self>, site: Site) -> BTreeMap<String, Destination> {
        let of = |trigger: &'static str| {
            let endpoint = Arc::new(Handler { all: Arc::clone(self), trigger, site });
            [trigger.to_owned(), failure_destination(trigger)]
                .map(|name| (name, Destination::new(endpoint.clone(), Vec::new(), 2)))
        };
        let kinesis = Destination::new(self.kinesis.clone(), vec![STREAM_ARN.to_owned()], 2);
        TRIGGERS.into_iter().flat_map(of).chain([("kinesis".to_owned(), kinesis)]).collect()
    }

    pub fn values(&self, trigger: &'static str, site: Site) -> Values {
        let received = self.received.lock().expect("the lock is not poisoned");
        received.get(&(trigger, site)).map(|it| it.values.clone()).unwrap_or_default()
    }
}

struct Handler {
    all: Arc<Handlers>,
    trigger: &'static str,
    site: Site,
}

impl Handler {
    fn accept(&self, records: &[Value]) {
        let mut received = self.all.received.lock().expect("the lock is not poisoned");
        let received = received.entry((self.trigger, self.site)).or_default();
        for record in records.iter().map(|it| &it["dynamodb"]) {
            let number = record["SequenceNumber"].as_str().expect("a record has a number");
            let is_new = received.ids.insert(number[PERIOD_DIGITS..].to_owned());
            let value = value_of(&record["NewImage"]);
            self.all.journal.count(if is_new {
                Event::RecordDelivered
            } else {
                Event::RecordRedelivered
            });
            if is_new && value != value_of(&record["OldImage"]) {
                received.values.entry(key_of(&record["Keys"])).or_default().push(value);
            }
        }
    }
}

#[async_trait]
impl Endpoint for Handler {
    async fn call(&self, _: Option<&str>, body: Bytes) -> Result<Bytes, CallError> {
        let mut random =
            Random::new(self.all.random.lock().expect("the lock is not poisoned").any(), 0);
        let fault = self.all.is_faulty.load(Relaxed).then(|| random.below(12));
        rt::sleep(random.millis(1, if fault == Some(0) { 3_000 } else { 20 })).await;
        let body: Value = serde_json::from_slice(&body).expect("a node sends JSON");
        let payload: Option<Value> =
            body["payload"].as_str().and_then(|it| serde_json::from_str(it).ok());
        payload.iter().for_each(|_| self.all.journal.count(Event::FailureRecordSent));
        let records =
            payload.as_ref().unwrap_or(&body)["Records"].as_array().expect("an event has records");
        let accepted_prefix = random.index(records.len());
        let (accepted, response) = match fault {
            Some(1) => (0, Err(CallError::Unavailable("throttled".to_owned()))),
            Some(2) => (accepted_prefix, Err(CallError::Failed("crashed".to_owned()))),
            Some(3) => (records.len(), Err(CallError::Failed("timed out".to_owned()))),
            Some(4) if payload.is_none() => (
                accepted_prefix,
                Ok(
                    json!({"batchItemFailures": [{"itemIdentifier": records[accepted_prefix]["dynamodb"]["SequenceNumber"]}]}),
                ),
            ),
            _ => (records.len(), Ok(Value::Null)),
        };
        self.accept(&records[..accepted]);
        response.map(|it| it.to_string().into())
    }
}
