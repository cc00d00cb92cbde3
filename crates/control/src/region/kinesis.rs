//! The Kinesis destination of a table.
//!
//! # Invariants
//!
//! - A destination becomes Active only when every partition retains its changes.
//!
//! Tested by `cluster_tests/delivery/kinesis.rs` of `meridian-node`.

use super::{CommandResult, Done, Refusal, RegionState, TableRecord};
use meridian_base::TableId;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KinesisDestination {
    /// The log index at which the destination was enabled.
    pub id: u64,
    pub stream_arn: String,
    pub precision: Option<Precision>,
    /// The first commit time that the destination receives.
    pub since_ms: u64,
    pub status: KinesisStatus,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Precision {
    Millisecond,
    Microsecond,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KinesisStatus {
    Enabling,
    Active,
    /// Delivery continues for a moment, so that the last changes before the request arrive.
    Disabling,
    Disabled,
    EnableFailed(String),
}

/// A change that does not fit the destination's id or status is refused as [`Refusal::Stale`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KinesisChange {
    Enable {
        stream_arn: String,
        precision: Option<Precision>,
        at_ms: u64,
    },
    /// Records a disabled destination for a table that never had a destination.
    Record {
        stream_arn: String,
        precision: Option<Precision>,
    },
    SetPrecision {
        id: u64,
        precision: Precision,
    },
    SetStatus {
        id: u64,
        status: KinesisStatus,
    },
}

impl TableRecord {
    /// The destination, unless it is disabled or has failed.
    pub fn enabled_kinesis_destination(&self) -> Option<&KinesisDestination> {
        let has_ended = |status: &KinesisStatus| {
            matches!(status, KinesisStatus::Disabled | KinesisStatus::EnableFailed(_))
        };
        self.own.kinesis.as_ref().filter(|it| !has_ended(&it.status))
    }

    fn kinesis_mut(&mut self, id: u64) -> Result<&mut KinesisDestination, Refusal> {
        self.own.kinesis.as_mut().filter(|it| it.id == id).ok_or(Refusal::Stale)
    }
}

impl RegionState {
    pub(super) fn change_kinesis(
        &mut self,
        table: TableId,
        change: &KinesisChange,
    ) -> CommandResult {
        use KinesisStatus::{Active, Disabled, Disabling, EnableFailed, Enabling};
        let applied = self.applied.0;
        let table = self.table_mut(table)?;
        if !table.serves() {
            return Err(Refusal::InUse { status: table.status });
        }
        let has_stream = table.definition.stream.is_some();
        let is_retained = table.streamless.is_empty();
        match change.clone() {
            KinesisChange::Enable { .. } if table.enabled_kinesis_destination().is_some() => {
                return Err(Refusal::Stale);
            }
            KinesisChange::Enable { stream_arn, precision, at_ms: since_ms } => {
                table.own.kinesis = Some(KinesisDestination {
                    id: applied,
                    stream_arn,
                    precision,
                    since_ms,
                    status: Enabling,
                });
                if !has_stream {
                    table.streamless.clone_from(&table.partitions);
                }
            }
            KinesisChange::Record { .. } if table.own.kinesis.is_some() => {
                return Err(Refusal::Stale);
            }
            KinesisChange::Record { stream_arn, precision } => {
                table.own.kinesis = Some(KinesisDestination {
                    id: applied,
                    stream_arn,
                    precision,
                    since_ms: 0,
                    status: Disabled,
                });
            }
            KinesisChange::SetPrecision { id, precision } => {
                table.kinesis_mut(id)?.precision = Some(precision)
            }
            KinesisChange::SetStatus { id, status } => {
                let destination = table.kinesis_mut(id)?;
                match (&destination.status, &status) {
                    (Enabling, Active) if is_retained => {}
                    (Enabling, EnableFailed(_)) | (Active, Disabling) | (Disabling, Disabled) => {}
                    _ => return Err(Refusal::Stale),
                }
                destination.status = status;
                if !has_stream {
                    table.streamless.clear();
                }
            }
        }
        let done = Done::Table(table.id);
        if let KinesisChange::SetStatus { id, status: Disabled } = change {
            self.drop_kinesis_backlogs(*id);
        }
        Ok(done)
    }
}
