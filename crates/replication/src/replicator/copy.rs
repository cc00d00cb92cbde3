//! The initial copy of a partition to a region that is new to it.
//!
//! # Invariants
//!
//! - The region's reader starts before the view is opened, so every change missing from the view is
//!   in the change log after the reader's cursor.
//! - Repeating the copy is harmless.

use crate::batch::SequencedBatch;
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

/// How much one message carries.
const PAGE: ReadLimits = ReadLimits { records: 512, bytes: 512 * 1024 };
/// Messages under way at a time.
const IN_FLIGHT_MAX: usize = 4;
/// Backoff between attempts to send a batch.
const BACKOFF: Duration = Duration::from_millis(100);

/// Returns whether a backfill covers all items, rather than this region's own writes. It waits while both replicas are
/// Creating: if this one became Active first, the other would take a partial backfill for a whole one.
pub async fn await_scope(feed: &Replicator) -> bool {
    loop {
        let global = feed.node.control.global_state();
        let status = |region: &str| global.table_by_id(feed.hosted.spec.table)?.status_in(region);
        let statuses = [status(feed.node.regions.own()), status(&feed.target.name)];
        if statuses != [Some(ReplicaStatus::Creating); 2] {
            return statuses[0] == Some(ReplicaStatus::Active);
        }
        rt::sleep(BACKOFF).await;
    }
}

/// Sends those items and tombstones of the partition that are wanted, after the token records that they depend on.
/// A relay is not background work, because its writes exist in only one region.
pub async fn copy(
    feed: &Replicator,
    is_background: bool,
    is_wanted: impl Fn(&Change) -> bool,
) -> Result<(), String> {
    let engine = std::sync::Arc::clone(&feed.hosted.engine);
    let mut view = engine.view().map_err(|e| e.to_string())?;
    if !feed.hosted.replica.owns_items() {
        return Err("the partition was split".to_owned());
    }
    let header = Header::load(engine.as_ref(), &feed.hosted.spec).map_err(|e| e.to_string())?;
    idempotency_tokens::deliver_inherited(feed).await?;
    // The records of a parked change can have the position of the next change.
    idempotency_tokens::deliver_upto(feed, header.position.next()).await?;
    let mut from = Some(CopyFrom::default());
    let mut in_flight = FuturesUnordered::new();
    loop {
        if let Some(place) = from.take() {
            let spec = feed.hosted.spec.clone();
            let admission = &feed.hosted.admission;
            let (_permit, priority) = if is_background {
                (Some(admission.background(spec.table).await), admission.scan_priority())
            } else {
                (None, rt::long_work::Priority::Normal)
            };
            let (back, page) = rt::blocking_at(priority, move || {
                let limits = ReadLimits { records: rt::batch_size(PAGE.records), ..PAGE };
                let page = copy_page(view.as_ref(), &spec, &place, limits);
                (view, page)
            })
            .await;
            view = back;
            let mut page = page.map_err(|e| e.to_string())?;
            page.changes.retain(&is_wanted);
            from = page.next;
            if !page.changes.is_empty() {
                in_flight.push(send_with_retries(feed, page.changes, Vec::new()));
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

/// Sends a message until it is taken.
pub async fn send_with_retries(
    feed: &Replicator,
    changes: Vec<Change>,
    tokens: Vec<TokenRecord>,
) -> Ack {
    let batch = feed.batch((Position(0), Position(0)), changes, None, Hlc(0));
    let payload =
        SequencedBatch { chain: 0, number: 0, tokens, batch, link: feed.target.link }.encode();
    let mut route = Route::default();
    loop {
        feed.wait_while_paused().await;
        if let Some(to) = feed.route(&mut route) {
            match call(&feed.node, to, payload.clone()).await {
                Ok(receipt) => return receipt.ack,
                Err(why) => {
                    tracing::debug!(partition = %feed.hosted.spec.partition, %why, "backfill request failed; retrying");
                    route.fail();
                }
            }
        }
        rt::sleep(BACKOFF).await;
    }
}
