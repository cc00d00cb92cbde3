//! Serves item requests on the replicas of this node, including those that other nodes send.

use crate::admission::{Class, NO_TABLE, Overloaded, Permit};
use crate::idempotency_tokens::{IN_PROGRESS_MAX, TokenPhase, TokenResponse, TokenUse};
use crate::items::{Items, run_on_replica};
use crate::messages::items::{
    Destination, ItemRequest, ItemResponse, append_response, decode_request, split_tokens,
};
use crate::messages::timing::{Envelope, encode_phases};
use crate::partitions::guard::Guard;
use crate::partitions::hosting::HostedPartition;
use crate::partitions::rpo_gate;
use crate::refused::{ItemError, Refused};
use bytes::Bytes;
use meridian_api::memory::SMALL_BYTES_MAX;
use meridian_api::timing;
use meridian_api::trace::Span;
use meridian_base::codec::DecodeError;
use meridian_base::{PartitionId, Position, TableId, boxed};
use meridian_partition::Consumer;
use meridian_partition::transact::Participant;
use meridian_partition::vectors::SearchRequest;
use meridian_routing::fencing::{Hold, Tokens};
use meridian_runtime as rt;
use std::sync::Arc;

impl Items {
    /// Serves an item request from another node, and returns the encoded response.
    #[boxed]
    pub async fn serve(&self, message: &[u8]) -> Result<Bytes, DecodeError> {
        let (envelope, message) = Envelope::split(message)?;
        let (tokens, message) = split_tokens(message)?;
        let (to, request) = decode_request(message)?;
        let parent = envelope.and_then(|envelope| envelope.trace);
        let trace = parent.map(|parent| (parent.child(rt::random()), rt::now()));
        let served = std::pin::pin!(self.serve_at(to, request, tokens.as_ref()));
        let served = timing::measure(served);
        let (((mut response, position), mut phases), timing) =
            timing::request(trace.map(|(context, _)| context), served).await;
        // A request for a table has been routed again, which has recorded further phases.
        phases.add(timing.phases());
        if let Some((context, began)) = trace {
            let partition = match to {
                Destination::Partition(id)
                | Destination::Leader(id, _)
                | Destination::Relayed(_, id) => Some(id.0),
                Destination::Table(_) => None,
            };
            let span = Span::ending(
                context,
                parent.map(|it| it.span_id),
                "replica".to_owned(),
                began.elapsed(),
            );
            let span = span.with_integer("meridian.partition", partition).with_phases(phases);
            span.with_text("meridian.refusal", response.as_ref().err()).export();
        }
        let bytes = response.as_ref().map_or(0, read_bytes);
        let mut reservation = None;
        if bytes > SMALL_BYTES_MAX {
            match self.memory.reserve_result(bytes) {
                Ok(reserved) => reservation = Some(reserved),
                Err(_) => response = Err(Refused::Overloaded),
            }
        }
        if envelope.is_none() && matches!(response, Err(Refused::Overloaded)) {
            response = Err(Refused::Retry);
        }
        let is_long = response.as_ref().is_ok_and(ItemResponse::is_long_work);
        let head = envelope.map(|_| encode_phases(phases)).unwrap_or_default();
        let encode = move || Bytes::from(append_response(head, &response, position));
        let encoded = if is_long { Box::pin(rt::long_work::run(encode)).await } else { encode() };
        Ok(match reservation {
            Some(reservation) => Bytes::from_owner(reservation.attach_to(encoded)),
            None => encoded,
        })
    }

    async fn serve_at(
        &self,
        to: Destination,
        request: ItemRequest,
        tokens: Option<&Tokens>,
    ) -> (Result<ItemResponse, Refused>, Position) {
        match to {
            Destination::Partition(id) => match self.admit_forwarded(id, &request).await {
                Ok(_permit) => self.serve_on_partition(id, &request, tokens).await,
                Err(overloaded) => (Err(overloaded.into()), Position(0)),
            },
            Destination::Leader(id, region) => {
                Box::pin(self.serve_as_leader(id, region, &request, tokens)).await
            }
            Destination::Relayed(table, partition) => {
                let to = Participant { table, partition };
                (Box::pin(self.serve_relayed(to, &request)).await, Position(0))
            }
            Destination::Table(table) => {
                (Box::pin(self.serve_table(table, request, tokens)).await, Position(0))
            }
        }
    }

    /// Admits a client's write to these tables. The write waits in the queue of the first table.
    pub async fn admit_write(
        &self,
        class: Class,
        tables: &[TableId],
        cost: u64,
    ) -> Result<Permit<'_>, Overloaded> {
        let first = tables.first().copied().unwrap_or(NO_TABLE);
        let permit = self.hosting.admission.admit(class, first, cost).await?;
        let is_overdue = self.notices.is_overdue_at_admission(permit.waited)
            && tables.iter().any(|table| self.may_overwrite_newer_writes(*table));
        if is_overdue { Err(Overloaded) } else { Ok(permit) }
    }

    async fn admit_forwarded(
        &self,
        id: PartitionId,
        request: &ItemRequest,
    ) -> Result<Option<Permit<'_>>, Overloaded> {
        let table = self.catalog.borrow().partition(id).map_or(NO_TABLE, |record| record.table);
        let admission = &self.hosting.admission;
        match request.point_cost() {
            Some(cost) if request.is_client_write() => {
                self.admit_write(Class::Forwarded, &[table], cost).await.map(Some)
            }
            Some(cost) => admission.admit(Class::Forwarded, table, cost).await.map(Some),
            None if matches!(request, ItemRequest::Page(..) | ItemRequest::Search(_)) => {
                admission.await_page_turn(Class::Forwarded, table).await.map(|()| None)
            }
            None => Ok(None),
        }
    }

    /// Runs a request on the local replica of a partition, and also returns the end of its change log. A sleeping
    /// replica is woken if the request needs a leader.
    pub(super) async fn serve_on_partition(
        &self,
        id: PartitionId,
        request: &ItemRequest,
        tokens: Option<&Tokens>,
    ) -> (Result<ItemResponse, Refused>, Position) {
        let mut hosted = self.hosting.partition(id);
        if hosted.is_none() {
            if let Some(sleeping) = self.hosting.sleeping_partition(id)
                && let Some(response) = Box::pin(sleeping.serve(
                    &self.hosting.admission,
                    &self.hosting.vector_caches,
                    request,
                ))
                .await
            {
                let current = || self.hosting.sleeping_partition(id);
                return (
                    discard_if_replica_replaced(response, &sleeping, current),
                    sleeping.position,
                );
            }
            hosted = self.hosting.wake(id).await;
        }
        let Some(hosted) = hosted else {
            return (Err(Refused::NotLeader { hint: None }), Position(0));
        };
        let response = self.serve_here(&hosted, request, tokens).await;
        (
            discard_if_replica_replaced(response, &hosted, || self.hosting.partition(id)),
            self.position_of(&hosted),
        )
    }

    /// Routes a request that another region has forwarded to the local partition of its key.
    async fn serve_table(
        &self,
        table: TableId,
        request: ItemRequest,
        tokens: Option<&Tokens>,
    ) -> Result<ItemResponse, Refused> {
        if !matches!(
            request,
            ItemRequest::Write(_)
                | ItemRequest::Get(..)
                | ItemRequest::Page(..)
                | ItemRequest::FenceJobs(..)
        ) {
            return Err(Refused::WrongPartition);
        }
        let done = self.attempt_routed(table, &request, tokens).await;
        done.map_err(|error| match error {
            ItemError::Hold(hold) if tokens.is_some() => Refused::Moving(hold),
            ItemError::Hold(_) | ItemError::Unavailable => Refused::Retry,
            ItemError::NoTable | ItemError::Moved | ItemError::Incomplete => Refused::Retry,
            ItemError::WriteRegion => Refused::Moving(Hold::Table),
            ItemError::ShortOfDisk => Refused::ShortOfDisk,
            ItemError::Overloaded => Refused::Overloaded,
            ItemError::RpoLimit => Refused::RpoLimit,
            ItemError::NoQuorum => Refused::NoQuorum,
            ItemError::Unknown => Refused::Unknown,
            ItemError::Broken(error) => Refused::Broken(error),
        })
    }

    /// Runs a request on a local replica. If the partition is frozen, the request is forwarded to the evacuation's
    /// target.
    pub async fn serve_here(
        &self,
        hosted: &HostedPartition,
        request: &ItemRequest,
        tokens: Option<&Tokens>,
    ) -> Result<ItemResponse, Refused> {
        hosted.record_request();
        if let Some(strong) = &hosted.strong {
            return Box::pin(self.serve_strong(hosted, strong, request, tokens)).await;
        }
        hosted.load.note(request);
        if self.lacks_disk_for(request) && hosted.group.leader_term().is_some() {
            return Err(Refused::ShortOfDisk);
        }
        // Idempotency tokens and throughput buckets are kept in memory, and only the leader's are authoritative.
        let leads = || match hosted.group.leader_term() {
            Some(_) => Ok(()),
            None => Err(Refused::NotLeader { hint: hosted.group.leader() }),
        };
        if let ItemRequest::Token(used) = request {
            leads()?;
            return Box::pin(self.note_token(hosted, used)).await.map(ItemResponse::Token);
        }
        if let ItemRequest::Lease(lease) = request {
            leads()?;
            return Ok(ItemResponse::Leased(self.buckets.grant(hosted.spec.partition, *lease)));
        }
        if let ItemRequest::Search(search) = request {
            return Box::pin(self.search_here(hosted, search)).await;
        }
        if let ItemRequest::IndexBatch(batch) = request {
            Box::pin(hosted.write_index_batch(batch.clone(), self.catalog())).await?;
            return Ok(ItemResponse::Indexed);
        }
        if matches!(request, ItemRequest::FenceJobs(..)) {
            return Box::pin(self.fence_jobs_here(hosted, request)).await;
        }
        if matches!(request, ItemRequest::Replicate(..)) && self.lacks_stream_consumer(hosted) {
            hosted.ensure_consumer(Consumer::Stream).await?;
        }
        let guard = self.guard(hosted, request, tokens).await?;
        match run_on_replica(hosted, request, guard).await {
            Err(Refused::Frozen(freeze)) => {
                Box::pin(self.forward(hosted, freeze, request, tokens)).await
            }
            Err(Refused::RpoLimit) => Err(self.rpo_refusal(hosted, request)),
            response => response,
        }
    }

    /// Whether a partition has yet to retain the changes that its table's stream needs. The backfill of a new replica
    /// can arrive before the leader task has started the consumer.
    fn lacks_stream_consumer(&self, hosted: &HostedPartition) -> bool {
        let marks = hosted.replica.marks();
        if marks.seal.is_some() || marks.cursors.contains_key(&Consumer::Stream) {
            return false;
        }
        let catalog = self.catalog();
        let table = catalog.table_by_id(hosted.spec.table);
        table.is_some_and(|it| it.keeps_changes(self.clock.now_ms()))
    }

    pub(super) async fn note_token(
        &self,
        hosted: &HostedPartition,
        used: &TokenUse,
    ) -> Result<TokenResponse, Refused> {
        let global = self.control.global_state();
        if used.phase == TokenPhase::Begins
            && hosted.is_token_reused(&used.token, self.clock.now_ms()).await?
        {
            return Ok(TokenResponse::ParameterMismatch);
        }
        let in_progress_max =
            hosted.strong.as_ref().map_or(IN_PROGRESS_MAX, |it| it.abandoned_after(&global));
        Ok(self.idempotency_tokens.note(hosted.spec.partition, used, in_progress_max))
    }

    async fn search_here(
        &self,
        hosted: &HostedPartition,
        request: &SearchRequest,
    ) -> Result<ItemResponse, Refused> {
        hosted.refresh_for_read().await?;
        let caches = &self.hosting.vector_caches;
        caches
            .search(&hosted.admission, hosted.vector_source(), request)
            .await
            .map(ItemResponse::Search)
    }

    /// The refusal for a write that exceeds the RPO limit. The sender retries if no region could have acknowledged this
    /// leader yet, or if the leader is falling asleep and has stopped announcing closed timestamps.
    fn rpo_refusal(&self, hosted: &HostedPartition, request: &ItemRequest) -> Refused {
        if hosted.rpo_gate.is_in_grace_period() || hosted.sleep_state.is_falling_asleep() {
            return Refused::Retry;
        }
        if !request.is_probe()
            && let Some(table) = self.catalog().table_by_id(hosted.spec.table)
        {
            rpo_gate::refusal_counter(&table.name).increment(1);
        }
        Refused::RpoLimit
    }

    /// The conditions that a request must meet when it is evaluated. Handover fences, write regions and notices apply
    /// only to global tables.
    async fn guard(
        &self,
        hosted: &HostedPartition,
        request: &ItemRequest,
        tokens: Option<&Tokens>,
    ) -> Result<Option<Guard>, Refused> {
        if !request.is_fenceable() {
            return Ok(None);
        }
        let is_global = hosted.replica.marks().is_global();
        let route = hosted.route_guard(&self.control, tokens)?;
        let queued = (is_global && request.is_client_write())
            .then(|| (Arc::clone(&self.notices), rt::now()));
        let fence = match tokens.filter(|tokens| is_global && tokens.has_region_token()) {
            Some(tokens) => Some(hosted.guard(&self.control, tokens.clone()).await?),
            None => None,
        };
        // The parked changes of a regional table come from a removed replica, whose traffic has moved here. Its reads
        // must not depend on a pipeline that has not begun.
        let hold = &hosted.parked_hold;
        if hold.applies()
            && (fence.is_some() || !is_global && (!request.is_retryable() || hold.is_known()))
        {
            Box::pin(hosted.check_parked(request)).await?;
        }
        let job = tokens.and_then(Tokens::job_token);
        let background = job.map(|_| (Arc::clone(&self.currency), hosted.spec.table));
        Ok((route.is_some() || job.is_some()).then_some(Guard {
            fence,
            route,
            job,
            background,
            queued,
            ticket: None,
        }))
    }
}

/// The memory of the items that a read has found; 0 for other responses, which must not be refused for lack of memory.
fn read_bytes(response: &ItemResponse) -> usize {
    match response {
        ItemResponse::Get(found) => found.bytes,
        ItemResponse::Stamped(items) => items.iter().map(|item| item.found.bytes).sum(),
        ItemResponse::Page(page) if response.is_long_work() => page.read_bytes(),
        ItemResponse::Search(page) => page.bytes(),
        _ => 0,
    }
}

/// A range read may wait for its turn. If its replica was removed, woken or closed meanwhile, the data may have been
/// deleted or split, so the result is discarded.
fn discard_if_replica_replaced<T>(
    response: Result<ItemResponse, Refused>,
    read: &Arc<T>,
    current: impl FnOnce() -> Option<Arc<T>>,
) -> Result<ItemResponse, Refused> {
    let is_range = matches!(
        response,
        Ok(ItemResponse::Page(_) | ItemResponse::Search(_) | ItemResponse::Changes(_))
    );
    if is_range && current().is_none_or(|current| !Arc::ptr_eq(&current, read)) {
        return Err(Refused::Retry);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_range_read_of_a_replaced_replica_is_discarded() {
        let replica = Arc::new(1);
        let page = || Ok(ItemResponse::Page(Default::default()));
        assert_eq!(
            discard_if_replica_replaced(page(), &replica, || Some(Arc::clone(&replica))),
            page()
        );
        for current in [None, Some(Arc::new(1))] {
            assert_eq!(
                discard_if_replica_replaced(page(), &replica, || current),
                Err(Refused::Retry)
            );
        }
        let written = || Ok(ItemResponse::Indexed);
        assert_eq!(discard_if_replica_replaced(written(), &replica, || None), written());
    }
}
