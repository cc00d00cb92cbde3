//! Settings that belong to one region's copy of a table and never apply in another: tags, the
//! resource policy, Contributor Insights and point-in-time recovery.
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
use crate::table::TableStatus;
use crate::table_settings::regional_settings::MissingSetting;
use meridian_access::{Policy, PolicyError};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

/// The most tags of a table (AWS: service quotas).
pub const TAGS_MAX: usize = 50;

/// A resource policy.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ResourcePolicy {
    /// The document as the client sent it.
    pub text: String,
    /// The revision, which has 13 digits, as in AWS.
    pub revision: u64,
    /// Caches the parsed document.
    #[serde(skip)]
    parse_result: OnceLock<Result<Policy, PolicyError>>,
}

impl ResourcePolicy {
    fn new(text: String, revision: u64) -> Self {
        ResourcePolicy { text, revision, parse_result: OnceLock::new() }
    }

    /// The parsed policy. Parsing fails for a document that was stored before the current validation existed.
    pub fn parse(&self) -> Result<&Policy, &PolicyError> {
        self.parse_result.get_or_init(|| Policy::of_resource(&self.text)).as_ref()
    }
}

impl PartialEq for ResourcePolicy {
    fn eq(&self, other: &Self) -> bool {
        (&self.text, self.revision) == (&other.text, other.revision)
    }
}

impl Eq for ResourcePolicy {}

/// `ContributorInsightsMode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum InsightsMode {
    AccessedAndThrottledKeys,
    ThrottledKeys,
}

/// The Contributor Insights setting of a table or index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Insights {
    /// `None` while it is disabled.
    pub mode: Option<InsightsMode>,
    /// When the setting last changed, ms since the Unix epoch.
    pub changed_ms: u64,
    /// The previous mode, while it is disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_mode: Option<InsightsMode>,
}

impl Insights {
    /// The setting after a change to `mode`, where `None` disables it.
    fn after_change(
        before: Option<&Insights>,
        mode: Option<InsightsMode>,
        changed_ms: u64,
    ) -> Self {
        let last_mode = before.and_then(|before| before.mode.or(before.last_mode));
        Insights { mode, changed_ms, last_mode: last_mode.filter(|_| mode.is_none()) }
    }
}

/// The settings of point-in-time recovery while it is enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// How many days are kept.
    pub days: u32,
    /// When recovery was enabled, ms since the Unix epoch.
    pub since_ms: u64,
}

/// The settings of a table that apply in only one region.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LocalSettings {
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<ResourcePolicy>,
    /// The policies of its streams, by label.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stream_policies: BTreeMap<String, ResourcePolicy>,
    /// The revision of the last policy, even if that policy has been deleted.
    #[serde(default)]
    pub last_revision: u64,
    /// `None` if Contributor Insights was never configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub insights: Option<Insights>,
    /// The Contributor Insights settings of the global indexes, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub index_insights: BTreeMap<String, Insights>,
    /// Point-in-time recovery, while it is enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// The latest Kinesis destination, also after it was disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kinesis: Option<super::KinesisDestination>,
    /// The recovery that an inheriting replica turns on once it is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deferred_recovery_days: Option<u32>,
    /// The settings that the replica could not inherit, until an operator supplies or waives them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub missing: BTreeSet<MissingSetting>,
}

crate::stored::stored!(LocalSettings);

impl LocalSettings {
    /// The changes that apply the same settings to a new table. They omit stream policies, because the new table has
    /// different streams, and recovery, which is enabled once the table has its data.
    pub fn changes(&self) -> Vec<LocalChange> {
        let mut changes = Vec::new();
        if !self.tags.is_empty() {
            changes.push(LocalChange::Tag(self.tags.clone()));
        }
        if let Some(policy) = &self.policy {
            let text = policy.text.clone();
            let expected = ExpectedPolicy::Any;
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

    /// The policy of the table, and those of its streams with their labels.
    pub fn policies(&self) -> impl Iterator<Item = (Option<&str>, &ResourcePolicy)> {
        let of_streams = self.stream_policies.iter().map(|(label, it)| (Some(label.as_str()), it));
        self.policy.iter().map(|it| (None, it)).chain(of_streams)
    }

    /// Whether the replica could not inherit a policy, which might have denied any request.
    pub fn lacks_policy(&self) -> bool {
        self.missing.contains(&MissingSetting::Policy)
    }

    /// Whether the table, or one of its streams, has a policy.
    pub fn has_policies(&self) -> bool {
        self.policy.is_some() || !self.stream_policies.is_empty()
    }

    pub fn is_default(&self) -> bool {
        *self == LocalSettings::default()
    }
}

/// Which policy a change expects to find.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpectedPolicy {
    /// Any policy, or none.
    Any,
    /// No policy.
    Absent,
    /// The policy with this revision.
    Revision(u64),
}

/// A change of the [`LocalSettings`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LocalChange {
    /// Adds tags, or replaces their values.
    Tag(BTreeMap<String, String>),
    /// Removes tags, and ignores unknown keys.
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
    /// Like `DropPolicy`, for the policy of a stream.
    DropStreamPolicy {
        label: String,
        expected: ExpectedPolicy,
    },
    /// Removes the table's policy. A missing policy is an error only if a revision is expected.
    DropPolicy(ExpectedPolicy),
    /// Enables Contributor Insights in a mode, or disables it with `None`.
    Insights(Option<InsightsMode>),
    /// Like `Insights`, for a global index.
    IndexInsights {
        index: String,
        mode: Option<InsightsMode>,
    },
    /// Enables point-in-time recovery with a window in days, or changes that window. `None` disables recovery.
    Recovery(Option<u32>),
    /// Accepts that the missing settings are gone.
    Waive,
}

impl RegionState {
    pub(super) fn change_local_settings(
        &mut self,
        name: &str,
        change: &LocalChange,
        at_ms: u64,
    ) -> CommandResult {
        let table = self.tables.get_mut(name).ok_or(Refusal::TableNotFound)?;
        match table.status {
            TableStatus::Active | TableStatus::Updating => {}
            // Disabling recovery during the deletion cancels the table's system backup.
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
                self.check_expected_policy(None, *expected)?;
                self.policy = Some(self.next_policy(text, at_ms));
                self.missing.remove(&MissingSetting::Policy);
            }
            LocalChange::DropPolicy(expected) => {
                self.check_expected_policy(None, *expected)?;
                self.policy = None;
            }
            LocalChange::SetStreamPolicy { label, text, expected } => {
                self.check_expected_policy(Some(label), *expected)?;
                let policy = self.next_policy(text, at_ms);
                self.stream_policies.insert(label.clone(), policy);
            }
            LocalChange::DropStreamPolicy { label, expected } => {
                self.check_expected_policy(Some(label), *expected)?;
                self.stream_policies.remove(label);
            }
            LocalChange::Insights(mode) => {
                self.insights = Some(Insights::after_change(self.insights.as_ref(), *mode, at_ms));
            }
            LocalChange::IndexInsights { index, mode } => {
                let insights = Insights::after_change(self.index_insights.get(index), *mode, at_ms);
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

    /// Creates a policy with the next revision.
    fn next_policy(&mut self, text: &str, at_ms: u64) -> ResourcePolicy {
        let revision = at_ms.max(self.last_revision + 1);
        self.last_revision = revision;
        ResourcePolicy::new(text.to_owned(), revision)
    }

    fn check_expected_policy(
        &self,
        stream: Option<&str>,
        expected: ExpectedPolicy,
    ) -> Result<(), Refusal> {
        let found = self.policy_of(stream).map(|policy| policy.revision);
        let is_expected = match expected {
            ExpectedPolicy::Any => true,
            ExpectedPolicy::Absent => found.is_none(),
            ExpectedPolicy::Revision(revision) => found == Some(revision),
        };
        if is_expected { Ok(()) } else { Err(Refusal::OtherPolicy) }
    }
}
