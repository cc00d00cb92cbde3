//! DynamoDB's default per-table quotas, which DescribeLimits reports.
//!
//! They are checked after all validation of the request itself. Account-wide totals are not
//! counted.
//!
//! Tested by `api_tests/tables/quotas.rs`: the texts name the region.

use meridian_control::table::{OnDemandMaximum, TableDefinition, Throughput};
use meridian_wire::ApiError;

use crate::tables::settings::Owner;

/// Units per second of an account (AWS: Service quotas, default).
pub const ACCOUNT_UNITS: u64 = 80_000;
/// Units per second of a table, or of an index (AWS: Service quotas, default).
pub const TABLE_UNITS: u64 = 40_000;

/// The requested throughput of a table or an index.
#[derive(Debug, Clone, Copy, Default)]
pub struct RequestedThroughput {
    /// `ProvisionedThroughput`.
    pub throughput: Option<Throughput>,
    /// `OnDemandThroughput`.
    pub on_demand: OnDemandMaximum,
    /// `WarmThroughput`.
    pub warm: Option<Throughput>,
}

/// Refuses a new table with more throughput than a table may have.
pub fn check_new(definition: &TableDefinition, region: &str) -> Result<(), ApiError> {
    let TableDefinition { throughput, on_demand, warm, .. } = definition;
    let table = RequestedThroughput { throughput: *throughput, on_demand: *on_demand, warm: *warm };
    check(&table, Owner::Table, region)?;
    definition.global_indexes.iter().try_for_each(|global_index| {
        let throughput = global_index.throughput;
        let on_demand = global_index.on_demand;
        let warm = global_index.warm;
        check(
            &RequestedThroughput { throughput, on_demand, warm },
            Owner::Index(&global_index.index.name),
            region,
        )
    })
}

/// Refuses throughput that exceeds the quota of a table or an index.
pub fn check(
    requested: &RequestedThroughput,
    owner: Owner<'_>,
    region: &str,
) -> Result<(), ApiError> {
    let is_over = |units: Option<u64>| units.filter(|units| *units > TABLE_UNITS);
    let (read, write) = read_and_write_units(requested.throughput);
    for (side, units) in [("Read", is_over(read)), ("Write", is_over(write))] {
        if let Some(units) = units {
            return Err(provisioned_quota_error(side, units, owner, region));
        }
    }
    let OnDemandMaximum { read_units, write_units } = requested.on_demand;
    let (warm_read, warm_write) = read_and_write_units(requested.warm);
    for (side, name, setting, units) in [
        ("Read", "MaxReadRequestUnits", "OnDemandThroughput", read_units),
        ("Write", "MaxWriteRequestUnits", "OnDemandThroughput", write_units),
        ("Read", "ReadUnitsPerSecond", "WarmThroughput", warm_read),
        ("Write", "WriteUnitsPerSecond", "WarmThroughput", warm_write),
    ] {
        if is_over(units).is_none() {
            continue;
        }
        let owner = match (owner, setting) {
            (Owner::Table, _) => "table".to_owned(),
            (Owner::Index(index), "OnDemandThroughput") => format!("index : {index}"),
            (Owner::Index(index), _) => format!("index {index}"),
        };
        return Err(ApiError::LimitExceeded(format!(
            "Subscriber limit exceeded: Requested {name} for {setting} for {owner} exceeds \
             TableMax{side}CapacityUnits of the account in region {region}"
        )));
    }
    Ok(())
}

fn read_and_write_units(throughput: Option<Throughput>) -> (Option<u64>, Option<u64>) {
    (throughput.map(|it| it.read_units), throughput.map(|it| it.write_units))
}

fn provisioned_quota_error(side: &str, units: u64, owner: Owner<'_>, region: &str) -> ApiError {
    let (index, kind) = match owner {
        Owner::Table => (String::new(), "table"),
        Owner::Index(index) => (format!(" for index {index}"), "index"),
    };
    ApiError::LimitExceeded(format!(
        "The requested {side}CapacityUnits{index}, {units}, is above the per {kind} maximum for the \
         account in {region}. Per {kind} maximum: {TABLE_UNITS}. Refer to the Amazon DynamoDB \
         Developer Guide for current limits and how to request higher limits."
    ))
}
