//! Settings that belong to one region's copy of a table and never apply in another: tags, the
//! resource policy, the switch of Contributor Insights, point-in-time recovery.
//!
//! # Invariants
//!
//! - A table has at most [`TAGS_MAX`] tags.
//! - Each new policy has a higher revision than the one before, even if the policy was deleted in
//!   between.
//! - A rejected change has no effect.
//!
//! Tested by `region/tests.rs`.

use super::RegionState;
use super::command::{CommandResult, Done, Refusal};
use crate::regional_settings::MissingSetting;
use crate::table::TableStatus;
use meridian_access::{Policy, PolicyError};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

/// Most tags of a table (AWS: service quotas).
pub const TAGS_MAX: usize = 50;

/// A resource policy.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ResourcePolicy {
    /// The document, as it was given.
    pub text: String,
    /// Its revision; AWS makes them of 13 digits too.
    pub revision: u64,
    /// The document as it was read first, for the requests to come.
    #[serde(skip)]
    read: OnceLock<Result<Policy, PolicyError>>,
}

impl ResourcePolicy {
    fn new(text: String, revision: u64) -> Self {
        ResourcePolicy { text, revision, read: OnceLock::new() }
    }

    /// What it says; an error for one that was stored before it was checked as it is now.
    pub fn read(&self) -> Result<&Policy, &PolicyError> {
        self.read.get_or_init(|| Policy::of_resource(&self.text)).as_ref()
    }
}

impl PartialEq for ResourcePolicy {
    fn eq(&self, other: &Self) -> bool {
        (&self.text, self.revision) == (&other.text, other.revision)
    }
}

impl Eq for ResourcePolicy {}

/// What Contributor Insights would count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum InsightsMode {
    AccessedAndThrottledKeys,
    ThrottledKeys,
}

/// The switch of Contributor Insights.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Insights {
    /// The mode while it is on.
    pub mode: Option<InsightsMode>,
    /// When it was last switched, ms since the Unix epoch.
    pub changed_ms: u64,
    /// The mode that it had, while it is off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_mode: Option<InsightsMode>,
}

impl Insights {
    /// The switch after a change to this mode, or to none.
    fn switched(before: Option<&Insights>, mode: Option<InsightsMode>, changed_ms: u64) -> Self {
        let last_mode = before.and_then(|before| before.mode.or(before.last_mode));
        Insights { mode, changed_ms, last_mode: last_mode.filter(|_| mode.is_none()) }
    }
}

/// Point-in-time recovery as it is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// How many days are kept.
    pub days: u32,
    /// When it was turned on, ms since the Unix epoch.
    pub since_ms: u64,
}

/// All of them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LocalSettings {
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<ResourcePolicy>,
    /// The policies of its streams, by label.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stream_policies: BTreeMap<String, ResourcePolicy>,
    /// The revision of the last policy, also of one that is gone.
    #[serde(default)]
    pub last_revision: u64,
    /// The switch; none as long as nobody touched it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub insights: Option<Insights>,
    /// The switches of global indexes, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub index_insights: BTreeMap<String, Insights>,
    /// Point-in-time recovery, while it is on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// The latest Kinesis destination, also after it was disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kinesis: Option<super::KinesisDestination>,
    /// The recovery that an inheriting replica turns on once it is complete. Requires `Feature::Succession`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deferred_recovery_days: Option<u32>,
    /// What it has not inherited, until an operator supplies or waives it. Requires `Feature::Succession`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub missing: BTreeSet<MissingSetting>,
}

crate::stored::stored!(LocalSettings);

impl LocalSettings {
    /// The changes that give a new table the same settings; without those of streams, of which it has
    /// others, and recovery, which begins when there is something to recover.
    pub fn changes(&self) -> Vec<LocalChange> {
        let mut changes = Vec::new();
        if !self.tags.is_empty() {
            changes.push(LocalChange::Tag(self.tags.clone()));
        }
        if let Some(policy) = &self.policy {
            let (text, expected) = (policy.text.clone(), ExpectedPolicy::Any);
            changes.push(LocalChange::SetPolicy { text, expected });
        }
        changes.extend(self.insights.map(|switch| LocalChange::Insights(switch.mode)));
        changes.extend(self.index_insights.iter().map(|(index, switch)| {
            LocalChange::IndexInsights { index: index.clone(), mode: switch.mode }
        }));
        changes
    }

    /// The policy of the table, or of the stream of that label.
    pub fn policy_of(&self, stream: Option<&str>) -> Option<&ResourcePolicy> {
        match stream {
            None => self.policy.as_ref(),
            Some(label) => self.stream_policies.get(label),
        }
    }

    /// Whether it has not inherited a policy, so that any request might be one that the policy denied.
    pub fn lacks_policy(&self) -> bool {
        self.missing.contains(&MissingSetting::Policy)
    }

    /// Whether the table, or one of its streams, has a policy.
    pub fn has_policies(&self) -> bool {
        self.policy.is_some() || !self.stream_policies.is_empty()
    }

    /// True when nothing was ever set.
    pub fn is_default(&self) -> bool {
        *self == LocalSettings::default()
    }
}

/// Which policy a change expects to find.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpectedPolicy {
    /// Any or none.
    Any,
    /// None.
    Absent,
    /// The one of this revision.
    Revision(u64),
}

/// A change of one of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LocalChange {
    /// Adds tags, or gives them other values.
    Tag(BTreeMap<String, String>),
    /// Takes tags away; unknown ones are no error.
    Untag(Vec<String>),
    SetPolicy {
        text: String,
        expected: ExpectedPolicy,
    },
    /// Sets the policy of a stream.
    SetStreamPolicy {
        label: String,
        text: String,
        expected: ExpectedPolicy,
    },
    /// Takes the policy of a stream away, as that of the table.
    DropStreamPolicy {
        label: String,
        /// What is taken away.
        expected: ExpectedPolicy,
    },
    /// Takes the policy away; one that is not there is no error, unless a revision is expected.
    DropPolicy(ExpectedPolicy),
    /// Turns Contributor Insights on, or off.
    Insights(Option<InsightsMode>),
    /// Turns them on, or off, for a global index.
    IndexInsights {
        index: String,
        /// The mode, to turn them on.
        mode: Option<InsightsMode>,
    },
    /// Turns point-in-time recovery on, or changes the days that it keeps; none turns it off.
    Recovery(Option<u32>),
    /// Accepts that the missing settings are gone. Requires `Feature::Succession`.
    Waive,
}

impl RegionState {
    pub(super) fn change_own(
        &mut self,
        name: &str,
        change: &LocalChange,
        at_ms: u64,
    ) -> CommandResult {
        let table = self.tables.get_mut(name).ok_or(Refusal::TableNotFound)?;
        match table.status {
            TableStatus::Active | TableStatus::Updating => {}
            // Whoever turns recovery off meanwhile wants no backup of the table.
            TableStatus::Deleting if *change == LocalChange::Recovery(None) => {
                table.own.change(change, at_ms)?;
                let id = table.id;
                self.drop_deleted_backup(id);
                return Ok(Done::Table(id));
            }
            TableStatus::Creating | TableStatus::Deleting => {
                return Err(Refusal::InUse { status: table.status });
            }
        }
        if let LocalChange::IndexInsights { index, .. } = change {
            table.index(index).ok_or(Refusal::IndexNotFound)?;
        }
        table.own.change(change, at_ms)?;
        Ok(Done::Table(table.id))
    }
}

impl LocalSettings {
    pub(super) fn change(&mut self, change: &LocalChange, at_ms: u64) -> Result<(), Refusal> {
        match change {
            LocalChange::Tag(tags) => {
                let new = tags.keys().filter(|key| !self.tags.contains_key(*key)).count();
                if self.tags.len() + new > TAGS_MAX {
                    return Err(Refusal::TooManyTags);
                }
                self.tags.extend(tags.clone());
                self.missing.remove(&MissingSetting::Tags);
            }
            LocalChange::Untag(keys) => self.tags.retain(|key, _| !keys.contains(key)),
            LocalChange::SetPolicy { text, expected } => {
                self.expect(None, *expected)?;
                self.policy = Some(self.revised(text, at_ms));
                self.missing.remove(&MissingSetting::Policy);
            }
            LocalChange::DropPolicy(expected) => {
                self.expect(None, *expected)?;
                self.policy = None;
            }
            LocalChange::SetStreamPolicy { label, text, expected } => {
                self.expect(Some(label), *expected)?;
                let policy = self.revised(text, at_ms);
                self.stream_policies.insert(label.clone(), policy);
            }
            LocalChange::DropStreamPolicy { label, expected } => {
                self.expect(Some(label), *expected)?;
                self.stream_policies.remove(label);
            }
            LocalChange::Insights(mode) => {
                self.insights = Some(Insights::switched(self.insights.as_ref(), *mode, at_ms));
            }
            LocalChange::IndexInsights { index, mode } => {
                let insights = Insights::switched(self.index_insights.get(index), *mode, at_ms);
                self.index_insights.insert(index.clone(), insights);
            }
            LocalChange::Recovery(days) => {
                let since_ms = self.recovery.map_or(at_ms, |on| on.since_ms);
                self.recovery = days.map(|days| Recovery { days, since_ms });
                self.deferred_recovery_days = None;
                self.missing.remove(&MissingSetting::Recovery);
            }
            LocalChange::Waive => self.missing.clear(),
        }
        Ok(())
    }

    /// A policy of the next revision.
    fn revised(&mut self, text: &str, at_ms: u64) -> ResourcePolicy {
        let revision = at_ms.max(self.last_revision + 1);
        self.last_revision = revision;
        ResourcePolicy::new(text.to_owned(), revision)
    }

    fn expect(&self, stream: Option<&str>, expected: ExpectedPolicy) -> Result<(), Refusal> {
        let found = self.policy_of(stream).map(|policy| policy.revision);
        let fits = match expected {
            ExpectedPolicy::Any => true,
            ExpectedPolicy::Absent => found.is_none(),
            ExpectedPolicy::Revision(revision) => found == Some(revision),
        };
        if fits { Ok(()) } else { Err(Refusal::OtherPolicy) }
    }
}
