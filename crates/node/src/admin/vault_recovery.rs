//! The admin calls that only `admin archive recover` needs. Each can be repeated.
//!
//! Tested by `tests/operations/backup/test_vault_recovery.py`.

use crate::node::Node;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{
    KinesisPrecision, KinesisState, RecoverKinesisRequest, RecoverStrongRequest, RecoveredKinesis,
    RecoveredTable, RecoveredTables, RestoredCopy, StrongConversion,
};
use meridian_api::backend::ChangeError;
use meridian_control::feature_level::Feature;
use meridian_control::region::{
    Command, KinesisChange, KinesisDestination, KinesisStatus, Precision, TableRecord,
};
use meridian_control::rpo_limit::RpoLimit;
use meridian_control::strong::{Phase, REGIONS};
use meridian_replica::errors::{refused, unavailable};
use std::collections::BTreeSet;

pub(super) async fn tables(node: &Node) -> Result<RecoveredTables, AdminError> {
    let state = node.await_region_quorum().await?;
    let tables = state.tables().values().filter(|it| it.is_visible()).map(|table| RecoveredTable {
        name: table.name.clone(),
        is_ready: table.serves() && !state.is_incomplete(table),
        copy: copy_of(table),
        rpo_limit_ms: table.rpo_limit().map(RpoLimit::ms),
        kinesis: table.own.kinesis.as_ref().map(destination),
    });
    Ok(RecoveredTables { region: state.name().to_owned(), tables: tables.collect() })
}

fn copy_of(table: &TableRecord) -> Option<RestoredCopy> {
    let source = &table.restore.as_ref().filter(|_| !table.is_scratch())?.source;
    let owner = source.owner.as_ref().filter(|it| it.vault.is_some())?;
    Some(RestoredCopy {
        cluster: owner.cluster.clone(),
        region: owner.region.clone(),
        backup: source.backup?.0,
        at_ms: source.at_ms,
    })
}

fn destination(kinesis: &KinesisDestination) -> RecoveredKinesis {
    let (state, error) = match &kinesis.status {
        KinesisStatus::Enabling => (KinesisState::Enabling, None),
        KinesisStatus::Active => (KinesisState::Active, None),
        KinesisStatus::Disabling => (KinesisState::Disabling, None),
        KinesisStatus::Disabled => (KinesisState::Disabled, None),
        KinesisStatus::EnableFailed(error) => (KinesisState::EnableFailed, Some(error.clone())),
    };
    RecoveredKinesis { stream_arn: kinesis.stream_arn.clone(), state, error }
}

/// Unlike `UpdateTable`, which follows DynamoDB, this accepts a table with items. The other regions receive them as snapshots.
pub(super) async fn make_strong(
    node: &Node,
    RecoverStrongRequest { table: name, replicas, witness, check_only }: RecoverStrongRequest,
) -> Result<StrongConversion, AdminError> {
    let global = node.replication.confirmed_state_with(Feature::VaultRecovery).await?;
    let state = node.await_region_quorum().await?;
    let table = state.tables().get(&name).ok_or_else(|| AdminError::no_table(&name))?;
    let refuse = |reason: &str| Err(AdminError::Refused(format!("table {name} {reason}")));
    if let Some(record) = global.tables().get(&name).filter(|it| it.table == table.id) {
        return match record.strong.as_ref().map(|it| &it.phase) {
            Some(Phase::Shared) => {
                Ok(StrongConversion { is_complete: !record.snapshot().is_changing_mode() })
            }
            Some(_) => refuse("is becoming a regional table again"),
            None => refuse("has asynchronous replicas; remove them with UpdateTable first"),
        };
    }
    if check_only {
        return refuse("is not becoming strong, or that was cancelled");
    }
    if copy_of(table).is_none() {
        return refuse("was not restored from a vault; use UpdateTable");
    }
    if table.definition.ttl.is_some() || !table.definition.local_indexes.is_empty() {
        return refuse("has time to live or a local index, which a strong table cannot have");
    }
    let others = Vec::from_iter(replicas.iter().chain(&witness));
    let mut known = BTreeSet::from_iter(others.iter().copied());
    known.retain(|it| **it != node.options.region && global.regions().contains_key(*it));
    if others.len() + 1 != REGIONS || known.len() != others.len() {
        return Err(AdminError::Invalid(
            "`replicas` and `witness` must name two other regions of this cluster".to_owned(),
        ));
    }
    match node.replication.make_strong(&name, replicas, witness).await {
        Ok(()) => Ok(StrongConversion { is_complete: false }),
        Err(error @ (ChangeError::Backend(_) | ChangeError::SilentThere(_))) => {
            Err(unavailable(error))
        }
        Err(error) => Err(AdminError::Refused(error.to_string())),
    }
}

pub(super) async fn change_kinesis(
    node: &Node,
    RecoverKinesisRequest { table: name, stream, enable }: RecoverKinesisRequest,
) -> Result<(), AdminError> {
    let allowed = node.feature_level().require(Feature::VaultRecovery);
    allowed.map_err(|error| AdminError::Refused(error.to_string()))?;
    let state = node.await_region_quorum().await?;
    let table = state.tables().get(&name).filter(|it| it.is_visible());
    let table = table.ok_or_else(|| AdminError::no_table(&name))?;
    let stream_arn = stream.stream_arn;
    let precision = stream.precision.map(|precision| match precision {
        KinesisPrecision::Millisecond => Precision::Millisecond,
        KinesisPrecision::Microsecond => Precision::Microsecond,
    });
    let change = if enable && table.live_kinesis().is_none() {
        KinesisChange::Enable { stream_arn, precision, at_ms: node.options.clock.now_ms() }
    } else if table.own.kinesis.is_none() {
        KinesisChange::Record { stream_arn, precision }
    } else {
        return Ok(());
    };
    refused(node.control.region(&Command::Kinesis { table: table.id, change }).await).map(drop)
}
