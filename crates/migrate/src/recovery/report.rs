//! The outcome of a recovery, as it is printed.

use meridian_admin::types::Archived;
use meridian_control::time::iso_label;
use serde_json::{Value, json};

pub struct Outcome {
    /// What was done, or would be, as the command prints it.
    pub document: Value,
    /// Why the recovery is incomplete.
    pub error: Option<anyhow::Error>,
}

/// The parts of the outcome for a whole cluster.
#[derive(Default)]
pub(crate) struct Report {
    pub tables: Vec<Value>,
    /// Triggers, Kinesis destinations, plans and objectives.
    pub activities: Vec<Value>,
    pub deleted: Vec<Value>,
    pub ambiguous: Vec<Value>,
    pub warnings: Vec<Value>,
    pub failed: Vec<Value>,
}

impl Report {
    pub fn warn(&mut self, subject: impl ToString, warning: impl ToString) {
        self.warnings.push(json!({"subject": subject.to_string(), "warning": warning.to_string()}));
    }

    pub fn fail(&mut self, subject: impl ToString, reason: impl ToString) {
        self.failed.push(json!({"subject": subject.to_string(), "why": reason.to_string()}));
    }
}

pub(crate) fn time(ms: u64) -> String {
    format!("{}Z", iso_label(ms))
}

/// The command that restores one copy in a vault, or else one history, on its own.
pub(crate) fn restore_command(entry: &Archived, vault: Option<&str>) -> String {
    let Archived { number, cluster, region, .. } = entry;
    let options = match vault {
        Some(vault) => format!("--backup --all-settings --vault {vault}"),
        None => "--all-settings".to_owned(),
    };
    format!(
        "meridian admin restore {number} NAME {options} --from-cluster {cluster} --from-region {region} --in REGION"
    )
}

pub(crate) fn table_count(tables: usize) -> String {
    if tables == 1 { "1 table".to_owned() } else { format!("{tables} tables") }
}
