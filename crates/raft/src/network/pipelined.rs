//! Appends entries in a group that spans regions. Requests do not wait for earlier responses, so a write costs one
//! round trip however busy the group is.
//!
//! # Invariants
//!
//! - openraft receives the responses in the order of the requests.
//! - Only the first request of a stream can report a conflict. A later one may merely have overtaken its predecessor,
//!   and openraft would conclude that the member has lost acknowledged entries.
//! - Responses prove nothing about when the member followed this leader. They keep the lease, but reads never rely
//!   on them ([`crate::wide_area`]).

use super::adaptive_timeout::AdaptiveTimeout;
use super::{Appended, Links, Network, SendError, SentRange, call, rpc_error};
use crate::Timing;
use crate::codec::{AppendResponse, Request, Response, encode_request};
use crate::types::{Config, LogId, Vote, command_bytes};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use meridian_base::{GroupId, NodeId};
use meridian_runtime as rt;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::Semaphore;

/// Requests to one member that await their responses.
const WINDOW: usize = 32;
/// The size of their entries, which is as much as a link can have in flight.
const WINDOW_BYTES: usize = 4 << 20;

type Append = AppendEntriesRequest<Config>;

pub(super) struct Pipeline {
    group: GroupId,
    to: NodeId,
    network: Arc<dyn Network>,
    timing: Timing,
    is_for_heartbeats: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    timeout: AdaptiveTimeout,
    /// The last request without entries that the member accepted, and when the response arrived.
    accepted: Option<((Vote, Option<LogId>), rt::Instant)>,
}

impl Pipeline {
    pub(super) fn new(links: &Links, to: NodeId, is_for_heartbeats: bool) -> Arc<Pipeline> {
        let network = Arc::clone(&links.network);
        let state = Mutex::default();
        Arc::new(Pipeline {
            group: links.group,
            to,
            network,
            timing: links.timing,
            is_for_heartbeats,
            state,
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    pub(super) fn append(
        self: Arc<Self>,
        requests: impl Stream<Item = Append> + Send + 'static,
    ) -> Appended<'static> {
        let window = Arc::new(Semaphore::new(WINDOW_BYTES));
        let admitted = requests.then(move |rpc| {
            let bytes = rpc.entries.iter().map(command_bytes).sum::<usize>().min(WINDOW_BYTES);
            let permit = Arc::clone(&window).acquire_many_owned(bytes as u32);
            async move { (rpc, permit.await) }
        });
        let send = move |(number, (rpc, permit))| {
            let sent = Arc::clone(&self).send(rpc, number == 0);
            async move {
                let _permit = permit;
                sent.await
            }
        };
        Box::pin(admitted.enumerate().map(send).buffered(WINDOW))
    }

    async fn send(
        self: Arc<Self>,
        rpc: Append,
        is_first: bool,
    ) -> Result<AppendResult<Config>, RPCError<Config>> {
        let range = SentRange::of(&rpc);
        let response = match is_first {
            true if self.is_for_heartbeats => self.heartbeat(rpc).await,
            true => self.call(Request::Append(rpc)).await,
            false => self.call(Request::Pipelined(rpc)).await,
        };
        match response.map_err(rpc_error)? {
            Response::Append(AppendResponse::Conflict) if !is_first => {
                Err(rpc_error(SendError::NoResponse("the preceding entries did not arrive".into())))
            }
            response => range.result(response),
        }
    }

    async fn call(&self, request: Request) -> Result<Response, SendError> {
        let message = Bytes::from(encode_request(&request));
        drop(request);
        let bytes = message.len();
        let began = rt::now();
        let timeout = self.state().timeout.timeout(bytes) + self.timing.lease();
        let response = call(self.network.as_ref(), self.to, self.group, message, timeout).await;
        self.state().timeout.learn(bytes, began.elapsed(), response.is_ok());
        response
    }

    /// openraft sends one heartbeat at a time, so this returns within one interval. If the round trip is longer, the
    /// late response to an equal heartbeat counts instead, or an idle leader would lose its lease permanently.
    async fn heartbeat(self: Arc<Self>, rpc: Append) -> Result<Response, SendError> {
        let key = (rpc.vote, rpc.prev_log_id);
        let pipeline = Arc::clone(&self);
        let mut sent = rt::spawn(async move {
            let response = pipeline.call(Request::Append(rpc)).await;
            if matches!(response, Ok(Response::Append(AppendResponse::Success))) {
                pipeline.state().accepted = Some((key, rt::now()));
            }
            response
        });
        let interval = self.timing.heartbeat();
        let is_accepted = || {
            self.state()
                .accepted
                .is_some_and(|(known, at)| known == key && at.elapsed() < interval * 3 / 2)
        };
        let response = match rt::timeout(interval * 3 / 4, &mut sent).await {
            Ok(response) => response,
            Err(_) if is_accepted() => return Ok(Response::Append(AppendResponse::Success)),
            Err(_) => rt::timeout(interval / 4, sent)
                .await
                .map_err(|late| SendError::NoResponse(late.to_string()))?,
        };
        response.map_err(|error| SendError::NoResponse(error.to_string()))?
    }
}
