//! Forwards one request, and retries it only when that is safe.
//!
//! # Invariants
//!
//! - A write is sent at most once: after a broken connection or a timeout it is not repeated.
//! - While no node is reachable, a request waits for one until its deadline.
//! - A request that a node asks the router to hold had no effect, and is resent until its deadline.
//! - A pinned request reaches no other region than its own.
//! - If a region other than the current one lacks the table, the request returns to the current one, and never
//!   goes to that region again.
//! - During a hold, only eventually consistent reads reach the region that has taken over.

mod attempts;
pub(super) mod resend;

use super::node::Node;
use super::reads::{is_eventual_read, is_read};
use super::regional::{self, Route};
use super::tables::{self, Elsewhere, TableUnavailable};
use super::{Course, Shared, handover, table_routes};
use crate::http::{FENCING, LEADER, Protocol, RESEND_TO, target};
use attempts::{Attempt, Outgoing};
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode};
use meridian_api::leader_hint::{LeaderHint, LeaderRequest};
use meridian_base::NodeId;
use meridian_wire::{ApiError, Operation};
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Backoff before unresponsive nodes are retried.
const ROUND_BACKOFF: Duration = Duration::from_millis(20);

/// Why a request has no answer.
#[derive(Debug)]
pub(super) enum NoAnswer {
    /// It was never sent: no node could be reached in time.
    NotSent,
    /// It may have been received.
    Unknown,
    /// It changed nothing, because it names a table that may exist, and that no available region is known to have.
    Table(TableUnavailable),
    /// It is not signed for a region that is in service, its stream or table is in an unreachable one, or it would
    /// hide or delete the table of another region.
    Region(ApiError),
}

fn is_resendable(answer: &Response<Bytes>) -> bool {
    answer.status() == StatusCode::SERVICE_UNAVAILABLE && answer.headers().contains_key(&RESEND_TO)
}

fn is_redirect(answer: &Response<Bytes>) -> bool {
    table_routes::redirect_of(answer).is_some()
}

/// Passes a request on to the region of its route, within its time. Returns the position of the
/// region that responded, and its response.
pub(super) async fn forward(
    shared: &Shared,
    chosen: Route,
    protocol: Protocol,
    head: &mut Parts,
    body: Bytes,
) -> Result<(usize, Response<Bytes>), NoAnswer> {
    let target = target(head);
    let read = head.method != Method::POST || protocol == Protocol::Sts || is_read(target);
    let operation = Operation::from_target(target);
    let deadline = Instant::now() + shared.config.request_timeout;
    let mut course = shared.course.subscribe();
    let mut risen = shared.risen.subscribe();
    let mut tried: Vec<Arc<Node>> = Vec::new();
    let (mut sent, mut redirect, mut home) = (false, None, None);
    // The regions whose replica was removed before this router learned of it.
    let mut lacking: Vec<usize> = Vec::new();
    let for_leader = operation.and_then(|operation| LeaderRequest::of(operation, &body));
    match for_leader {
        Some(_) => head.headers.insert(LEADER.clone(), HeaderValue::from_static("?")),
        None => head.headers.remove(&LEADER),
    };
    if chosen == Route::Current {
        tables::prepare_creation(shared, operation, &body, deadline)
            .await
            .map_err(NoAnswer::Table)?;
    }
    loop {
        let Course { region: current, held_for, tokens, .. } = course.borrow_and_update().clone();
        let is_redirected = redirect.is_some();
        let detour = redirect.take().or_else(|| {
            table_routes::detour(shared, operation.filter(|_| chosen == Route::Current), &body)
                .filter(|detour| !lacking.contains(&detour.region))
        });
        // The home of a table is chosen again after every hold and failure.
        let (route, tokens) = match (&detour, home.take()) {
            (Some(detour), _) => (Route::Owner(detour.region), detour.tokens.clone()),
            (None, Some(home)) => (Route::Owner(home), handover::home_header(shared)),
            (None, None) => (chosen, tokens.filter(|_| chosen == Route::Current)),
        };
        let may_resend = chosen == Route::Current && detour.is_none();
        match tokens {
            Some(tokens) => head.headers.insert(FENCING.clone(), tokens),
            None => head.headers.remove(&FENCING),
        };
        let region = match route {
            Route::Current => current,
            Route::Pinned(region) => {
                regional::check_in_service(shared, region).map_err(NoAnswer::Region)?;
                region
            }
            Route::Owner(region)
                if chosen == Route::Current
                    || shared.choice().is_healthy(region, shared.since_begin()) =>
            {
                region
            }
            Route::Owner(region) => {
                return Err(NoAnswer::Region(regional::owner_unreachable(shared, region)));
            }
        };
        risen.mark_unchanged();
        let is_held = held_for.is_some()
            && route == Route::Current
            && !operation.map_or(read, |operation| is_eventual_read(operation, &body));
        let pick = || {
            let leader = for_leader.as_ref().and_then(|request| leader_of(shared, region, request));
            let leader = leader.and_then(|id| shared.pick_leader(region, id, &tried));
            leader.or_else(|| shared.pick(region, &tried))
        };
        let Some(node) = (!is_held).then(pick).flatten() else {
            let again = !tried.is_empty() || route != chosen;
            tried.clear();
            let change = async {
                tokio::select! {
                    biased;
                    _ = course.changed() => {}
                    _ = risen.changed() => {}
                    () = tokio::time::sleep(ROUND_BACKOFF), if again => {}
                }
            };
            let given = if sent { NoAnswer::Unknown } else { NoAnswer::NotSent };
            timeout_at(deadline, change).await.map_err(|_| given)?;
            continue;
        };
        // A pinned request is about its own region, so the tables of other regions do not matter.
        let guarded = operation.filter(|_| route == Route::Current);
        if let Err(elsewhere) = tables::check_request(shared, region, guarded, &body) {
            home = Some(home_of(elsewhere)?);
            continue;
        }
        let outgoing = Outgoing { shared, route, head, body: &body, deadline };
        let attempt =
            if read { outgoing.read(&node, &tried).await } else { outgoing.write(&node).await };
        match attempt {
            Attempt::Answer(answer) if !is_redirected && is_redirect(&answer) => {
                redirect = table_routes::redirect(shared, head, &answer)
                    .filter(|detour| !lacking.contains(&detour.region));
                if redirect.is_none() || Instant::now() >= deadline {
                    return Ok((region, answer));
                }
                continue;
            }
            Attempt::Answer(answer) if may_resend && is_resendable(&answer) => {
                head.headers.remove(&FENCING);
                return Box::pin(resend::elsewhere(
                    shared,
                    (region, answer),
                    head,
                    &body,
                    deadline,
                ))
                .await;
            }
            Attempt::Answer(answer) if handover::holds(shared, &answer) => {
                let until =
                    deadline.min(Instant::now() + handover::resend_interval(shared, &answer));
                if timeout_at(until, course.changed()).await.is_err() && until == deadline {
                    return Ok((region, answer));
                }
                tried.clear();
                continue;
            }
            Attempt::Answer(answer)
                if route != chosen
                    && tables::is_not_found(&answer)
                    && !lacking.contains(&region) =>
            {
                lacking.push(region);
                tried.clear();
                continue;
            }
            Attempt::Answer(mut answer) => {
                if let Some((hint, request)) =
                    answer.headers().get(&LEADER).zip(for_leader.as_ref())
                {
                    learn_leader(shared, region, request, hint);
                }
                tables::record(shared, region, operation, &body, answer.status());
                let request = (operation.filter(|_| chosen == Route::Current), &body[..], deadline);
                match tables::check_response(shared, (region, &lacking), request, &mut answer).await
                {
                    Ok(()) => return Ok((region, answer)),
                    Err(elsewhere) => home = Some(home_of(elsewhere)?),
                }
            }
            Attempt::NotSent => {}
            Attempt::Silent if read => sent = true,
            Attempt::Silent => return Err(NoAnswer::Unknown),
        }
        if Instant::now() >= deadline {
            return Err(if sent { NoAnswer::Unknown } else { NoAnswer::NotSent });
        }
        tried.push(node);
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

/// The region of a request that had no effect because the serving one lacks its table.
fn home_of(elsewhere: Elsewhere) -> Result<usize, NoAnswer> {
    match elsewhere {
        Elsewhere::Home(region) => Ok(region),
        Elsewhere::Unavailable(error) => Err(NoAnswer::Table(error)),
        Elsewhere::Refused(error) => Err(NoAnswer::Region(error)),
    }
}
