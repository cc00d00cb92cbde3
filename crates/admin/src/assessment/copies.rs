//! The condition of each copy of a table, and the protections that the copies have.

use crate::cluster_model::evidence::Table;
use crate::cluster_model::world::World;
use crate::types::{CopyCondition, Figure, ReplicaState, TableCopy};
use meridian_control::global::failover;
use std::collections::BTreeMap;

/// The copies of every table of this name, from the oldest region to the newest.
pub(super) fn of<'e>(world: &World<'e>, table: &Table<'e>) -> Vec<TableCopy> {
    let regions = world.region_names().into_iter().filter(|region| table.exists_in(region));
    regions.map(|region| copy_in(world, table, region)).collect()
}

fn copy_in<'e>(world: &World<'e>, table: &Table<'e>, region: &str) -> TableCopy {
    let without_lag = |condition, reason: &str| TableCopy {
        region: region.to_owned(),
        condition,
        lag_ms: Figure::unknown(reason),
    };
    let facts = table.copy_in(region);
    if !world.is_up(region) || facts.is_none() && table.unreachable_in.contains(region) {
        return without_lag(CopyCondition::Unreachable, "its region does not respond");
    }
    if !table.complete_copies(region).contains(&region) {
        return without_lag(CopyCondition::Incomplete, "it is being created or deleted");
    }
    let Some(facts) = facts else {
        return without_lag(CopyCondition::Unknown, "its region has not reported it");
    };
    if facts.lacks_quorum {
        return without_lag(CopyCondition::Unreachable, "a partition has no majority");
    }
    let origins = origins(table, region);
    let running = origins.iter().filter(|origin| world.is_up(origin));
    let lags = Vec::from_iter(running.map(|origin| table.lag_ms(origin, region)));
    let is_behind = lags.iter().any(|lag| lag.is_some() && !failover::is_current(*lag));
    let condition = if facts.lacks_policy {
        CopyCondition::Incomplete
    } else if is_behind || world.is_lost(region) {
        CopyCondition::Behind
    } else if lags.contains(&None) {
        CopyCondition::Unknown
    } else {
        CopyCondition::Current
    };
    let figures = origins.iter().map(|origin| match table.lag_ms(origin, region) {
        Some(value) if world.is_up(origin) => Figure::Measured { value },
        // The lag keeps growing after the origin's last write.
        Some(value) => Figure::AtMost { value },
        None => Figure::unknown(format!("{region} has not reported its lag behind {origin}")),
    });
    let lag_ms = figures.fold(Figure::measured(0), Figure::max);
    TableCopy { region: region.to_owned(), condition, lag_ms }
}

/// The other regions whose writes reach the copy in `region` only after they were acknowledged.
fn origins<'e>(table: &Table<'e>, region: &str) -> Vec<&'e str> {
    if table.global_in(region).is_none_or(|global| global.is_strong) {
        return Vec::new();
    }
    let mut origins = table.regions_with(ReplicaState::Active);
    origins.retain(|origin| *origin != region);
    origins
}

/// What protects the table. A setting counts only in a region that has reported it.
pub(super) fn protections(table: &Table<'_>, copies: &[TableCopy]) -> Vec<String> {
    let mut protections = Vec::new();
    let mut replicas = Vec::from_iter(copies);
    replicas.retain(|it| it.condition == CopyCondition::Current);
    replicas.retain(|it| table.global_in(&it.region).is_some());
    if let Some(global) = table.global.filter(|_| replicas.len() > 1) {
        let regions = Vec::from_iter(replicas.iter().map(|it| it.region.as_str())).join(", ");
        let kind = if global.is_strong { "strongly consistent" } else { "current" };
        protections.push(format!("{kind} replicas in {regions}"));
        protections.extend(global.rpo_limit_ms.map(|ms| format!("an RPO limit of {ms} ms")));
    }
    let mut settings: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (region, copy) in &table.copies {
        let plans = copy.plans.iter().map(|plan| format!("backup plan {plan}"));
        for setting in copy.protections.iter().cloned().chain(plans) {
            settings.entry(setting).or_default().push(region);
        }
    }
    for (setting, regions) in settings {
        protections.push(format!("{setting} in {}", regions.join(", ")));
    }
    if let Some(age_s) = table.copies.values().filter_map(|copy| copy.vault_copy_age_s).min() {
        protections.push(format!("a backup in a vault, as of {age_s} s ago"));
    }
    protections
}
