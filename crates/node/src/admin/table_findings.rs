//! Lists what tables lack, such as a key or a setting of a lost region, and lets an operator accept a loss.

use crate::node::Node;
use meridian_access::ineffective_statements;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{
    PromoteRequest, Promoted, TableFinding, TableFindingKind, WaiveRequest, Waived,
};
use meridian_base::{TableId, is_ahead_of_clock};
use meridian_control::global::{Command, Expected, GlobalState};
use meridian_control::region::{self, LocalChange, RegionState, TableRecord};
use meridian_control::regional_settings::MissingSetting;
use meridian_control::table::ReplicaStatus;
use meridian_control::time::iso_label;
use meridian_replica::errors::{admin_result, unavailable_error};
use meridian_replica::partitions::table_keys::{KeyMismatch, key_mismatch};
use meridian_wire::arn::table_arn;
use std::collections::BTreeMap;

fn names(settings: impl IntoIterator<Item = MissingSetting>) -> Vec<String> {
    settings.into_iter().map(|setting| setting.name().to_owned()).collect()
}

pub(super) fn list(node: &Node, global: &GlobalState, state: &RegionState) -> Vec<TableFinding> {
    let mut findings = meridian_placement::deletions::stalled_deletions(&node.context);
    let mut add = |region: &str, table: &str, kind, settings| {
        findings.push(TableFinding {
            region: region.to_owned(),
            table: table.to_owned(),
            kind,
            settings,
        });
    };
    for (name, table) in global.tables() {
        let mut former = table.former_write_regions.iter();
        if let Some(region) =
            former.find(|it| global.routable_table(name, Some(it.as_str())).is_ok())
        {
            let present = Vec::from_iter(table.write_region.region.clone());
            add(region, name, TableFindingKind::DisplacedWriteRegion, present);
        }
        for region in global.stranded_backfills(table) {
            add(region, name, TableFindingKind::PartialReplica, Vec::new());
        }
    }
    for (name, table) in state.tables() {
        if table.retained.rpo_limit.is_some() {
            add(state.name(), name, TableFindingKind::SuspendedRpoLimit, Vec::new());
        }
        if !table.own.missing.is_empty() {
            let kind = match table.own.lacks_policy() {
                true => TableFindingKind::MissingPolicy,
                false => TableFindingKind::MissingSettings,
            };
            add(state.name(), name, kind, names(table.own.missing.iter().copied()));
        }
        for (kind, statements) in ineffective_policies(state.name(), table) {
            if !statements.is_empty() {
                add(state.name(), name, kind, statements);
            }
        }
        let uncopied = global.uncopied_settings(table, state.name());
        if !uncopied.is_empty() {
            add(state.name(), name, TableFindingKind::UncopiedSettings, names(uncopied));
        }
        match key_mismatch(&node.context, table).filter(|_| table.index_of.is_none()) {
            Some(KeyMismatch::Missing { name: key, nodes }) => {
                let lacks = nodes.iter().map(|id| format!("node {id} lacks the key {key}"));
                add(state.name(), name, TableFindingKind::MissingKey, lacks.collect());
            }
            Some(KeyMismatch::Unused { name: key }) => {
                let reason = format!("no node has the key {key}");
                add(state.name(), name, TableFindingKind::UnusedKey, vec![reason]);
            }
            // The key is unconfirmed if a node does not respond, which the status reports separately.
            Some(KeyMismatch::Unconfirmed) | None => {}
        }
    }
    for (table, newest_ms) in versions_ahead(node) {
        if let Some(table) = state.table_by_id(table).filter(|table| table.index_of.is_none()) {
            let time = format!("{}Z", iso_label(newest_ms));
            add(state.name(), &table.name, TableFindingKind::VersionsAhead, vec![time]);
        }
    }
    let now_ms = node.context.options.clock.now_ms();
    findings.extend(meridian_backup::completeness::results::findings(state, now_ms));
    findings
}

/// The statements of a table's policies that can never match, by the kind of their finding.
fn ineffective_policies(region: &str, table: &TableRecord) -> [(TableFindingKind, Vec<String>); 2] {
    let mut denies = Vec::new();
    let mut allows = Vec::new();
    for (stream, policy) in table.own.policies() {
        // Only the latest stream counts, because the earlier ones expire.
        if stream.is_some_and(|label| table.stream_label().as_deref() != Some(label)) {
            continue;
        }
        let owner = if stream.is_some() { "its stream's" } else { "its" };
        for it in ineffective_statements(&policy.text, &table_arn(region, &table.name), stream) {
            let list = if it.is_deny { &mut denies } else { &mut allows };
            list.push(format!("in {owner} resource policy, {}", it.description));
        }
    }
    [(TableFindingKind::IneffectiveDeny, denies), (TableFindingKind::IneffectiveAllow, allows)]
}

/// The newest timestamp of each table whose replicas on this node are ahead of the clock.
fn versions_ahead(node: &Node) -> BTreeMap<TableId, u64> {
    let awake = node.context.hosting.partitions().into_iter().map(|hosted| {
        let header = hosted.replica.header();
        (hosted.spec.table, header.last.ms().max(header.committed_ms))
    });
    let asleep = node.context.hosting.sleeping_partitions().into_iter();
    let asleep = asleep.map(|sleeping| (sleeping.spec.table, sleeping.newest.ms()));
    let now_ms = node.context.options.clock.now_ms();
    let mut tables = BTreeMap::new();
    for (table, newest_ms) in awake.chain(asleep) {
        if is_ahead_of_clock(newest_ms, now_ms) {
            let known = tables.entry(table).or_insert(newest_ms);
            *known = newest_ms.max(*known);
        }
    }
    tables
}

pub(super) async fn waive(
    node: &Node,
    WaiveRequest { table }: WaiveRequest,
) -> Result<Waived, AdminError> {
    let state = node
        .context
        .confirmed_region_state()
        .await
        .ok_or_else(|| unavailable_error("the region group has no quorum"))?;
    let record = state.tables().get(&table).ok_or_else(|| AdminError::table_not_found(&table))?;
    let settings = names(record.own.missing.iter().copied());
    if !settings.is_empty() {
        let name = table.clone();
        let at_ms = node.context.options.clock.now_ms();
        let waive = region::Command::ChangeOwn { name, change: LocalChange::Waive, at_ms };
        admin_result(node.context.control.region(&waive.only_for(record)).await)?;
        tracing::warn!(table, ?settings, "missing settings were waived");
    }
    Ok(Waived { region: node.context.options.region.clone(), table, settings })
}

/// Promotes all partial replicas together, so that they exchange the items that they have.
pub async fn promote(
    node: &Node,
    PromoteRequest { table: name }: PromoteRequest,
) -> Result<Promoted, AdminError> {
    let global = node.replication.confirmed_state().await?;
    let Some(table) = global.tables().get(&name) else {
        // A promoted table with one replica is regional.
        node.context.catalog().table(&name).ok_or_else(|| AdminError::table_not_found(&name))?;
        return Ok(Promoted { table: name, regions: Vec::new() });
    };
    let regions: Vec<String> = global.stranded_backfills(table).into_iter().cloned().collect();
    if regions.is_empty() {
        if table.replicas.values().any(|replica| replica.status == ReplicaStatus::Creating) {
            return Err(AdminError::Refused(format!(
                "table {name} still has a complete replica, so its backfill can finish; if that replica's region is \
                 lost, run `meridian admin region fail` first"
            )));
        }
        return Ok(Promoted { table: name, regions });
    }
    let at_ms = node.context.options.clock.now_ms();
    let activate = |region: &String| Command::ReplicaActive {
        name: name.clone(),
        region: region.clone(),
        at_ms,
    };
    // A failback must either prevent the promotion or find it complete.
    let epochs = global.regions().iter();
    let epochs = epochs.map(|(name, it)| Expected::Region { name: name.clone(), epoch: it.epoch });
    let expected = epochs.chain([global.table_version_precondition(&name)]).collect();
    let commands = regions.iter().map(activate).collect();
    admin_result(node.context.control.global(&Command::If { expected, commands }).await)?;
    tracing::warn!(table = name, ?regions, "partial replicas were promoted, and may lack items");
    Ok(Promoted { table: name, regions })
}
