//! The steps of a plan and the state of a table, each with the sentence that describes it.
//!
//! Tested by `tests.rs`.

use crate::types::{
    AddReplicaRequest, ConvertRequest, KeepRecoveryRequest, Objective, TableObjective,
};
use meridian_client::readable::{list, short_list};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "step", rename_all = "snake_case")]
pub enum Step {
    /// Its `tables` are only the ones to add.
    ExtendObjective(Objective),
    KeepRecovery {
        region: String,
        #[serde(flatten)]
        request: KeepRecoveryRequest,
    },
    AddReplica {
        /// The region whose settings the replica gets.
        source: String,
        has_policy: bool,
        #[serde(flatten)]
        request: AddReplicaRequest,
    },
    /// Converts tables together, and waits until all their regions have joined.
    MakeStrong {
        source: String,
        #[serde(flatten)]
        request: ConvertRequest,
    },
    /// Waits for a replica that is already being created, and then enables its recovery.
    FinishReplica {
        source: String,
        #[serde(flatten)]
        request: AddReplicaRequest,
    },
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::ExtendObjective(objective) => {
                let limits = TableObjective {
                    rto_ms_max: objective.rto_ms_max,
                    rpo_ms_max: objective.rpo_ms_max,
                };
                let tables = short_list(&objective.tables, 3);
                write!(f, "Set an objective of {} for {tables}", describe_limits(limits))
            }
            Step::KeepRecovery { region, request } => {
                write!(f, "Keep {} for {} in {region}", recovery(request.days), request.table)
            }
            Step::AddReplica { source, has_policy, request } => {
                write!(f, "Add a replica of {} in {}", request.table, request.region)?;
                let mut settings = Vec::new();
                if *has_policy {
                    settings.push(format!("the resource policy of {source}"));
                }
                if request.deletion_protection {
                    settings.push("deletion protection".to_owned());
                }
                settings.extend(request.recovery_days.map(recovery));
                if settings.is_empty() { Ok(()) } else { write!(f, ", with {}", list(&settings)) }
            }
            Step::MakeStrong { request, .. } if request.check_only => {
                write!(f, "Wait for the conversion of {}", short_list(&request.tables, 3))
            }
            Step::MakeStrong { source, request } => {
                let mut regions = vec![source];
                regions.extend(&request.replicas);
                write!(f, "Make {} strong in {}", short_list(&request.tables, 3), list(&regions))?;
                match &request.witness {
                    Some(witness) => write!(f, ", with the witness {witness}"),
                    None => Ok(()),
                }
            }
            Step::FinishReplica { request, .. } => {
                write!(f, "Wait for the replica of {} in {}", request.table, request.region)?;
                match request.recovery_days {
                    Some(days) => write!(f, ", and keep {} there", recovery(days)),
                    None => Ok(()),
                }
            }
        }
    }
}

/// The protection that a table has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct TableSummary {
    pub table: String,
    /// The regions that respond and have a complete copy.
    pub regions: Vec<String>,
    /// Whether the table is strong, and all its regions have joined.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_zero_rpo: bool,
    /// The days of point-in-time recovery, for the regions that have it.
    pub recovery_days: BTreeMap<String, u32>,
    pub objective: TableObjective,
}

impl fmt::Display for TableSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_single = self.regions.len() == 1;
        let place = if self.has_zero_rpo {
            "is strong in"
        } else if is_single {
            "has its only copy in"
        } else {
            "is in"
        };
        let periods = BTreeSet::from_iter(self.recovery_days.values().copied());
        let kept = match periods.first() {
            None => "no point-in-time recovery".to_owned(),
            Some(days) => {
                let bound = if periods.len() > 1 { "at least " } else { "" };
                let regions = if self.recovery_days.len() < self.regions.len() {
                    format!(" in {}", list(&Vec::from_iter(self.recovery_days.keys())))
                } else if is_single {
                    String::new()
                } else {
                    " in each".to_owned()
                };
                format!("{bound}{}{regions}", recovery(*days))
            }
        };
        write!(f, "{} {place} {}, with {kept}.", self.table, list(&self.regions))?;
        if self.objective == TableObjective::default() {
            return write!(f, " It has no objective.");
        }
        write!(f, " Its objective is {}.", describe_limits(self.objective))
    }
}

fn recovery(days: u32) -> String {
    let unit = if days == 1 { "day" } else { "days" };
    format!("{days} {unit} of point-in-time recovery")
}

/// A duration as a flag accepts it, such as `1m30s`.
pub(super) fn duration(ms: u64) -> String {
    humantime::format_duration(Duration::from_millis(ms)).to_string().replace(' ', "")
}

pub(super) fn describe_limits(limits: TableObjective) -> String {
    let rto = limits.rto_ms_max.map(|ms| format!("RTO {}", duration(ms)));
    let rpo = limits.rpo_ms_max.map(|ms| format!("RPO {}", duration(ms)));
    list(&Vec::from_iter(rto.into_iter().chain(rpo)))
}
