//! The admin calls that only a recovery from a vault or an archive needs. Each can be repeated.
//!
//! Tested by `tests/operations/backup/test_vault_recovery.py`.

use super::conversion::{begin, named_table, refusal, strong_record};
use crate::node::Node;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{
    KinesisPrecision, KinesisState, RecoverKinesisRequest, RecoverStrongRequest, RecoveredKinesis,
    RecoveredTable, RecoveredTables, RestoredCopy, RestoredHistory, StrongConversion,
};
use meridian_control::region::{
    Command, KinesisChange, KinesisDestination, KinesisStatus, Precision, TableRecord,
};
use meridian_control::rpo_limit::RpoLimit;
use meridian_replica::errors::admin_result;
use meridian_replication::global_tables::strong::OtherRegions;

pub(super) async fn tables(node: &Node) -> Result<RecoveredTables, AdminError> {
    let state = node.context.await_region_quorum().await?;
    let tables = state.tables().values().filter(|it| it.is_visible()).map(|table| RecoveredTable {
        name: table.name.clone(),
        is_ready: table.serves() && !state.is_incomplete(table),
        copy: copy_of(table),
        history: history_of(table),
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

fn history_of(table: &TableRecord) -> Option<RestoredHistory> {
    let source = &table.restore.as_ref().filter(|_| !table.is_scratch())?.source;
    let owner = source.owner.as_ref().filter(|_| source.backup.is_none())?;
    Some(RestoredHistory {
        cluster: owner.cluster.clone(),
        table_id: source.table.0,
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

/// Converts a table whose replicas the recovery configures itself.
pub(super) async fn make_strong(
    node: &Node,
    RecoverStrongRequest { table: name, replicas, witness, check_only }: RecoverStrongRequest,
) -> Result<StrongConversion, AdminError> {
    let global = node.replication.confirmed_state().await?;
    let state = node.context.await_region_quorum().await?;
    let table = named_table(&state, &name)?;
    if let Some(record) = strong_record(&global, &table)? {
        let is_complete = !record.snapshot().is_changing_consistency();
        return Ok(StrongConversion { is_complete, progress: None });
    }
    if check_only {
        return Err(refusal(&table, "is not becoming strong, or that was cancelled"));
    }
    begin(node, &[table], OtherRegions { replicas, witness }, Default::default()).await
}

pub(super) async fn change_kinesis(
    node: &Node,
    RecoverKinesisRequest { table: name, stream, enable }: RecoverKinesisRequest,
) -> Result<(), AdminError> {
    let state = node.context.await_region_quorum().await?;
    let table = state.tables().get(&name).filter(|it| it.is_visible());
    let table = table.ok_or_else(|| AdminError::table_not_found(&name))?;
    let stream_arn = stream.stream_arn;
    let precision = stream.precision.map(|precision| match precision {
        KinesisPrecision::Millisecond => Precision::Millisecond,
        KinesisPrecision::Microsecond => Precision::Microsecond,
    });
    let change = if enable && table.enabled_kinesis_destination().is_none() {
        KinesisChange::Enable { stream_arn, precision, at_ms: node.context.options.clock.now_ms() }
    } else if table.own.kinesis.is_none() {
        KinesisChange::Record { stream_arn, precision }
    } else {
        return Ok(());
    };
    admin_result(node.context.control.region(&Command::Kinesis { table: table.id, change }).await)
        .map(drop)
}
