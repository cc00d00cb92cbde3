//! Converts regional tables to strong tables together, and reverts them. Each call can be repeated.
//!
//! # Invariants
//!
//! - A call begins to change all of its tables or none.
//! - A new replica has the resource policy, tags and deletion protection of its table from its creation on.
//!
//! Tested by `cluster_tests/strong/filled.rs`.

use super::protection::{change_error, offered_settings};
use crate::node::Node;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{AddReplicaRequest, ConvertRequest, RevertRequest, StrongConversion};
use meridian_api::backend::ChangeError;
use meridian_base::{GroupId, TableId};
use meridian_control::global::{GlobalState, GlobalTable, Refusal, SettingsCommand};
use meridian_control::region::{RegionState, TableRecord};
use meridian_control::strong::{Phase, REGIONS, STRONG_TABLES_MAX};
use meridian_control::table::ReplicaStatus;
use meridian_replica::health::observe::{Scope, observe_region};
use meridian_replication::global_tables::conversions::Conversion;
use meridian_replication::global_tables::strong::OtherRegions;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) fn refusal(table: &TableRecord, reason: &str) -> AdminError {
    AdminError::Refused(format!("table {} {reason}", table.name))
}

pub(super) fn named_table(state: &RegionState, name: &str) -> Result<Arc<TableRecord>, AdminError> {
    let table = state.tables().get(name).filter(|table| table.is_visible());
    let table = table.ok_or_else(|| AdminError::table_not_found(name))?;
    Ok(Arc::new(TableRecord::clone(table)))
}

fn named_tables(
    state: &RegionState,
    names: &[String],
) -> Result<Vec<Arc<TableRecord>>, AdminError> {
    let names = BTreeSet::from_iter(names);
    if !(1..=STRONG_TABLES_MAX).contains(&names.len()) {
        let text = format!("`tables`: must name from 1 to {STRONG_TABLES_MAX} tables");
        return Err(AdminError::Invalid(text));
    }
    names.into_iter().map(|name| named_table(state, name)).collect()
}

/// The record of a table that is strong or becoming strong; `None` for a regional table.
pub(super) fn strong_record<'g>(
    global: &'g GlobalState,
    table: &TableRecord,
) -> Result<Option<&'g GlobalTable>, AdminError> {
    let Some(record) = global.tables().get(&table.name).filter(|it| it.table == table.id) else {
        return Ok(None);
    };
    match record.strong.as_ref().map(|it| &it.phase) {
        Some(Phase::Shared) => Ok(Some(record)),
        Some(_) => Err(refusal(table, "is becoming a regional table again")),
        None => {
            Err(refusal(table, "has asynchronous replicas; remove them with UpdateTable first"))
        }
    }
}

pub(super) async fn convert(
    node: &Node,
    request: ConvertRequest,
) -> Result<StrongConversion, AdminError> {
    let global = node.replication.confirmed_state().await?;
    let state = node.context.await_region_quorum().await?;
    let mut wanted = BTreeSet::from_iter(request.replicas.iter().map(String::as_str));
    wanted.insert(state.name());
    let mut regional = Vec::new();
    let mut unfinished = Vec::new();
    for table in named_tables(&state, &request.tables)? {
        let Some(record) = strong_record(&global, &table)? else {
            if request.check_only {
                return Err(refusal(&table, "is not becoming strong, or that was cancelled"));
            }
            regional.push(table);
            continue;
        };
        let witness = record.strong.as_ref().and_then(|it| it.witness.as_ref());
        let has_regions = record.replicas.keys().map(String::as_str).eq(wanted.iter().copied())
            && witness.map(|it| &it.region) == request.witness.as_ref();
        if !has_regions && !request.check_only {
            return Err(refusal(&table, "is strong in other regions; revert it first"));
        }
        if !record.snapshot().has_zero_rpo() || !table.has_zero_rpo() {
            unfinished.push(table);
        }
    }
    if regional.is_empty() {
        return Ok(progress(node, &state, &unfinished).await);
    }
    let mut offers: BTreeMap<TableId, Vec<SettingsCommand>> = BTreeMap::new();
    for table in &regional {
        for region in request.replicas.iter().cloned() {
            let addition = AddReplicaRequest { region, ..AddReplicaRequest::default() };
            let settings = Box::new(offered_settings(table, state.name(), &addition)?);
            let offer =
                SettingsCommand::Offer { table: table.id, region: addition.region, settings };
            offers.entry(table.id).or_default().push(offer);
        }
    }
    let others = OtherRegions { replicas: request.replicas, witness: request.witness };
    begin(node, &regional, others, offers).await
}

/// Begins to convert regional tables.
pub(super) async fn begin(
    node: &Node,
    tables: &[Arc<TableRecord>],
    others: OtherRegions,
    offers: BTreeMap<TableId, Vec<SettingsCommand>>,
) -> Result<StrongConversion, AdminError> {
    let global = node.context.control.global_state();
    let named = Vec::from_iter(others.replicas.iter().chain(&others.witness));
    let mut known = BTreeSet::from_iter(named.iter().copied());
    known.retain(|it| **it != node.context.options.region && global.regions().contains_key(*it));
    if named.len() + 1 != REGIONS || known.len() != named.len() {
        return Err(AdminError::Invalid(
            "`replicas` and `witness` must name two other regions of this cluster".to_owned(),
        ));
    }
    let reason = match node.replication.make_strong(tables, others, offers).await {
        Ok(()) => return Ok(StrongConversion::default()),
        Err(ChangeError::Global(Refusal::LimitExceeded)) => {
            format!("a cluster has at most {STRONG_TABLES_MAX} strong tables")
        }
        Err(ChangeError::Global(Refusal::TableExists { table })) => {
            match tables.iter().find(|it| it.id == table) {
                Some(table) => format!("table {} is still in other regions", table.name),
                None => "another region has a different table with one of these names; delete or rename it".to_owned(),
            }
        }
        Err(ChangeError::Global(Refusal::IllegalMove { from })) => {
            format!("one of the regions is {}; return it to service", from.name())
        }
        Err(error) => return Err(change_error(error)),
    };
    Err(AdminError::Refused(format!("nothing was converted, because {reason}")))
}

pub(super) async fn revert(
    node: &Node,
    request: RevertRequest,
) -> Result<StrongConversion, AdminError> {
    let global = node.replication.confirmed_state().await?;
    let state = node.context.await_region_quorum().await?;
    let mut shared = Vec::new();
    let mut unfinished = Vec::new();
    for table in named_tables(&state, &request.tables)? {
        if global.table_by_id(table.id).is_some() {
            return Err(refusal(&table, "is not strong; remove its replicas with UpdateTable"));
        }
        if node.replication.quorum_loss(&table).await.is_some() {
            let reason = "cannot be reverted, because a partition has permanently lost its majority: copy the items if \
                          a region can still read them, and delete the table with DeleteTable";
            return Err(refusal(&table, reason));
        }
        let strong = global.strong_table(table.id).and_then(|it| it.strong.as_ref());
        match strong.map(|it| &it.phase) {
            Some(Phase::Shared) if request.check_only => {
                return Err(refusal(&table, "is not becoming regional, or that was cancelled"));
            }
            Some(Phase::Shared) => shared.push(table),
            Some(phase) if phase.keeper() != Some(state.name()) => {
                return Err(refusal(&table, "is already leaving this region"));
            }
            _ if table.strong().is_some() => unfinished.push(table),
            _ => {}
        }
    }
    if shared.is_empty() {
        return Ok(progress(node, &state, &unfinished).await);
    }
    match node.replication.make_regional(&shared).await {
        Ok(()) => Ok(StrongConversion::default()),
        Err(ChangeError::Global(Refusal::Strong)) => Err(AdminError::Refused(
            "nothing was reverted, because one of the tables has begun to leave this region; see \
             `meridian admin operations`"
                .to_owned(),
        )),
        Err(ChangeError::Global(refusal @ Refusal::UnfinishedConversion { .. })) => {
            Err(AdminError::Refused(format!("nothing was reverted, because {refusal}")))
        }
        Err(error) => Err(change_error(error)),
    }
}

/// Counts the partitions of unfinished tables by the regions of their voters, which only their leaders know.
async fn progress(
    node: &Node,
    state: &RegionState,
    unfinished: &[Arc<TableRecord>],
) -> StrongConversion {
    let Some(first) = unfinished.first() else {
        return StrongConversion { is_complete: true, progress: None };
    };
    let is_blocked = |table: &&Arc<TableRecord>| {
        let mut statuses = table.global.iter().flat_map(|global| global.statuses());
        statuses.any(|(_, status)| status == ReplicaStatus::CreationFailed)
    };
    if let Some(blocked) = unfinished.iter().find(is_blocked) {
        let progress = Conversion::of(state, blocked).map(|it| it.progress);
        return StrongConversion { is_complete: false, progress };
    }
    let is_reversal = first.strong().is_some_and(|it| it.phase != Phase::Shared);
    let partitions = unfinished.iter().flat_map(|table| &table.partitions);
    let groups = Vec::from_iter(partitions.copied().map(GroupId::Partition));
    let seen = observe_region(&node.context, &Scope::Some(groups.clone())).await;
    let global = node.context.control.global_state();
    let wanted = if is_reversal { 1 } else { REGIONS };
    let done = groups.iter().filter_map(|id| seen.groups.get(id)).filter(|(_, group)| {
        let voters = group.all_voters();
        let regions = voters.iter().filter_map(|id| Some(&global.nodes().get(id)?.region));
        BTreeSet::from_iter(regions).len() == wanted
    });
    let place = if is_reversal { "only in this region" } else { "in all three regions" };
    let progress = format!("{} of {} partitions are {place}", done.count(), groups.len());
    StrongConversion { is_complete: false, progress: Some(progress) }
}
