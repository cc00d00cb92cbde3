//! Forwards one request. [`Forwarding`] decides where each attempt goes and what follows it; this module picks the
//! nodes, sends, waits, and translates between HTTP and those decisions.
//!
//! # Invariants
//!
//! - While no node is reachable, a request waits for one until its deadline.
//! - A request that a node asks the router to hold had no effect, and is resent until its deadline.
//! - A request that is waiting is dropped when its client leaves. One that has been sent is awaited.
//!
//! Tested by `tests.rs`.

mod attempts;
mod journey;
pub(crate) mod resend;

pub(crate) use journey::Journey;

use super::reads::{is_eventual_read, is_read, is_select};
use super::{regional, table_routes};
use crate::nodes::node::Node;
use crate::steering::handover;
use crate::tables::{self, CheckedRequest, MissingTableAction, TableUnavailable};
use crate::{RoutingState, Shared};
use attempts::{Attempt, Outgoing};
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode};
use meridian_api::leader_hint::{LeaderHint, LeaderRequest};
use meridian_base::NodeId;
use meridian_client::http::ReserveBody;
use meridian_routing::fencing::{Hold, Redirect};
use meridian_routing::forwarding::{
    Access, Destination, Forwarding, Next, Outcome, Refusal, Resend, Route,
};
use meridian_server::http::{FENCING, HOLD, LEADER, Protocol, RESEND_TO, target};
use meridian_server::listener::client_left;
use meridian_wire::{ApiError, Operation};
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Backoff before unresponsive nodes are retried.
const ROUND_BACKOFF: Duration = Duration::from_millis(20);

/// Why the router has no response from a node for a request.
#[derive(Debug)]
pub(crate) enum ForwardError {
    /// The request was never sent, because no node could be reached in time.
    NotSent,
    /// A node may have received the request.
    Unknown,
    /// The request had no effect. Its node has more requests than it can serve, or the router has no memory for the
    /// response to a read.
    Throttled,
    /// The request had no effect, and its client no longer waits.
    ClientLeft,
    /// The request had no effect. It names a table that may exist, but that no available region is known to have.
    Table(TableUnavailable),
    /// The request is not signed for a region that is in service, its stream or table is in an unreachable region, or it
    /// would hide or delete the table of another region.
    Region(ApiError),
}

/// A node's response.
pub(crate) struct Forwarded {
    /// The index of the node's region.
    pub(crate) region: usize,
    pub(crate) response: Response<Bytes>,
}

/// Forwards a request along its route, within the request timeout. `journey` is current at every `await`.
pub(crate) async fn forward(
    shared: &Shared,
    route: Route,
    protocol: Protocol,
    head: &mut Parts,
    body: &Bytes,
    journey: &mut Journey,
    reserve_body: &ReserveBody,
) -> Result<Forwarded, ForwardError> {
    let mut request =
        PendingRequest::new(shared, route, protocol, head, body, journey, reserve_body);
    if route == Route::Current {
        let prepared = tables::prepare_creation(shared, request.operation, body, request.deadline);
        prepared.await.map_err(ForwardError::Table)?;
    }
    loop {
        let Some(target) = request.choose_target().await? else { continue };
        let attempt = request.send(&target).await;
        if let Some(forwarded) = request.handle_attempt(target, attempt).await? {
            return Ok(forwarded);
        }
    }
}

/// Where one attempt goes.
struct Target {
    destination: Destination,
    node: Arc<Node>,
}

/// A client request that has no final response yet.
struct PendingRequest<'r> {
    shared: &'r Shared,
    head: &'r mut Parts,
    body: &'r Bytes,
    journey: &'r mut Journey,
    reserve_body: &'r ReserveBody,
    operation: Option<Operation>,
    /// Set if the request is about one item, whose leader the router may know.
    leader_request: Option<LeaderRequest<'r>>,
    /// Whether the traffic moved while the request waited for admission.
    was_rerouted: bool,
    deadline: Instant,
    forwarding: Forwarding,
    /// The nodes that have been tried in the current round.
    tried: Vec<Arc<Node>>,
    routing_state: watch::Receiver<RoutingState>,
    node_recovered: watch::Receiver<u64>,
}

impl<'r> PendingRequest<'r> {
    fn new(
        shared: &'r Shared,
        route: Route,
        protocol: Protocol,
        head: &'r mut Parts,
        body: &'r Bytes,
        journey: &'r mut Journey,
        reserve_body: &'r ReserveBody,
    ) -> Self {
        let target = target(head);
        let operation = Operation::from_target(target);
        let is_read = head.method != Method::POST
            || protocol == Protocol::Sts
            || is_read(target)
            || operation.is_some_and(|operation| is_select(operation, body));
        let access = if is_read { Access::Read } else { Access::Write };
        let leader_request = operation.and_then(|operation| LeaderRequest::of(operation, body));
        match leader_request {
            Some(_) => head.headers.insert(LEADER.clone(), HeaderValue::from_static("?")),
            None => head.headers.remove(&LEADER),
        };
        journey.operation = operation;
        if let Some(request) = &leader_request {
            journey.record_table(request, body);
        }
        PendingRequest {
            shared,
            head,
            body,
            journey,
            reserve_body,
            operation,
            leader_request,
            was_rerouted: false,
            deadline: Instant::now() + shared.config.request_timeout,
            forwarding: Forwarding::new(route, access, handover::reads_records(&shared.config)),
            tried: Vec::new(),
            routing_state: shared.routing_state.subscribe(),
            node_recovered: shared.node_recovered.subscribe(),
        }
    }

    /// Chooses the target of the next attempt, and sets its fencing tokens. Returns `None` if the caller must choose
    /// again, either after a wait or because another region has the table.
    async fn choose_target(&mut self) -> Result<Option<Target>, ForwardError> {
        let shared = self.shared;
        let RoutingState { region: current, held_for_region, tokens, .. } =
            self.routing_state.borrow_and_update().clone();
        let destination = self
            .forwarding
            .destination(|| table_routes::detour(shared, self.operation?, self.body));
        self.set_fencing_tokens(&destination, tokens);
        let route = destination.route();
        let region = self.region_of(route, current)?;
        self.node_recovered.mark_unchanged();
        let is_held =
            held_for_region.is_some() && destination.waits_for_hold(|| self.is_eventual_read());
        let node = if is_held { None } else { self.pick_node(region) };
        let Some(node) = node else {
            match held_for_region {
                Some(left) if is_held => self.journey.record_hold(left),
                _ => self.journey.record_wait(region),
            }
            Box::pin(self.await_change(route)).await?;
            return Ok(None);
        };
        // A pinned request is about its own region, so the tables of other regions do not matter.
        if route == Route::Current
            && let Err(action) = tables::check_request(shared, region, self.operation, self.body)
        {
            self.handle_missing_table(action)?;
            return Ok(None);
        }
        self.journey.is_shared_read =
            matches!(&destination, Destination::Detour(to) if to.tokens.is_none());
        Ok(Some(Target { destination, node }))
    }

    fn set_fencing_tokens(&mut self, destination: &Destination, current: Option<HeaderValue>) {
        let tokens = match destination {
            Destination::Requested(Route::Current) => current,
            Destination::Requested(Route::Pinned(_) | Route::Owner(_)) => None,
            Destination::Home(_) => handover::home_header(self.shared),
            Destination::Detour(to) | Destination::Redirect(to) => {
                to.tokens.as_ref().and_then(|tokens| tokens.to_string().parse().ok())
            }
        };
        match tokens {
            Some(tokens) => self.head.headers.insert(FENCING.clone(), tokens),
            None => self.head.headers.remove(&FENCING),
        };
    }

    /// Fails if the request is bound to a region that cannot serve it.
    fn region_of(&self, route: Route, current: usize) -> Result<usize, ForwardError> {
        let shared = self.shared;
        match route {
            Route::Current => Ok(current),
            Route::Pinned(region) => {
                regional::check_in_service(shared, region).map_err(ForwardError::Region)?;
                Ok(region)
            }
            Route::Owner(region) => {
                let is_bound = self.forwarding.requested() != Route::Current;
                if is_bound && !shared.selector().is_healthy(region, shared.uptime()) {
                    return Err(ForwardError::Region(regional::owner_unreachable_error(
                        shared, region,
                    )));
                }
                Ok(region)
            }
        }
    }

    fn is_eventual_read(&self) -> bool {
        match self.operation {
            Some(operation) => is_eventual_read(operation, self.body),
            None => self.forwarding.access() == Access::Read,
        }
    }

    /// Prefers the leader of the request's item.
    fn pick_node(&self, region: usize) -> Option<Arc<Node>> {
        let shared = self.shared;
        let leader = self.leader_request.as_ref().and_then(|it| leader_of(shared, region, it));
        let leader = leader.and_then(|id| shared.pick_leader(region, id, &self.tried));
        leader.or_else(|| shared.pick(region, &self.tried))
    }

    /// Waits until the traffic moves, a node recovers, or a new round of attempts is due.
    async fn await_change(&mut self, route: Route) -> Result<(), ForwardError> {
        let starts_new_round = !self.tried.is_empty() || route != self.forwarding.requested();
        self.tried.clear();
        let change = async {
            tokio::select! {
                biased;
                _ = self.routing_state.changed() => Ok(()),
                _ = self.node_recovered.changed() => Ok(()),
                () = tokio::time::sleep(ROUND_BACKOFF), if starts_new_round => Ok(()),
                () = client_left(self.head) => Err(ForwardError::ClientLeft),
            }
        };
        timeout_at(self.deadline, change).await.map_err(|_| self.timeout_error())?
    }

    fn outgoing(&self, route: Route) -> Outgoing<'_> {
        Outgoing {
            shared: self.shared,
            route,
            chosen_in: &self.routing_state,
            head: self.head,
            body: self.body,
            reserve_body: self.reserve_body,
            table: self.journey.queue,
            is_held: self.was_rerouted || self.journey.waited_for.is_some(),
            deadline: self.deadline,
        }
    }

    async fn send(&self, target: &Target) -> Attempt {
        let outgoing = self.outgoing(target.destination.route());
        match self.forwarding.access() {
            Access::Read => outgoing.read(&target.node, &self.tried).await,
            Access::Write => outgoing.write(&target.node).await,
        }
    }

    /// Carries out the decision that follows an attempt. Returns `None` if the request needs another attempt.
    async fn handle_attempt(
        &mut self,
        target: Target,
        attempt: Attempt,
    ) -> Result<Option<Forwarded>, ForwardError> {
        let Target { destination, node } = target;
        let region = node.region;
        let outcome = match &attempt {
            Attempt::Response(response) => self.outcome_of(response),
            Attempt::NotSent => Outcome::NotSent,
            Attempt::NoResponse => Outcome::NoResponse,
            Attempt::Throttled => return Err(ForwardError::Throttled),
            Attempt::ClientLeft => return Err(ForwardError::ClientLeft),
            Attempt::Rerouted => {
                self.was_rerouted = true;
                return Ok(None);
            }
        };
        let next = self.forwarding.after(&destination, region, outcome);
        let Attempt::Response(response) = attempt else {
            self.journey.record_wait(region);
            return match next {
                Next::TryAnotherNode => self.skip(node).map(|()| None),
                _ => Err(ForwardError::Unknown),
            };
        };
        let forwarded = Forwarded { region, response };
        match next {
            Next::Respond => self.accept(forwarded, node).await,
            Next::FollowRedirect if Instant::now() < self.deadline => Ok(None),
            Next::FollowRedirect | Next::ReturnRefusal => Ok(Some(forwarded)),
            Next::ResendElsewhere => {
                self.head.headers.remove(&FENCING);
                let resent = resend::resend_elsewhere(self.outgoing(Route::Current), forwarded);
                Box::pin(resent).await.map(Some)
            }
            Next::Hold(hold) => Box::pin(self.hold(hold, forwarded)).await,
            Next::Reroute => {
                self.tried.clear();
                Ok(None)
            }
            Next::TryAnotherNode => self.skip(node).map(|()| None),
            Next::GiveUp => Err(ForwardError::Unknown),
        }
    }

    fn outcome_of(&self, response: &Response<Bytes>) -> Outcome {
        if tables::is_not_found(response) {
            return Outcome::TableNotFound;
        }
        self.refusal_of(response).map_or(Outcome::Responded, Outcome::Refused)
    }

    fn refusal_of(&self, response: &Response<Bytes>) -> Option<Refusal> {
        // A batch that was partly applied has the status 200, whatever its headers say.
        if response.status() != StatusCode::SERVICE_UNAVAILABLE {
            return None;
        }
        let headers = response.headers();
        let resend = headers.get(&RESEND_TO).map(|value| {
            match value.to_str().ok().and_then(Redirect::parse) {
                Some(to) => Resend::Redirect(table_routes::redirect(self.shared, self.head, &to)),
                None => Resend::ToOtherReplica,
            }
        });
        let hold = headers.get(&HOLD).and_then(|value| Hold::from_name(value.as_bytes()));
        (resend.is_some() || hold.is_some()).then_some(Refusal { resend, hold })
    }

    /// Waits until a held request may be resent. Returns the node's refusal if the deadline passes first.
    async fn hold(
        &mut self,
        hold: Hold,
        refusal: Forwarded,
    ) -> Result<Option<Forwarded>, ForwardError> {
        handover::record_hold(self.shared, hold);
        self.journey.record_hold(refusal.region);
        let until =
            self.deadline.min(Instant::now() + handover::resend_interval(self.shared, hold));
        let has_timed_out = tokio::select! {
            biased;
            changed = timeout_at(until, self.routing_state.changed()) => changed.is_err(),
            () = client_left(self.head) => return Err(ForwardError::ClientLeft),
        };
        if has_timed_out && until == self.deadline {
            return Ok(Some(refusal));
        }
        self.tried.clear();
        Ok(None)
    }

    /// Updates the leader hints and the table inventory from a response, and returns the response unless the request
    /// must go to another region that has its table.
    async fn accept(
        &mut self,
        mut forwarded: Forwarded,
        node: Arc<Node>,
    ) -> Result<Option<Forwarded>, ForwardError> {
        let shared = self.shared;
        let region = forwarded.region;
        let response = &mut forwarded.response;
        if let Some((hint, request)) =
            response.headers().get(&LEADER).zip(self.leader_request.as_ref())
        {
            learn_leader(shared, region, request, hint);
        }
        tables::record(shared, region, self.operation, self.body, response.status());
        let Some(operation) = self.operation else { return Ok(Some(forwarded)) };
        if self.forwarding.requested() != Route::Current {
            return Ok(Some(forwarded));
        }
        let request = CheckedRequest { operation, body: self.body, deadline: self.deadline };
        let lacking = self.forwarding.regions_lacking_table();
        match tables::check_response(shared, region, lacking, request, response).await {
            Ok(()) => Ok(Some(forwarded)),
            Err(action) => {
                self.handle_missing_table(action)?;
                self.skip(node).map(|()| None)
            }
        }
    }

    /// Handles a request that had no effect because the serving region lacks its table.
    fn handle_missing_table(&mut self, action: MissingTableAction) -> Result<(), ForwardError> {
        match action {
            MissingTableAction::Home(region) => {
                self.forwarding.go_to_home(region);
                Ok(())
            }
            MissingTableAction::Unavailable(error) => Err(ForwardError::Table(error)),
            MissingTableAction::Refused(error) => Err(ForwardError::Region(error)),
        }
    }

    /// Excludes a node from the current round. Fails if no time remains for another attempt.
    fn skip(&mut self, node: Arc<Node>) -> Result<(), ForwardError> {
        if Instant::now() >= self.deadline {
            return Err(self.timeout_error());
        }
        self.tried.push(node);
        Ok(())
    }

    fn timeout_error(&self) -> ForwardError {
        if self.forwarding.may_have_arrived() {
            ForwardError::Unknown
        } else {
            ForwardError::NotSent
        }
    }
}

fn leader_of(shared: &Shared, region: usize, request: &LeaderRequest<'_>) -> Option<NodeId> {
    shared.leaders[region].read().unwrap_or_else(PoisonError::into_inner).find(request)
}

fn learn_leader(shared: &Shared, region: usize, request: &LeaderRequest<'_>, hint: &HeaderValue) {
    if let Some(hint) = hint.to_str().ok().and_then(LeaderHint::parse) {
        let mut leaders = shared.leaders[region].write().unwrap_or_else(PoisonError::into_inner);
        leaders.learn(&request.table, hint);
    }
}
