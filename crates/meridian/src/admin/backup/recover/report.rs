//! The outcome of a recovery, as it is printed.

use meridian_admin::types::Archived;
use meridian_control::time::iso_label;
use serde_json::{Value, json};

#[derive(Default)]
pub(super) struct Report {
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

    pub fn fail(&mut self, subject: impl ToString, why: impl ToString) {
        self.failed.push(json!({"subject": subject.to_string(), "why": why.to_string()}));
    }
}

pub(super) fn time(ms: u64) -> String {
    format!("{}Z", iso_label(ms))
}

/// The command that restores one copy on its own.
pub(super) fn restore_command(copy: &Archived, vault: &str) -> String {
    format!(
        "meridian admin restore {} NAME --backup --all-settings --vault {vault} --from-cluster {} --from-region {} --in REGION",
        copy.number, copy.cluster, copy.region
    )
}
