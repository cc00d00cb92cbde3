//! The admin routes of the fault registry.

use crate::faults::Faults;
use http::Method;
use meridian_admin::backend::{AdminCall, AdminError};
use meridian_admin::fault::{FaultKind, StartFault, StopFault};
use meridian_admin::types::FaultLease;
use meridian_admin::{Body, InvalidBody};
use meridian_control::identities::AdminPermission;
use serde_json::Value;
use std::sync::Arc;

/// A request below `/admin/faults`.
#[derive(Debug, PartialEq, Eq)]
pub enum FaultCall {
    List,
    Members,
    Start(StartFault),
    Stop(StopFault),
    Lease(FaultLease),
}

impl FaultCall {
    /// Parses the path below `/admin/faults`; none if there is no such route.
    pub(super) fn parse(
        method: &Method,
        path: &[&str],
        body: &Value,
    ) -> Option<Result<FaultCall, InvalidBody>> {
        Some(match (method, path) {
            (&Method::GET, []) => Ok(FaultCall::List),
            (&Method::GET, ["nodes"]) => Ok(FaultCall::Members),
            (&Method::POST, ["start"]) => StartFault::from_json(body).map(FaultCall::Start),
            (&Method::POST, ["stop"]) => StopFault::from_json(body).map(FaultCall::Stop),
            (&Method::POST, ["lease"]) => FaultLease::from_json(body).map(FaultCall::Lease),
            _ => return None,
        })
    }

    pub(super) fn needs(&self) -> AdminPermission {
        match self {
            FaultCall::List | FaultCall::Members => AdminPermission::Read,
            FaultCall::Start(_) | FaultCall::Stop(_) | FaultCall::Lease(_) => {
                AdminPermission::Operate
            }
        }
    }

    pub(super) async fn run(&self, faults: &Arc<Faults>) -> Result<Value, AdminError> {
        match self {
            FaultCall::List => {}
            FaultCall::Members => return Ok(faults.members().to_json()),
            FaultCall::Start(request) => faults.start(request).await?,
            FaultCall::Stop(request) => faults.stop(request.id.as_deref()),
            FaultCall::Lease(lease) => faults.renew_lease(lease)?,
        }
        Ok(faults.list().to_json())
    }
}

/// The faults that a call of `/admin/fault` turns on or off.
pub(super) fn untimed(call: &AdminCall) -> Vec<(FaultKind, bool)> {
    let AdminCall::Fault { clock_ahead_ms, disk_full } = *call else { return Vec::new() };
    let clock = clock_ahead_ms.map(|offset_ms| (FaultKind::Clock { offset_ms }, offset_ms != 0));
    clock.into_iter().chain(disk_full.map(|is_on| (FaultKind::FullDisk, is_on))).collect()
}
