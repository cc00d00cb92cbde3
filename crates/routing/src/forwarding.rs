//! The decisions about one client request at a router: where each attempt goes, and what follows its outcome.
//!
//! The caller alternates between [`Forwarding::destination`] and [`Forwarding::after`], and enforces the deadline.
//!
//! # Invariants
//!
//! - A write that may have been received is not sent again.
//! - A request that got a response is sent again only if the response shows that it had no effect. A partly applied
//!   batch succeeds, and is therefore never resent.
//! - A pinned request reaches no other region than its own.
//! - If a region other than the current one lacks the table, the request returns to the current one, and takes no
//!   further detour to that region.
//! - A redirected attempt is not redirected again.
//! - During a hold, only eventually consistent reads reach the region that has taken over.
//!
//! Tested by `property_tests.rs`.

use crate::fencing::{Hold, Tokens};
use std::time::Duration;

/// The longest interval at which a held request is resent while nothing changes.
pub const RESEND_INTERVAL_MAX: Duration = Duration::from_millis(500);
const RESEND_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The interval for a request whose table has another route than the router assumed, or whose region is catching up.
const SHORT_RESEND_INTERVAL: Duration = Duration::from_millis(50);

/// The region to which a request is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// The region that takes the traffic, which may change while the request waits.
    Current,
    /// The region for which the request is signed, whichever region takes the traffic.
    Pinned(usize),
    /// The region that has the stream or table, whatever its status is.
    Owner(usize),
}

/// Whether a request may be sent twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

/// Where a request goes instead of the current region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Detour {
    pub region: usize,
    /// `None` for a shared read, which is not fenced.
    pub tokens: Option<Tokens>,
}

/// Where one attempt goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// The route with which the request arrived.
    Requested(Route),
    /// A region that has a table which the current region lacks.
    Home(usize),
    /// The write region or read share of the request's tables.
    Detour(Detour),
    /// The region that a node named, because the node could neither serve nor forward the request.
    Redirect(Detour),
}

impl Destination {
    pub fn route(&self) -> Route {
        match self {
            Destination::Requested(route) => *route,
            Destination::Home(region) => Route::Owner(*region),
            Destination::Detour(to) | Destination::Redirect(to) => Route::Owner(to.region),
        }
    }

    /// Whether the attempt must wait while the router holds its traffic after a move.
    pub fn waits_for_hold(&self, is_eventual_read: impl FnOnce() -> bool) -> bool {
        self.route() == Route::Current && !is_eventual_read()
    }
}

/// How an attempt ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    NotSent,
    /// The node may have received the request.
    NoResponse,
    /// The node stated that the request had no effect, and how to continue.
    Refused(Refusal),
    /// The node reported a table as not found.
    TableNotFound,
    /// Any other response, successful or not.
    Responded,
}

/// What a node asks the router to do with a request that had no effect. At least one field is set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub resend: Option<Resend>,
    pub hold: Option<Hold>,
}

/// Where a node asks the router to resend a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resend {
    /// To the region that the node names. `None` if the router cannot reach that region.
    Redirect(Option<Detour>),
    /// To one of the regions that the node lists.
    ToOtherReplica,
}

/// What the router does after an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// Return the response, unless it is about a table that another region has; see [`Forwarding::go_to_home`].
    Respond,
    /// Return the node's refusal, because the redirect cannot be followed.
    ReturnRefusal,
    FollowRedirect,
    /// Continue with [`Resending`](crate::resending::Resending).
    ResendElsewhere,
    /// Wait for a change of the route or for the [`resend_interval`], and then choose a destination again.
    Hold(Hold),
    /// Choose a destination again, because this region lacks the table.
    Reroute,
    TryAnotherNode,
    /// Report an unknown outcome.
    GiveUp,
}

/// The state of one request between its attempts.
#[derive(Debug, Clone)]
pub struct Forwarding {
    requested: Route,
    access: Access,
    can_learn_routes: bool,
    may_have_arrived: bool,
    redirect: Option<Detour>,
    home: Option<usize>,
    lacking: Vec<usize>,
}

impl Forwarding {
    /// `can_learn_routes` is false for a router that cannot read the cluster's records.
    pub fn new(requested: Route, access: Access, can_learn_routes: bool) -> Self {
        Forwarding {
            requested,
            access,
            can_learn_routes,
            may_have_arrived: false,
            redirect: None,
            home: None,
            lacking: Vec::new(),
        }
    }

    pub fn requested(&self) -> Route {
        self.requested
    }

    pub fn access(&self) -> Access {
        self.access
    }

    /// Whether a node may have received an attempt without responding to it.
    pub fn may_have_arrived(&self) -> bool {
        self.may_have_arrived
    }

    /// The regions that reported the table as not found, because their replica was removed before the router learned of
    /// it.
    pub fn regions_lacking_table(&self) -> &[usize] {
        &self.lacking
    }

    /// Sends the next attempt to a region that has the request's tables. The choice applies to one attempt only, so the
    /// caller chooses again after every hold and failure.
    pub fn go_to_home(&mut self, region: usize) {
        self.home = Some(region);
    }

    /// The destination of the next attempt. `table_detour` returns the [detour](crate::table_routes::detour) of the
    /// request's tables.
    pub fn destination(&mut self, table_detour: impl FnOnce() -> Option<Detour>) -> Destination {
        let home = self.home.take();
        if let Some(redirect) = self.redirect.take() {
            return Destination::Redirect(redirect);
        }
        if self.requested == Route::Current
            && let Some(detour) = table_detour()
            && !self.lacking.contains(&detour.region)
        {
            return Destination::Detour(detour);
        }
        home.map_or(Destination::Requested(self.requested), Destination::Home)
    }

    /// Decides what follows an attempt that went to `destination`, in `region`.
    pub fn after(&mut self, destination: &Destination, region: usize, outcome: Outcome) -> Next {
        match outcome {
            Outcome::NotSent => Next::TryAnotherNode,
            Outcome::NoResponse => {
                self.may_have_arrived = true;
                match self.access {
                    Access::Read => Next::TryAnotherNode,
                    Access::Write => Next::GiveUp,
                }
            }
            Outcome::Refused(refusal) => self.after_refusal(destination, refusal),
            Outcome::TableNotFound
                if destination.route() != self.requested && !self.lacking.contains(&region) =>
            {
                self.lacking.push(region);
                Next::Reroute
            }
            Outcome::TableNotFound | Outcome::Responded => Next::Respond,
        }
    }

    fn after_refusal(&mut self, destination: &Destination, refusal: Refusal) -> Next {
        let is_redirected = matches!(destination, Destination::Redirect(_));
        let is_detour = is_redirected || matches!(destination, Destination::Detour(_));
        match (refusal.resend, refusal.hold) {
            (Some(Resend::Redirect(target)), _) if !is_redirected => {
                self.redirect = target.filter(|it| !self.lacking.contains(&it.region));
                if self.redirect.is_some() { Next::FollowRedirect } else { Next::ReturnRefusal }
            }
            (Some(_), _) if self.requested == Route::Current && !is_detour => Next::ResendElsewhere,
            // The router would never learn the table's route, so the hold could not end.
            (_, Some(Hold::Table)) if !self.can_learn_routes => Next::Respond,
            (_, Some(hold)) => Next::Hold(hold),
            (_, None) => Next::Respond,
        }
    }
}

/// The time after which a held request is resent if the route does not change.
///
/// Just after a move, the target's nodes may not have applied the record that the router has read. No further change of
/// the records would then trigger a resend, so the interval starts short and grows with `move_age`, the time since the
/// router's latest move.
pub fn resend_interval(hold: Hold, is_catching_up: bool, move_age: Option<Duration>) -> Duration {
    match hold {
        Hold::Table => SHORT_RESEND_INTERVAL,
        // A region finishes catching up without a change of the records.
        Hold::Drain if is_catching_up => SHORT_RESEND_INTERVAL,
        Hold::Drain | Hold::Fence => {
            let half_age = move_age.unwrap_or(Duration::MAX) / 2;
            half_age.clamp(RESEND_INTERVAL_MIN, RESEND_INTERVAL_MAX)
        }
    }
}
