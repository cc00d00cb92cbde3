//! What every long operation has: a kind, a way to stop it or a reason why there is none, and a measure of progress.

use meridian_admin::types::{Operation, OperationState};
use meridian_base::{BackupId, NodeId, TableId};
use meridian_control::global;
use meridian_control::global::operations::{Executor, Outcome};
use meridian_control::node::Lifecycle;
use meridian_control::region::{JobId, Mark, TableRecord};

macro_rules! kinds {
    ($($kind:ident = $verb:literal,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Kind { $($kind,)* }

        impl Kind {
            pub const ALL: &[Kind] = &[$(Kind::$kind,)*];

            /// The first part of an operation's id.
            pub fn verb(self) -> &'static str {
                match self { $(Kind::$kind => $verb,)* }
            }
        }
    };
}

kinds! {
    Evacuate = "evacuate",
    Failback = "failback",
    MoveTables = "move-tables",
    AddRegion = "add-region",
    RebuildRegion = "rebuild",
    RemoveRegion = "remove-region",
    AddNode = "add-node",
    Drain = "drain",
    RemoveNode = "remove-node",
    AddReplica = "add-replica",
    RemoveReplica = "remove-replica",
    Convert = "convert",
    AddIndex = "add-index",
    Split = "split",
    SplitTable = "split-table",
    Backup = "backup",
    CopyBackup = "copy-backup",
    Export = "export",
    Import = "import",
    BulkPut = "bulk-put",
    Rewind = "rewind",
    Restore = "restore",
    RebuildArchive = "rebuild-archive",
    VerifyBackup = "verify-backup",
    Drill = "drill",
    UndoDrill = "undo-drill",
}

/// How an operation is stopped.
pub(super) enum Cancellation {
    AbortEvacuation,
    End(Executor),
    Move(u64),
    Conversion(Box<TableRecord>),
    CancelDrain(NodeId),
    RemoveJoining(NodeId, Lifecycle),
    /// A command that takes effect only while the replica is being created.
    RemoveReplica(Box<global::Command>),
    /// A command that takes effect only in the present phase of the lease.
    Drill(Box<global::Command>),
    AbortIndex {
        table: TableId,
        index: TableId,
    },
    DeleteIndex {
        table: String,
        index: String,
    },
    DropTable(TableId),
    Backup(BackupId),
    Copy(BackupId, String),
    Export(JobId),
    Import(JobId),
    BulkPut(JobId),
    Rewind(JobId),
    RestoreJob(u64),
    TableSplit {
        table: TableId,
        number: u64,
    },
}

/// How the second part of a [`Mark`] is found.
pub(super) enum Measure {
    None,
    Items(TableId),
    Chunks(BackupId),
    /// The objects of a backup in a vault.
    Copied(BackupId, String),
    Steps(JobId),
}

/// What the deadline of an operation needs.
pub(super) struct Watch {
    /// Distinguishes the operation from others with its id.
    pub instance: u64,
    /// The first part of a [`Mark`].
    pub done: u64,
    pub measure: Measure,
    /// The table whose outages excuse a stall.
    pub table: Option<TableId>,
    /// Without this, a stall is only reported.
    pub gives_up: bool,
}

impl Watch {
    pub fn of_table(table: TableId, instance: u64, done: u64, measure: Measure) -> Watch {
        Watch { instance, done, measure, table: Some(table), gives_up: true }
    }

    /// Counts down instead of up.
    pub fn remaining(count: usize) -> u64 {
        u64::from(u32::MAX).saturating_sub(count as u64)
    }

    pub fn mark(&self, work: u64) -> Mark {
        (self.done, work)
    }
}

pub(super) struct Entry {
    pub kind: Kind,
    pub operation: Operation,
    /// While it runs, how it is stopped, or why it cannot be.
    pub cancellation: Result<Cancellation, String>,
    /// `None` if its executor has timeouts of its own, or another operation does the work.
    pub watch: Option<Watch>,
}

impl Entry {
    /// A running operation. `subject` is the last part of its id.
    pub fn new(
        kind: Kind,
        region: &str,
        subject: &str,
        progress: String,
        cancellation: Result<Cancellation, String>,
    ) -> Entry {
        let id = format!("{}/{region}/{subject}", kind.verb());
        let operation =
            Operation { id, region: region.to_owned(), progress, ..Operation::default() };
        Entry { kind, operation, cancellation, watch: None }
    }

    pub fn watched(self, watch: Watch) -> Entry {
        Entry { watch: Some(watch), ..self }
    }

    /// Adds the times, and the outcome if it has ended.
    pub fn timed(mut self, started_ms: u64, end: Option<(u64, Outcome)>) -> Entry {
        let (state, failure) = OperationState::of(end.as_ref());
        let progress = failure.unwrap_or(self.operation.progress);
        let (started_ms, ended_ms) = (Some(started_ms), end.map(|(at_ms, _)| at_ms));
        self.operation = Operation { state, progress, started_ms, ended_ms, ..self.operation };
        self
    }

    pub fn is_running(&self) -> bool {
        self.operation.state == OperationState::Running
    }

    /// The backup and the vault of a copy.
    pub fn copy(&self) -> Option<(BackupId, &str)> {
        let Measure::Copied(backup, vault) = &self.watch.as_ref()?.measure else { return None };
        Some((*backup, vault))
    }

    /// Whether a missed deadline ends it.
    pub fn is_given_up(&self) -> bool {
        self.cancellation.is_ok() && self.watch.as_ref().is_some_and(|watch| watch.gives_up)
    }
}

pub(super) fn no_return(reason: &str) -> Result<Cancellation, String> {
    Err(format!("it is past its point of no return: {reason}"))
}
