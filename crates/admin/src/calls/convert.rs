//! The conversions from a request to an [`AdminCall`] that are too long for the route table.

use super::action::Unroutable;
use crate::backend::{AdminCall, ArchivedSource, RestoreKind};
use crate::types::{AddRegionRequest, CompareRequest, RestoreRequest, SetRpoRequest};
use meridian_control::global::operations::Selection;
use meridian_control::rpo_limit::RpoLimit;

pub(super) fn add_region(
    region: String,
    request: AddRegionRequest,
) -> Result<AdminCall, Unroutable> {
    let AddRegionRequest { rebuild, fill, fill_former } = request;
    let tables = match (fill, fill_former) {
        (None, false) => return Ok(AdminCall::RegionAdd { region, rebuild }),
        (None, true) => Selection::Former,
        (Some(fill), false) => fill.tables.map_or(Selection::All, Selection::Named),
        (Some(_), true) => {
            return Err(Unroutable::invalid("only one of `fill` and `fill_former` may be given"));
        }
    };
    Ok(AdminCall::RegionAddAndFill { region, rebuild, tables })
}

pub(super) fn restore(request: RestoreRequest) -> Result<AdminCall, Unroutable> {
    let RestoreRequest { source, backup, cluster, region, vault, at_ms, to, all_settings, scratch } =
        request;
    let kind = match (all_settings, scratch) {
        (true, true) => {
            return Err(Unroutable::invalid(
                "only one of `all_settings` and `scratch` may be true",
            ));
        }
        (true, false) => RestoreKind::AllSettings,
        (false, true) => RestoreKind::Scratch,
        (false, false) => RestoreKind::DefaultSettings,
    };
    let from = ArchivedSource { source, is_backup: backup, cluster, region, vault };
    Ok(AdminCall::Restore { from, to, at_ms, kind })
}

pub(super) fn compare(request: CompareRequest) -> AdminCall {
    let CompareRequest { source, backup, cluster, region, vault, at_ms, restored, partition } =
        request;
    let from = ArchivedSource { source, is_backup: backup, cluster, region, vault };
    AdminCall::Compare { from, restored, partition, at_ms }
}

pub(super) fn set_rpo_limit(request: SetRpoRequest) -> Result<AdminCall, Unroutable> {
    let limit = request.rpo_limit_ms.map(RpoLimit::from_ms).transpose();
    let limit = limit.map_err(|error| Unroutable::invalid(error.to_string()))?;
    Ok(AdminCall::TableSetRpo { table: request.table, limit })
}
