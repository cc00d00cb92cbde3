//! The formats that Lambda's event source mappings exchange with a handler: events, partial batch responses and failure
//! records.
//!
//! # Invariants
//!
//! - A partial batch response that cannot be interpreted fails the whole batch.
//!
//! Tested below.

use super::batch::{BYTES_MAX, DeliveryFailure, Entry, write_records};
use super::destination::{CallError, Destination};
use super::subscription::Subscription;
use meridian_api::streams::records::uuid;
use meridian_base::PartitionId;
use meridian_control::time::iso_label;
use meridian_replica::context::NodeContext;
use meridian_wire::arn::stream_arn;
use meridian_wire::json::Object;
use serde_json::{Value, json};

/// Why records go to the failure destination.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    RetriesExhausted,
    AgeExceeded,
}

impl Condition {
    /// The reason for a discard in the log.
    pub fn reason(self) -> &'static str {
        match self {
            Condition::RetriesExhausted => "retries",
            Condition::AgeExceeded => "age",
        }
    }
}

pub(super) struct Event<'a> {
    pub subscription: &'a Subscription,
    pub partition: PartitionId,
    pub entries: &'a [Entry],
}

impl Event<'_> {
    fn body(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut event = Object::open(&mut out);
        write_records(&mut event, self.entries);
        event.close();
        out
    }

    pub async fn invoke(&self, destination: &Destination) -> Result<(), DeliveryFailure> {
        let response = destination.endpoint.call(None, self.body().into()).await?;
        if !self.subscription.settings.reports_item_failures {
            return Ok(());
        }
        // Sequence numbers have a fixed width.
        check_response(&response, |number| {
            self.entries.binary_search_by(|it| it.number.as_str().cmp(number)).ok()
        })
    }

    /// Returns `None` without entries. The payload is omitted if it would make the record too large for an invocation.
    pub fn failure_record(
        &self,
        node: &NodeContext,
        condition: Condition,
        attempts: u32,
    ) -> Option<String> {
        let first = self.entries.first()?;
        let last = self.entries.last()?;
        let body = self.body();
        let stream = first.stream.as_ref()?;
        let time = |ms| format!("{}Z", iso_label(ms));
        let condition = match condition {
            Condition::RetriesExhausted => "RetryAttemptsExhausted",
            Condition::AgeExceeded => "RecordAgeExceeded",
        };
        let mut record = json!({
            "version": "1.0",
            "timestamp": time(node.options.clock.now_ms()),
            "requestContext": {
                "requestId": uuid(&body),
                "functionArn": self.subscription.settings.destination,
                "condition": condition,
                "approximateInvokeCount": attempts,
            },
            "DDBStreamBatchInfo": {
                "shardId": stream.shard_id(stream.shard_at(self.partition, first.commit_ms)),
                "startSequenceNumber": first.number,
                "endSequenceNumber": last.number,
                "approximateArrivalOfFirstRecord": time(first.commit_ms),
                "approximateArrivalOfLastRecord": time(last.commit_ms),
                "batchSize": self.entries.len(),
                "streamArn": stream_arn(&node.options.region, &stream.table.name, &stream.record.label()),
            },
        });
        if attempts > 0 {
            record["responseContext"] = json!({"statusCode": 200, "executedVersion": "$LATEST", "functionError": "Unhandled"});
        }
        let without_payload = record.to_string();
        record["payload"] = String::from_utf8_lossy(&body).into();
        Some(record.to_string()).filter(|it| it.len() <= BYTES_MAX).or(Some(without_payload))
    }
}

/// A response that is not an object reports no failure.
fn check_response(
    response: &[u8],
    index_of: impl Fn(&str) -> Option<usize>,
) -> Result<(), DeliveryFailure> {
    if !response.trim_ascii_start().starts_with(b"{") {
        return Ok(());
    }
    let invalid = || {
        CallError::Failed(
            "the handler's `batchItemFailures` are not valid for this batch".to_owned(),
        )
    };
    let response: Value = serde_json::from_slice(response).map_err(|_| invalid())?;
    let indexes: Option<Vec<usize>> = match &response["batchItemFailures"] {
        Value::Null => return Ok(()),
        Value::Array(failures) => {
            failures.iter().map(|it| index_of(it["itemIdentifier"].as_str()?)).collect()
        }
        _ => None,
    };
    let error = CallError::Failed("the handler reported a failed record".to_owned());
    indexes
        .ok_or_else(invalid)?
        .into_iter()
        .min()
        .map_or(Ok(()), |first| Err(DeliveryFailure { first, error }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delivery_resumes_at_the_lowest_failure_or_repeats_everything() {
        let first = |text: &str| {
            check_response(text.as_bytes(), |it| it.parse().ok()).err().map(|it| it.first)
        };
        let of = |failures: &str| first(&format!(r#"{{"batchItemFailures":{failures}}}"#));
        assert_eq!(
            [first(""), first("null"), first("{}"), first("OK"), of("null"), of("[]")],
            [None; 6]
        );
        assert_eq!(of(r#"[{"itemIdentifier":"5"},{"itemIdentifier":"3"}]"#), Some(3));
        for wrong in
            ["7", "[", r#"[{"itemIdentifier":"5"},{"itemIdentifier":""}]"#, r#"[{"id":"5"}]"#]
        {
            assert_eq!(of(wrong), Some(0), "{wrong}");
        }
    }
}
