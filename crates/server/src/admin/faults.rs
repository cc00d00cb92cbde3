//! Performs admin calls on the fault registry.

use crate::faults::Faults;
use meridian_admin::Body;
use meridian_admin::backend::{AdminCall, AdminError};
use meridian_admin::calls::FaultCall;
use meridian_admin::fault::FaultKind;
use serde_json::Value;
use std::sync::Arc;

pub(super) async fn run(call: &FaultCall, faults: &Arc<Faults>) -> Result<Value, AdminError> {
    match call {
        FaultCall::List => {}
        FaultCall::Members => return Ok(faults.members().to_json()),
        FaultCall::Start(request) => faults.start(request).await?,
        FaultCall::Stop(request) => faults.stop(request.id.as_deref()),
        FaultCall::Lease(lease) => faults.renew_lease(lease)?,
    }
    Ok(faults.list().to_json())
}

/// The faults that a call of `/admin/fault` turns on or off.
pub(super) fn untimed_faults(call: &AdminCall) -> Vec<(FaultKind, bool)> {
    let AdminCall::Fault { clock_ahead_ms, disk_full } = *call else { return Vec::new() };
    let clock = clock_ahead_ms.map(|offset_ms| (FaultKind::Clock { offset_ms }, offset_ms != 0));
    clock.into_iter().chain(disk_full.map(|is_on| (FaultKind::FullDisk, is_on))).collect()
}
