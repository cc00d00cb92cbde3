//! Serves item requests on the replicas of this node, including those that other nodes send.

use crate::admission::{Class, NO_TABLE, Overloaded, Permit};
use crate::idempotency_tokens::{TokenAnswer, TokenPhase, TokenUse};
use crate::items::{Items, on_replica, tokens_of};
use crate::messages::items::{
    Destination, ItemAnswer, ItemRequest, decode_request, encode_answer_after, split_tokens,
};
use crate::messages::timing::{Envelope, encode_phases};
use crate::partitions::guard::Guard;
use crate::partitions::hosting::HostedPartition;
use crate::partitions::rpo_gate;
use crate::refused::{ItemError, Refused};
use bytes::Bytes;
use meridian_api::fencing::{self, Hold};
use meridian_api::timing;
use meridian_api::trace::Span;
use meridian_base::{PartitionId, Position, TableId, boxed};
use meridian_control::feature_level::Feature;
use meridian_partition::vectors::SearchRequest;
use meridian_runtime as rt;
use std::sync::Arc;

impl Items {
    /// Answers an item message of another node.
    #[boxed]
    pub async fn serve(&self, message: &[u8]) -> Result<Bytes, String> {
        let (envelope, message) = Envelope::split(message).map_err(|e| e.to_string())?;
        let (tokens, message) = split_tokens(message).map_err(|e| e.to_string())?;
        let (to, request) = decode_request(message).map_err(|e| e.to_string())?;
        let parent = envelope.and_then(|envelope| envelope.trace);
        let trace = parent.map(|parent| (parent.child(rt::random()), rt::now()));
        let served = std::pin::pin!(self.serve_at(to, request));
        let served = timing::measure(fencing::scope(tokens, served));
        let ((((mut answer, position), _), mut phases), timing) =
            timing::request(trace.map(|(context, _)| context), served).await;
        // A request for a table has been routed again.
        phases.add(timing.phases());
        if let Some((context, began)) = trace {
            let partition = match to {
                Destination::Partition(id) | Destination::Leader(id, _) => Some(id.0),
                Destination::Table(_) => None,
            };
            let span = Span::ending(
                context,
                parent.map(|it| it.span_id),
                "replica".to_owned(),
                began.elapsed(),
            );
            let span = span.with_integer("meridian.partition", partition).with_phases(phases);
            span.with_text("meridian.refusal", answer.as_ref().err()).export();
        }
        if envelope.is_none() && matches!(answer, Err(Refused::Overloaded)) {
            answer = Err(Refused::Retry);
        }
        let is_long = answer.as_ref().is_ok_and(ItemAnswer::is_long_work);
        let head = envelope.map(|_| encode_phases(phases)).unwrap_or_default();
        let encode = move || Bytes::from(encode_answer_after(head, &answer, position));
        Ok(if is_long { Box::pin(rt::long_work::run(encode)).await } else { encode() })
    }

    async fn serve_at(
        &self,
        to: Destination,
        request: ItemRequest,
    ) -> (Result<ItemAnswer, Refused>, Position) {
        match to {
            Destination::Partition(id) => match self.admit_forwarded(id, &request).await {
                Ok(_permit) => self.on_partition(id, &request).await,
                Err(overloaded) => (Err(overloaded.into()), Position(0)),
            },
            Destination::Leader(id, region) => {
                Box::pin(self.serve_as_leader(id, region, &request)).await
            }
            Destination::Table(table) => {
                (Box::pin(self.serve_table(table, request)).await, Position(0))
            }
        }
    }

    /// Admits a client's write to these tables. It waits in the queue of the first one.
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
                admission.pass(Class::Forwarded, table).await.map(|()| None)
            }
            None => Ok(None),
        }
    }

    /// Runs a request on the replica of a partition here, which is opened first where it sleeps and a leader is
    /// asked for. Gives the end of its change log too.
    pub(super) async fn on_partition(
        &self,
        id: PartitionId,
        request: &ItemRequest,
    ) -> (Result<ItemAnswer, Refused>, Position) {
        let mut hosted = self.hosting.partition(id);
        if hosted.is_none() {
            if let Some(sleeping) = self.hosting.sleeping_partition(id)
                && let Some(answer) = Box::pin(sleeping.answer(
                    &self.hosting.admission,
                    &self.hosting.vector_caches,
                    request,
                ))
                .await
            {
                let current = || self.hosting.sleeping_partition(id);
                return (unless_replaced(answer, &sleeping, current), sleeping.position);
            }
            hosted = self.hosting.wake(id).await;
        }
        let Some(hosted) = hosted else {
            return (Err(Refused::NotLeader { hint: None }), Position(0));
        };
        let answer = self.serve_here(&hosted, request).await;
        (unless_replaced(answer, &hosted, || self.hosting.partition(id)), self.position_of(&hosted))
    }

    /// Runs a request that another region forwarded, wherever this region holds the key.
    async fn serve_table(
        &self,
        table: TableId,
        request: ItemRequest,
    ) -> Result<ItemAnswer, Refused> {
        if !matches!(
            request,
            ItemRequest::Write(_)
                | ItemRequest::Get(..)
                | ItemRequest::Page(..)
                | ItemRequest::FenceJobs(..)
        ) {
            return Err(Refused::Elsewhere);
        }
        let done = self.attempt_routed(table, &request).await;
        done.map_err(|error| match error {
            ItemError::Unavailable => fencing::hold().map_or(Refused::Retry, Refused::Moving),
            ItemError::NoTable | ItemError::Moved | ItemError::Incomplete => Refused::Retry,
            ItemError::WriteRegion => Refused::Moving(Hold::Table),
            ItemError::ShortOfDisk => Refused::ShortOfDisk,
            ItemError::Overloaded => Refused::Overloaded,
            ItemError::RpoLimit => Refused::RpoLimit,
            ItemError::NoQuorum => Refused::NoQuorum,
            ItemError::Unknown => Refused::Unknown,
            ItemError::Broken(why) => Refused::Broken(why),
        })
    }

    /// Runs a request on a replica of this node; what a freeze holds goes to the target region.
    pub async fn serve_here(
        &self,
        hosted: &HostedPartition,
        request: &ItemRequest,
    ) -> Result<ItemAnswer, Refused> {
        hosted.used();
        if let Some(strong) = &hosted.strong {
            return Box::pin(self.serve_strong(hosted, strong, request)).await;
        }
        hosted.load.note(request);
        if self.lacks_disk_for(request) && hosted.group.leading().is_some() {
            return Err(Refused::ShortOfDisk);
        }
        // Of what is kept in memory only the leader's counts.
        let leads = || match hosted.group.leading() {
            Some(_) => Ok(()),
            None => Err(Refused::NotLeader { hint: hosted.group.leader() }),
        };
        if let ItemRequest::Token(used) = request {
            leads()?;
            return Box::pin(self.note_token(hosted, used)).await.map(ItemAnswer::Token);
        }
        if let ItemRequest::Lease(lease) = request {
            leads()?;
            return Ok(ItemAnswer::Leased(self.buckets.give(hosted.spec.partition, *lease)));
        }
        if let ItemRequest::Search(search) = request {
            return Box::pin(self.search_here(hosted, search)).await;
        }
        if matches!(request, ItemRequest::FenceJobs(..)) {
            return Box::pin(self.fence_jobs_here(hosted, request)).await;
        }
        let guard = self.guard(hosted, request).await?;
        match on_replica(hosted, request, guard).await {
            Err(Refused::Held(freeze)) => Box::pin(self.forward(hosted, freeze, request)).await,
            Err(Refused::RpoLimit) => Err(self.rpo_refusal(hosted, request)),
            answer => answer,
        }
    }

    async fn note_token(
        &self,
        hosted: &HostedPartition,
        used: &TokenUse,
    ) -> Result<TokenAnswer, Refused> {
        let has_claims = self.control.global_state().feature_level().allows(Feature::DurableTokens);
        if has_claims
            && used.phase == TokenPhase::Begins
            && hosted.is_token_reused(&used.token, self.clock.now_ms()).await?
        {
            return Ok(TokenAnswer::OtherParameters);
        }
        Ok(self.tokens.note(hosted.spec.partition, used))
    }

    async fn search_here(
        &self,
        hosted: &HostedPartition,
        request: &SearchRequest,
    ) -> Result<ItemAnswer, Refused> {
        hosted.refresh_for_read().await?;
        let caches = &self.hosting.vector_caches;
        caches
            .search(&hosted.admission, hosted.vector_source(), request)
            .await
            .map(ItemAnswer::Search)
    }

    /// A leader that has had no chance to be acknowledged makes the sender wait instead. One that is falling asleep
    /// has stopped announcing closed timestamps.
    fn rpo_refusal(&self, hosted: &HostedPartition, request: &ItemRequest) -> Refused {
        if hosted.rpo_gate.is_in_grace_period() || hosted.sleep_state.is_falling_asleep() {
            return Refused::Retry;
        }
        if !request.is_probe()
            && let Some(table) = self.catalog().table_by_id(hosted.spec.table)
        {
            rpo_gate::refusals(&table.name).increment(1);
        }
        Refused::RpoLimit
    }

    /// Handover fences, write regions and notices concern only global tables.
    async fn guard(
        &self,
        hosted: &HostedPartition,
        request: &ItemRequest,
    ) -> Result<Option<Guard>, Refused> {
        if !request.is_fenceable() {
            return Ok(None);
        }
        let is_global = hosted.replica.marks().is_global();
        let route = hosted.route_guard(&self.control)?;
        let queued = (is_global && request.is_client_write())
            .then(|| (Arc::clone(&self.notices), rt::now()));
        let fence = match tokens_of(request).filter(|tokens| is_global && tokens.name_a_region()) {
            Some(tokens) => Some(hosted.guard(&self.control, tokens).await?),
            None => None,
        };
        // The parked changes of a regional table come from a removed replica, whose traffic has moved here. Its reads
        // must not depend on a pipeline that has not begun.
        let hold = &hosted.parked_hold;
        if hold.applies()
            && (fence.is_some() || !is_global && (!request.reads() || hold.is_known()))
        {
            Box::pin(hosted.check_parked(request)).await?;
        }
        let job = fencing::job_token();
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

/// A range read may wait for its turn. If its replica was removed, woken or closed meanwhile, the data may have been
/// deleted or split, so the result is discarded.
fn unless_replaced<T>(
    answer: Result<ItemAnswer, Refused>,
    read: &Arc<T>,
    current: impl FnOnce() -> Option<Arc<T>>,
) -> Result<ItemAnswer, Refused> {
    let is_range =
        matches!(answer, Ok(ItemAnswer::Page(_) | ItemAnswer::Search(_) | ItemAnswer::Changes(_)));
    if is_range && current().is_none_or(|current| !Arc::ptr_eq(&current, read)) {
        return Err(Refused::Retry);
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_range_read_of_a_replaced_replica_is_discarded() {
        let (replica, page) = (Arc::new(1), || Ok(ItemAnswer::Page(Default::default())));
        assert_eq!(unless_replaced(page(), &replica, || Some(Arc::clone(&replica))), page());
        for current in [None, Some(Arc::new(1))] {
            assert_eq!(unless_replaced(page(), &replica, || current), Err(Refused::Retry));
        }
        let written = || Ok(ItemAnswer::Indexed);
        assert_eq!(unless_replaced(written(), &replica, || None), written());
    }
}
