//! What one region has set on its replica of a table, in the form in which a successor inherits it.
//!
//! [`RegionalSettings::of`] names every field of a table, so a new setting does not compile until it is either
//! inherited or explicitly ignored.
//!
//! Tested by `global/tables/settings_copies/tests.rs`.

use crate::region::{
    InsightsMode, KinesisStatus, LocalSettings, Precision, TableRecord, TableSettings,
};
use crate::stored;
use crate::table::TableDefinition;
use crate::table_settings::replica_settings::{Dimension, ReplicaOverrides, Scaling};
use meridian_access::{ArnMapping, ResourceChange};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A setting that a replica's predecessor had, or may have had, and that was not carried over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MissingSetting {
    /// The resource policy of the table or its stream. The replica serves no requests without it.
    Policy,
    Tags,
    /// Point-in-time recovery, if the region has no archive.
    Recovery,
    /// The predecessor never copied its settings.
    Unknown,
}

impl MissingSetting {
    pub fn name(self) -> &'static str {
        match self {
            MissingSetting::Policy => "resource policy",
            MissingSetting::Tags => "tags",
            MissingSetting::Recovery => "point-in-time recovery",
            MissingSetting::Unknown => {
                "any resource policy, deletion protection, point-in-time recovery, tags or Kinesis destination"
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RegionalSettings {
    /// The name of the table, to which its Kinesis destination belongs.
    pub name: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    /// The label of the enabled stream, and its policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream_policy: Option<(String, String)>,
    #[serde(skip_serializing_if = "stored::is_default")]
    pub deletion_protection: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery_days: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub insights: Option<InsightsMode>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub index_insights: BTreeMap<String, InsightsMode>,
    /// The ARN of the stream, and the precision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kinesis: Option<(String, Option<Precision>)>,
    /// Includes the encryption key even if it equals the table's, which can change while the table has one replica.
    #[serde(skip_serializing_if = "stored::is_default")]
    pub overrides: ReplicaOverrides,
    /// The auto scaling of this region's reads, and of all regions' writes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scaling: Vec<(Dimension, Scaling)>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub missing: BTreeSet<MissingSetting>,
}

impl RegionalSettings {
    pub fn of(table: &TableRecord, region: &str) -> Self {
        let TableRecord {
            name,
            definition,
            own,
            // The global record has these. With one replica left, `retained` has the route.
            global: _,
            retained: _,
            // A successor has its own state and history.
            id: _,
            status: _,
            changing: _,
            created_ms: _,
            stream_ms: _,
            ttl_ms: _,
            pay_per_request_ms: _,
            throughput_raised_ms: _,
            throughput_lowered_ms: _,
            throughput_decreases: _,
            class_changed_ms: _,
            encryption_changed_ms: _,
            partitions: _,
            splits: _,
            indexes: _,
            streams: _,
            streamless: _,
            births_ms: _,
            index_of: _,
            restore: _,
            import: _,
            sharing: _,
            is_closing: _,
            requested_split: _,
            predecessor: _,
            succeeded_ms: _,
            trigger_starts: _,
            failed_sources: _,
            discards: _,
            archive_damage: _,
        } = table;
        let TableDefinition {
            deletion_protection,
            overrides,
            scaling,
            // All replicas share these, so a successor gets them from the survivors.
            attributes: _,
            key: _,
            local_indexes: _,
            global_indexes: _,
            billing: _,
            throughput: _,
            stream: _,
            class: _,
            on_demand: _,
            warm: _,
            encryption: _,
            ttl: _,
        } = definition;
        let LocalSettings {
            tags,
            policy,
            stream_policies,
            insights,
            index_insights,
            recovery,
            deferred_recovery_days,
            kinesis,
            missing,
            // Revisions derive from the time, so they also increase in a successor.
            last_revision: _,
        } = own;
        let stream = table.stream_label().filter(|_| definition.stream.is_some());
        let is_enabled = |status: &KinesisStatus| {
            matches!(status, KinesisStatus::Enabling | KinesisStatus::Active)
        };
        let is_own =
            |dimension: &Dimension| dimension.region.as_ref().is_none_or(|it| it == region);
        RegionalSettings {
            name: name.clone(),
            tags: tags.clone(),
            policy: policy.as_ref().map(|policy| policy.text.clone()),
            stream_policy: stream.and_then(|label| {
                let text = stream_policies.get(&label)?.text.clone();
                Some((label, text))
            }),
            deletion_protection: *deletion_protection,
            recovery_days: recovery.map(|it| it.days).or(*deferred_recovery_days),
            insights: insights.and_then(|it| it.mode),
            index_insights: index_insights
                .iter()
                .filter_map(|(index, it)| Some((index.clone(), it.mode?)))
                .collect(),
            kinesis: (kinesis.as_ref().filter(|it| is_enabled(&it.status)))
                .map(|it| (it.stream_arn.clone(), it.precision)),
            overrides: ReplicaOverrides {
                key: definition.key_in(region).map(str::to_owned),
                ..overrides.get(region).cloned().unwrap_or_default()
            },
            scaling: scaling.iter().filter(|(dimension, _)| is_own(dimension)).cloned().collect(),
            missing: missing.clone(),
        }
    }

    pub fn is_empty(&self) -> bool {
        *self == RegionalSettings { name: self.name.clone(), ..RegionalSettings::default() }
    }

    pub fn has_policy(&self) -> bool {
        self.policy.is_some()
            || self.stream_policy.is_some()
            || self.missing.contains(&MissingSetting::Policy)
    }

    /// A predecessor's settings with the protections of an offer. The offered policy replaces the predecessor's.
    pub(crate) fn strengthened_by(mut self, offer: &RegionalSettings) -> RegionalSettings {
        if offer.policy.is_some() || !self.has_policy() {
            // The policies refer to the table by this name.
            self.name.clone_from(&offer.name);
            self.policy.clone_from(&offer.policy);
            self.stream_policy.clone_from(&offer.stream_policy);
            self.missing.remove(&MissingSetting::Policy);
        }
        if self.tags.is_empty() {
            self.tags.clone_from(&offer.tags);
        }
        self.deletion_protection |= offer.deletion_protection;
        self.recovery_days = self.recovery_days.max(offer.recovery_days);
        self
    }

    /// Maps the policies to a successor with another ARN, and returns the changes. A policy that would become too large
    /// counts as missing.
    pub fn map_policies(&mut self, from: &str, to: &str) -> Vec<ResourceChange> {
        let mapping = ArnMapping { from, to };
        let mut changes = Vec::new();
        let of_stream = self.stream_policy.iter_mut().map(|(_, text)| text);
        for text in self.policy.iter_mut().chain(of_stream) {
            match mapping.map(text) {
                Ok(None) => {}
                Ok(Some(mapped)) => {
                    *text = mapped.text;
                    changes.extend(mapped.changes);
                }
                Err(_) => _ = self.missing.insert(MissingSetting::Policy),
            }
        }
        changes
    }

    pub(crate) fn bytes(&self) -> usize {
        stored::encode(self).len()
    }

    /// Reduces the settings until they fit into `bytes_max` or cannot shrink further. Tags are omitted before policies.
    pub(crate) fn reduced_to_fit(&self, bytes_max: usize) -> RegionalSettings {
        let mut reduced = self.clone();
        if reduced.bytes() > bytes_max && !std::mem::take(&mut reduced.tags).is_empty() {
            reduced.missing.insert(MissingSetting::Tags);
        }
        if reduced.bytes() > bytes_max && reduced.has_policy() {
            reduced.policy = None;
            reduced.stream_policy = None;
            reduced.missing.insert(MissingSetting::Policy);
        }
        reduced
    }

    /// Restores the overrides and auto scaling of a region's new replica in the shared definition.
    pub(crate) fn restore_overrides(&self, definition: &mut TableDefinition, region: &str) {
        let unset =
            self.scaling.iter().filter(|(dimension, _)| definition.scaling_of(dimension).is_none());
        let settings = TableSettings {
            overrides: [(region.to_owned(), self.overrides.clone())].into(),
            scaling: unset
                .map(|(dimension, scaling)| (dimension.clone(), Some(scaling.clone())))
                .collect(),
            ..TableSettings::default()
        };
        definition.change_replicas(&settings);
    }
}
