//! Stores the triggers of the cluster. Their positions are in the partitions.

use super::{CommandResult, Done, GlobalState, Refusal};
use crate::collections::shared::Shared;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const TRIGGERS_MAX: usize = 1000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trigger {
    /// The revision at which the trigger was created.
    pub id: u64,
    /// The revision of its last change.
    pub version: u64,
    pub source: TriggerSource,
    pub settings: TriggerSettings,
}

/// Which changes a trigger reads. This never changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TriggerSource {
    /// A name, so that the trigger outlasts a swap, a new table of that name and the rebuild of a region.
    pub table: String,
    /// The region that delivers its whole stream. If `None`, each region delivers the writes that originated in it.
    pub region: Option<String>,
    /// The first commit time that the trigger receives; 0 for the trim horizon.
    pub since_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TriggerSettings {
    pub destination: String,
    pub is_paused: bool,
    pub batch_size: u32,
    pub batch_window_ms: u64,
    /// Event patterns in JSON, of which a record must match one.
    pub filters: Vec<String>,
    pub reports_item_failures: bool,
    /// Whether a failed batch is split in two before it is retried.
    pub bisects: bool,
    pub retries_max: Option<u32>,
    pub record_age_ms_max: Option<u64>,
    pub failure_destination: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TriggerChange {
    Create(TriggerSource, TriggerSettings),
    Update { version: u64, settings: TriggerSettings },
    Delete { id: u64 },
}

impl GlobalState {
    pub fn triggers(&self) -> &BTreeMap<String, Shared<Trigger>> {
        &self.triggers
    }

    pub(super) fn change_trigger(&mut self, name: &str, change: &TriggerChange) -> CommandResult {
        let revision = self.revision();
        let is_full = self.triggers.len() >= TRIGGERS_MAX;
        match (change.clone(), self.triggers.get_mut(name)) {
            (TriggerChange::Create(..), None) if is_full => return Err(Refusal::LimitExceeded),
            (TriggerChange::Create(source, settings), None) => {
                let trigger = Trigger { id: revision, version: revision, source, settings };
                self.triggers.insert(name.to_owned(), Shared::new(trigger));
            }
            (TriggerChange::Update { version, settings }, Some(old)) if old.version == version => {
                old.version = revision;
                old.settings = settings;
            }
            (TriggerChange::Delete { id }, Some(old)) if old.id == id => {
                self.triggers.remove(name);
                self.retain_deliveries(|delivered| delivered.trigger != Some(id));
            }
            _ => return Err(Refusal::StaleTrigger),
        }
        Ok(Done::Changed)
    }
}
