//! The initial copy of a partition to a region that is new to it.
//!
//! # Invariants
//!
//! - The region's consumer starts before the view is opened, so every change that the view lacks is in the change log
//!   after the consumer's cursor.
//! - Repeating the copy is harmless.

use crate::batch::SequencedBatch;
use crate::errors::ReplicatorError;
use crate::replicator::{Replicator, Route, call, idempotency_tokens};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use meridian_base::{Change, Hlc, Position};
use meridian_control::table::ReplicaStatus;
use meridian_geo::Ack;
use meridian_partition::transact::TokenRecord;
use meridian_partition::{CopyFrom, Header, ReadLimits, copy_page};
use meridian_runtime as rt;
use std::time::Duration;

/// The maximum size of one message.
const PAGE: ReadLimits = ReadLimits { records: 512, bytes: 512 * 1024 };
/// The maximum number of messages in flight.
const IN_FLIGHT_MAX: usize = 4;
/// Backoff between attempts to send a batch.
const BACKOFF: Duration = Duration::from_millis(100);

/// Whether a copy yields to client requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyPriority {
    Background,
    /// For a relay, whose writes exist in only one region.
    Normal,
}

/// Returns whether a backfill covers all items, rather than only this region's own writes. It waits while both replicas
/// are Creating: if this replica became Active first, the other would mistake a partial backfill for a complete one.
pub async fn await_needs_full_copy(replicator: &Replicator) -> bool {
    loop {
        let global = replicator.replication.node.control.global_state();
        let status =
            |region: &str| global.table_by_id(replicator.hosted.spec.table)?.status_in(region);
        let statuses =
            [status(replicator.replication.regions.own_name()), status(&replicator.target.name)];
        if statuses != [Some(ReplicaStatus::Creating); 2] {
            return statuses[0] == Some(ReplicaStatus::Active);
        }
        rt::sleep(BACKOFF).await;
    }
}

/// Sends those items and tombstones of the partition that are wanted, after the token records that they depend on.
pub async fn copy(
    replicator: &Replicator,
    priority: CopyPriority,
    is_wanted: impl Fn(&Change) -> bool,
) -> Result<(), ReplicatorError> {
    let engine = std::sync::Arc::clone(&replicator.hosted.engine);
    let mut view = engine.view()?;
    if !replicator.hosted.replica.owns_items() {
        return Err(ReplicatorError::Split);
    }
    let header = Header::load(engine.as_ref(), &replicator.hosted.spec)?;
    idempotency_tokens::deliver_inherited(replicator).await?;
    // The records of a parked change can have the position of the next change.
    idempotency_tokens::deliver_upto(replicator, header.position.next()).await?;
    let mut from = Some(CopyFrom::default());
    let mut in_flight = FuturesUnordered::new();
    loop {
        if let Some(start) = from.take() {
            let spec = replicator.hosted.spec.clone();
            let admission = &replicator.hosted.admission;
            let (_permit, priority) = if priority == CopyPriority::Background {
                (Some(admission.admit_background(spec.table).await), admission.scan_priority())
            } else {
                (None, rt::long_work::Priority::Normal)
            };
            let (returned_view, page) = rt::blocking_at(priority, move || {
                let limits = ReadLimits { records: rt::batch_size(PAGE.records), ..PAGE };
                let page = copy_page(view.as_ref(), &spec, &start, limits);
                (view, page)
            })
            .await;
            view = returned_view;
            let mut page = page?;
            page.changes.retain(&is_wanted);
            debug_assert!(
                bytes_before_last_image(&page.changes) < PAGE.bytes,
                "a page of a copy exceeds its bound by more than one item"
            );
            from = page.next;
            if !page.changes.is_empty() {
                in_flight.push(send_with_retries(replicator, page.changes, Vec::new()));
            }
        }
        if from.is_none() && in_flight.is_empty() {
            return Ok(());
        }
        if from.is_none() || in_flight.len() >= IN_FLIGHT_MAX {
            in_flight.next().await;
        }
    }
}

fn bytes_before_last_image(changes: &[Change]) -> usize {
    let images = changes.iter().filter_map(|change| change.image.as_ref());
    images.rev().skip(1).map(|image| image.len()).sum()
}

/// Sends a batch until it is acknowledged.
pub async fn send_with_retries(
    replicator: &Replicator,
    changes: Vec<Change>,
    tokens: Vec<TokenRecord>,
) -> Ack {
    let batch = replicator.batch(Position(0), Position(0), changes, None, Hlc(0));
    let payload =
        SequencedBatch { chain: 0, number: 0, tokens, batch, link: replicator.target.link }
            .encode();
    let mut route = Route::default();
    loop {
        replicator.wait_while_paused().await;
        if let Some(to) = replicator.route(&mut route) {
            match call(&replicator.replication.node, to, payload.clone()).await {
                Ok(response) => return response.ack,
                Err(error) => {
                    tracing::debug!(partition = %replicator.hosted.spec.partition, why = %error, "backfill request failed; retrying");
                    route.fail();
                }
            }
        }
        rt::sleep(BACKOFF).await;
    }
}
