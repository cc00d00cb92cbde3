//! The result of parsing a request to the admin listener.

use crate::backend::{AdminCall, DrillCall, IdentityCall, RewindCall, TriggerCall};
use crate::body::InvalidBody;
use crate::fault::{StartFault, StopFault};
use crate::types::FaultLease;
use meridian_control::identities::{AdminPermission, Change};

#[derive(Debug, PartialEq, Eq)]
pub struct ParsedCall {
    pub action: Action,
    /// The permission that an access key needs for the action.
    pub permission: AdminPermission,
    /// Whether every access key is refused, regardless of its permissions.
    pub is_routers_only: bool,
}

/// What a request asks for. The backend performs a `Call`, and the listener performs the other actions itself.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    Call(AdminCall),
    Blackhole { on: bool },
    Faults(FaultCall),
    Config,
    OpenApi,
}

/// A request to the fault registry.
#[derive(Debug, PartialEq, Eq)]
pub enum FaultCall {
    List,
    Members,
    Start(StartFault),
    Stop(StopFault),
    Lease(FaultLease),
}

/// The reason why a request cannot be parsed.
#[derive(Debug, PartialEq, Eq)]
pub enum Unroutable {
    NotFound,
    Invalid(String),
}

impl Unroutable {
    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Unroutable::Invalid(message.into())
    }
}

impl From<InvalidBody> for Unroutable {
    fn from(error: InvalidBody) -> Self {
        Unroutable::Invalid(error.to_string())
    }
}

impl From<AdminCall> for Action {
    fn from(call: AdminCall) -> Self {
        Action::Call(call)
    }
}

impl From<FaultCall> for Action {
    fn from(call: FaultCall) -> Self {
        Action::Faults(call)
    }
}

impl From<DrillCall> for Action {
    fn from(call: DrillCall) -> Self {
        AdminCall::Drill(Box::new(call)).into()
    }
}

impl From<TriggerCall> for Action {
    fn from(call: TriggerCall) -> Self {
        AdminCall::ChangeTrigger(Box::new(call)).into()
    }
}

impl From<RewindCall> for Action {
    fn from(call: RewindCall) -> Self {
        AdminCall::Rewind { call: Box::new(call), caller: None }.into()
    }
}

impl From<IdentityCall> for Action {
    fn from(call: IdentityCall) -> Self {
        AdminCall::Identities(call).into()
    }
}

impl From<Change> for Action {
    fn from(change: Change) -> Self {
        IdentityCall::Change(change).into()
    }
}
