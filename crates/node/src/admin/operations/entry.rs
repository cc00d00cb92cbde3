//! What every long operation has: a kind, a way to stop it or a reason why there is none, and a measure of progress.

use meridian_admin::types::{Operation, OperationState};
use meridian_base::{BackupId, NodeId, TableId};
use meridian_control::global;
use meridian_control::global::operations::{Executor, Outcome};
use meridian_control::node::Lifecycle;
use meridian_control::region::{JobId, ProgressMark, TableRecord};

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
    RemoveReplica {
        table: String,
        /// Takes effect only while the replica is being created.
        command: Box<global::Command>,
    },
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

/// How the work in progress, which is the second part of a [`ProgressMark`], is measured.
pub(super) enum Measure {
    None,
    Items(TableId),
    Chunks(BackupId),
    /// The objects of a backup in a vault.
    Copied(BackupId, String),
    Steps(JobId),
}

/// The information that is needed to detect a stall of an operation.
pub(super) struct StallWatch {
    /// Distinguishes the operation from others with the same id.
    pub instance: u64,
    /// The completed work, which is the first part of a [`ProgressMark`].
    pub done: u64,
    pub measure: Measure,
    /// The table during whose outages a stall does not count towards the deadline.
    pub table: Option<TableId>,
    /// Whether a missed deadline aborts the operation. Otherwise, a stall is only reported.
    pub aborts_at_deadline: bool,
}

impl StallWatch {
    pub fn of_table(table: TableId, instance: u64, done: u64, measure: Measure) -> StallWatch {
        StallWatch { instance, done, measure, table: Some(table), aborts_at_deadline: true }
    }

    /// Converts a count of remaining work into a value that increases with progress.
    pub fn remaining(count: usize) -> u64 {
        u64::from(u32::MAX).saturating_sub(count as u64)
    }

    pub fn mark(&self, work: u64) -> ProgressMark {
        (self.done, work)
    }
}

pub(super) struct Entry {
    pub kind: Kind,
    pub operation: Operation,
    /// How the running operation can be stopped, or the reason why it cannot.
    pub cancellation: Result<Cancellation, String>,
    /// `None` if the operation's executor has its own timeouts, or another operation does the work.
    pub watch: Option<StallWatch>,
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

    pub fn with_watch(self, watch: StallWatch) -> Entry {
        Entry { watch: Some(watch), ..self }
    }

    /// Adds the start time, and the end time and the outcome if the operation has ended.
    pub fn with_times(mut self, started_ms: u64, end: Option<(u64, Outcome)>) -> Entry {
        let (state, failure) = OperationState::of(end.as_ref());
        let progress = failure.unwrap_or(self.operation.progress);
        let started_ms = Some(started_ms);
        let ended_ms = end.map(|(at_ms, _)| at_ms);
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

    /// Whether a missed deadline aborts the operation.
    pub fn is_aborted_at_deadline(&self) -> bool {
        self.cancellation.is_ok()
            && self.watch.as_ref().is_some_and(|watch| watch.aborts_at_deadline)
    }
}

pub(super) fn past_point_of_no_return(reason: &str) -> Result<Cancellation, String> {
    Err(format!("it is past its point of no return: {reason}"))
}
