//! The calls to Kinesis, and the task that completes the enabling and disabling of destinations.
//!
//! # Invariants
//!
//! - Every write that begins after a destination is ACTIVE has a commit time from its `since_ms` on.
//! - A destination stays DISABLING until its earlier changes are delivered or counted as discarded, unless its stream
//!   has been deleted or removed from the configuration.
//!
//! Tested by `cluster_tests/delivery/kinesis.rs` of `meridian-node`.

use super::batch::{DeliveryFailure, Entry, write_records};
use super::destination::{CallError, Delivery, Destination};
use super::subscription::KINESIS;
use super::{kinesis_drain, progress};
use async_trait::async_trait;
use futures_util::future::join_all;
use meridian_control::region::{
    Command, KinesisChange, KinesisDestination, KinesisStatus, TableRecord,
};
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::RegionTask;
use meridian_runtime as rt;
use meridian_wire::json::Object;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The interval between checks, and therefore the minimum duration of a transition. It exceeds the clock skew.
const INTERVAL: Duration = Duration::from_secs(1);
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a transition waits for a stream that is unavailable while being enabled, or missing from the configuration
/// while being disabled.
const TRANSITION_TIMEOUT: Duration = Duration::from_secs(30);

fn stream_name(arn: &str) -> Option<&str> {
    match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
        ["arn", _, "kinesis", _, _, resource] => resource.strip_prefix("stream/"),
        _ => None,
    }
}

/// Calls PutRecords. The records after a rejected one must be resent, so that an item's last record is its newest.
pub(super) async fn put_records(
    destination: &Destination,
    arn: &str,
    entries: &[Entry],
) -> Result<(), DeliveryFailure> {
    let mut body = Vec::new();
    let mut request = Object::open(&mut body);
    write_records(request.text("StreamName", stream_name(arn).unwrap_or_default()), entries);
    request.close();
    let response = destination.endpoint.call(Some("PutRecords"), body.into()).await?;
    let response: Value = serde_json::from_slice(&response).unwrap_or_default();
    let results = &response["Records"];
    let Some(first) =
        (0..entries.len()).find(|index| !results[index]["SequenceNumber"].is_string())
    else {
        return Ok(());
    };
    let code = results[first]["ErrorCode"].as_str().unwrap_or("the response is incomplete");
    Err(DeliveryFailure {
        first,
        error: CallError::Unavailable(format!("Kinesis rejected a record: {code:.80}")),
    })
}

async fn check_stream(delivery: &Delivery, arn: &str) -> Result<(), CallError> {
    let name = stream_name(arn)
        .ok_or_else(|| CallError::Failed("this is not the ARN of a Kinesis stream".to_owned()))?;
    let endpoint = &delivery.kinesis(arn).map_err(CallError::Failed)?.endpoint;
    let request = json!({"StreamName": name, "Limit": 1}).to_string();
    let response =
        rt::timeout(CHECK_TIMEOUT, endpoint.call(Some("DescribeStream"), request.into())).await;
    let response = response.map_err(|_| CallError::Unavailable("no response".to_owned()))??;
    let response: Value = serde_json::from_slice(&response).unwrap_or_default();
    if response["StreamDescription"]["StreamARN"] != arn {
        return Err(CallError::Failed("it belongs to another account or region".to_owned()));
    }
    match response["StreamDescription"]["StreamStatus"].as_str() {
        Some("ACTIVE" | "UPDATING") => Ok(()),
        _ => Err(CallError::Unavailable("the stream is not active".to_owned())),
    }
}

/// Returns the final status of a transition that began at `since`, or `None` while the transition must continue.
async fn next_status(
    delivery: &Delivery,
    table: &TableRecord,
    kinesis: &KinesisDestination,
    since: rt::Instant,
) -> Option<KinesisStatus> {
    let is_overdue = since.elapsed() > TRANSITION_TIMEOUT;
    if kinesis.status == KinesisStatus::Disabling {
        let node = &delivery.node;
        let age_max = since.elapsed().saturating_sub(INTERVAL);
        let rows = progress::region_progress(node).await;
        let row = rows.iter().find(|it| it.table == table.name && it.trigger == KINESIS)?;
        // The proof wakes the table, so it is requested only once the status shows no earlier change.
        let mut is_drained = Duration::from_millis(row.lag_ms) < age_max;
        if is_drained {
            is_drained = kinesis_drain::is_drained(node, table.id, kinesis.id, age_max).await;
        }
        if !is_drained {
            let arn = &kinesis.stream_arn;
            let is_stream_gone = (is_overdue && delivery.kinesis(arn).is_err())
                || matches!(check_stream(delivery, arn).await, Err(CallError::StreamNotFound(_)));
            if !is_stream_gone {
                return None;
            }
            tracing::warn!(
                table = table.name,
                changes = row.backlog,
                "a Kinesis destination is disabled with undelivered changes, because its stream is gone"
            );
        }
        return Some(KinesisStatus::Disabled);
    }
    match check_stream(delivery, &kinesis.stream_arn).await {
        Ok(()) => table.streamless.is_empty().then_some(KinesisStatus::Active),
        Err(CallError::Unavailable(_)) if !is_overdue => None,
        // This error can name the node's files, which a client must not see.
        Err(CallError::Unavailable(error)) => {
            tracing::warn!(table = table.name, error, "cannot enable a Kinesis destination");
            Some(KinesisStatus::EnableFailed(
                "The stream is not reachable or not active".to_owned(),
            ))
        }
        Err(error) => {
            Some(KinesisStatus::EnableFailed(format!("The stream cannot be used: {error}")))
        }
    }
}

/// Completes the enabling and disabling of destinations.
pub struct Transitions {
    delivery: Arc<Delivery>,
    /// When each transition was first seen, keyed by the destination's id and by whether it is being enabled.
    first_seen_at: BTreeMap<(u64, bool), rt::Instant>,
}

impl Transitions {
    pub fn new(delivery: Arc<Delivery>) -> Self {
        Transitions { delivery, first_seen_at: BTreeMap::default() }
    }
}

#[async_trait]
impl RegionTask for Transitions {
    async fn tick(&mut self, _: u64) -> Result<NextTick, String> {
        let delivery = &self.delivery;
        let node = &self.delivery.node;
        let state = node.control.region_state();
        let before = std::mem::take(&mut self.first_seen_at);
        let mut checks = Vec::new();
        for table in state.tables().values() {
            let Some(kinesis) =
                table.enabled_kinesis_destination().filter(|it| it.status != KinesisStatus::Active)
            else {
                continue;
            };
            let transition = (kinesis.id, kinesis.status == KinesisStatus::Enabling);
            let since = before.get(&transition).copied();
            self.first_seen_at.insert(transition, since.unwrap_or_else(rt::now));
            let Some(since) = since else { continue };
            checks.push(async move {
                if let Some(status) = next_status(delivery, table, kinesis, since).await {
                    let change = KinesisChange::SetStatus { id: kinesis.id, status };
                    // The next round repeats a command that was lost.
                    let _ =
                        node.propose_to_region(&Command::Kinesis { table: table.id, change }).await;
                }
            });
        }
        // The checks run concurrently, so that an unresponsive destination does not delay the other tables.
        join_all(checks).await;
        Ok(Some(INTERVAL))
    }
}
