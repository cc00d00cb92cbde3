//! Notices that another region serves the monitor's requests, even if none has failed and no write is missing.
//! Responses that name their region are judged as in a drill, by `measure::client_moves`.
//!
//! Tested below, and by `monitor/tests.rs`.

use std::time::Duration;

use meridian_client::dynamo::{Client, Operation, Outcome, is_refusal};
use serde_json::{Value, json};

use crate::measure::rpo_rto::SECOND;
use crate::workload::record::Nanos;

/// Interval between samples of the region that responses name.
const SAMPLE_PERIOD: Duration = Duration::from_millis(100);
/// The interval if they name none. It is longer because each DescribeTable adds an entry to an audit log.
const DESCRIBE_PERIOD: Duration = Duration::from_secs(5);
/// A move is complete when only the new region has responded for this long.
pub(super) const SETTLING_TIME: Nanos = SECOND;

/// What the responses to the load say about the region that serves it.
pub(super) enum Serving<'a> {
    Region(&'a str),
    /// There are no responses, or they come from several regions.
    Unsettled,
    Unnamed,
}

impl Serving<'_> {
    /// The time until the next sample.
    pub(super) fn period(&self) -> Duration {
        match self {
            Serving::Region(_) | Serving::Unsettled => SAMPLE_PERIOD,
            Serving::Unnamed => DESCRIBE_PERIOD,
        }
    }
}

/// Samples the region that serves the load.
#[derive(Debug, Default)]
pub(super) struct Moves {
    pub(super) count: u64,
    region: Option<String>,
    /// Set when DescribeTable has turned out not to name the region.
    is_undescribed: bool,
}

impl Moves {
    /// Takes a sample. Returns a sentence if the traffic has moved.
    pub(super) async fn sample(
        &mut self,
        serving: &Serving<'_>,
        client: &Client,
        table: &str,
    ) -> Option<String> {
        let region = match serving {
            Serving::Region(region) => (*region).to_owned(),
            Serving::Unsettled => return None,
            Serving::Unnamed => self.described_region(client, table).await?,
        };
        self.record(region)
    }

    fn record(&mut self, region: String) -> Option<String> {
        let previous = self.region.replace(region.clone())?;
        if previous == region {
            return None;
        }
        self.count += 1;
        Some(format!("The traffic moved from {previous} to {region}."))
    }

    async fn described_region(&mut self, client: &Client, table: &str) -> Option<String> {
        if self.is_undescribed {
            return None;
        }
        let request = json!({ "TableName": table });
        let reason = match client.call(Operation::DescribeTable, &request).await {
            Outcome::Ok(response) => match region_of_table(&response) {
                Some(region) => return Some(region.to_owned()),
                None => "DescribeTable returns no ARN".to_owned(),
            },
            // After an earlier success, a refusal is more likely due to a key that is being renewed.
            Outcome::Failed { code, .. } if is_refusal(&code) && self.region.is_none() => {
                format!("DescribeTable returns {code}")
            }
            Outcome::NotSent(_) | Outcome::Failed { .. } | Outcome::Unknown(_) => return None,
        };
        self.is_undescribed = true;
        meridian_client::stderr::line(format!(
            "warning: responses do not name their region, and {reason}, so the monitor notices a move of the \
             traffic only by failed requests and missing writes"
        ));
        None
    }
}

/// Each replica of a global table has an ARN in its own region.
pub(super) fn region_of_table(response: &Value) -> Option<&str> {
    response["Table"]["TableArn"].as_str()?.split(':').nth(3).filter(|region| !region.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_is_a_change_of_the_region_in_the_arn() {
        let mut moves = Moves::default();
        let mut describe = |region: &str| {
            let arn = format!("arn:aws:dynamodb:{region}:000000000000:table/t");
            moves.record(region_of_table(&json!({"Table": {"TableArn": arn}}))?.to_owned())
        };
        assert_eq!([describe("a"), describe("a"), describe("")], [None, None, None]);
        assert_eq!(describe("b").unwrap(), "The traffic moved from a to b.");
        assert_eq!(moves.count, 1);
    }
}
