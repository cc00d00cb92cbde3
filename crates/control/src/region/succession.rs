//! Creates a table as the successor of another: a replica that was lost with its region, or a table of the same name.
//!
//! # Invariants
//!
//! - One log entry creates the table and gives it its settings, so it never serves without them.
//! - Inherited recovery begins when the replica is complete, so no restore point lacks items.
//!
//! Tested by `cluster_tests/regions/succession.rs` of `meridian-node`.

use super::{
    Command, CommandResult, Done, ExpectedPolicy, KinesisDestination, KinesisStatus, LocalChange,
    Precision, Recovery, RegionState, TableRecord,
};
use crate::table::ReplicaStatus;
use crate::table_settings::regional_settings::RegionalSettings;

impl RegionState {
    pub(super) fn create_successor(
        &mut self,
        command: &Command,
        settings: Option<&RegionalSettings>,
    ) -> CommandResult {
        let done = self.execute(command)?;
        let applied = self.applied.0;
        let region = self.name.clone();
        if let Done::Table(id) = done
            && let Ok(table) = self.table_mut(id)
        {
            table.succeeded_ms = Some(table.created_ms);
            if let Some(settings) = settings {
                table.inherit(settings, applied);
            }
            table.resume_recovery(&region);
        }
        Ok(done)
    }
}

impl TableRecord {
    /// Applies a predecessor's settings, except for the overrides and auto scaling, which the shared definition already
    /// has.
    fn inherit(&mut self, settings: &RegionalSettings, applied: u64) {
        let RegionalSettings {
            tags,
            policy,
            stream_policy,
            deletion_protection,
            recovery_days,
            insights,
            index_insights,
            kinesis,
            missing,
            name: _,
            overrides: _,
            scaling: _,
        } = settings.clone();
        let expected = ExpectedPolicy::Any;
        let mut changes = vec![LocalChange::Tag(tags)];
        changes.extend(policy.map(|text| LocalChange::SetPolicy { text, expected }));
        changes.extend(stream_policy.zip(self.stream_label()).map(|((former, text), label)| {
            LocalChange::SetStreamPolicy { text: text.replace(&former, &label), label, expected }
        }));
        changes.extend(insights.map(|mode| LocalChange::Insights(Some(mode))));
        let indexes = index_insights
            .into_iter()
            .filter(|(index, _)| self.definition.global_index(index).is_some());
        changes.extend(
            indexes.map(|(index, mode)| LocalChange::IndexInsights { index, mode: Some(mode) }),
        );
        for change in changes {
            // The predecessor has accepted each of these settings, so no change is refused.
            let _ = self.own.change(&change, self.created_ms);
        }
        self.definition.deletion_protection = deletion_protection;
        self.own.deferred_recovery_days = recovery_days;
        self.own.missing = missing;
        // The shared change log of a strong table still has what the predecessor has not delivered.
        let since_ms = if self.strong().is_some() { 0 } else { self.created_ms };
        if let Some((stream_arn, precision)) = kinesis {
            self.resume_kinesis(stream_arn, precision, applied, since_ms);
        }
    }

    pub(super) fn resume_kinesis(
        &mut self,
        stream_arn: String,
        precision: Option<Precision>,
        id: u64,
        since_ms: u64,
    ) {
        // An Active destination that cannot be reached is retried and reported, whereas one that is Enabling fails.
        let status = KinesisStatus::Active;
        self.own.kinesis = Some(KinesisDestination { id, stream_arn, precision, since_ms, status });
        self.streamless.clone_from(&self.partitions);
    }

    pub(super) fn resume_recovery(&mut self, region: &str) {
        let status = self.global.as_ref().and_then(|global| global.replicas.get(region));
        if status.is_none_or(|status| *status == ReplicaStatus::Active)
            && let Some(days) = self.own.deferred_recovery_days.take()
        {
            self.own.recovery = Some(Recovery { days, since_ms: self.created_ms });
        }
    }
}
