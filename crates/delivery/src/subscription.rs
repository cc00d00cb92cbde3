//! A common representation of the triggers and the Kinesis destination that a region serves for a table.

use meridian_base::Position;
use meridian_control::global::{GlobalState, Trigger, TriggerSettings};
use meridian_control::region::{
    Backlog, KinesisDestination, KinesisStatus, RegionState, TableRecord,
};
use meridian_partition::{CheckpointKey, Consumer, Marks, PartitionSpec, ReadLimits, Subscriber};
use meridian_replica::partitions::hosting::HostedPartition;

/// The name of a table's Kinesis destination in the status and in metrics. No trigger can have it.
pub const KINESIS: &str = "kinesis";
/// The name under which workers report to the task board.
pub(super) const TASK: &str = "deliver to";
/// The limit of PutRecords.
const KINESIS_RECORDS_MAX: u32 = 500;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Subscription {
    pub key: CheckpointKey,
    pub name: String,
    pub table: String,
    /// The commit time from which changes are delivered.
    pub since_ms: u64,
    /// Whether only the writes that originate in this region are delivered.
    pub skips_replicated: bool,
    pub kinesis: Option<KinesisDestination>,
    pub settings: TriggerSettings,
    /// Set if the subscription only delivers the remaining changes that its table received under a former name.
    pub backlog: Option<Backlog>,
    /// Whether the subscription must first finish the backlog of the table that previously had this name.
    pub awaits_earlier_backlog: bool,
}

impl Subscription {
    /// The id of its trigger; `None` for a Kinesis destination.
    pub fn trigger(&self) -> Option<u64> {
        match self.key.subscriber {
            Subscriber::Trigger(id) => Some(id),
            Subscriber::Kinesis(_) => None,
        }
    }

    fn of_trigger(state: &RegionState, name: &str, trigger: &Trigger) -> Option<Subscription> {
        let source = &trigger.source;
        let region = state.region()?.number;
        source.region.as_ref().is_none_or(|it| it == state.name()).then(|| Subscription {
            key: CheckpointKey { region, subscriber: Subscriber::Trigger(trigger.id) },
            name: name.to_owned(),
            table: source.table.clone(),
            since_ms: source.since_ms,
            skips_replicated: source.region.is_none(),
            kinesis: None,
            settings: trigger.settings.clone(),
            backlog: None,
            awaits_earlier_backlog: false,
        })
    }

    fn of_kinesis(
        state: &RegionState,
        table: &str,
        kinesis: Option<&KinesisDestination>,
    ) -> Option<Subscription> {
        let kinesis = kinesis.filter(|it| it.status != KinesisStatus::Enabling)?;
        Some(Subscription {
            key: CheckpointKey {
                region: state.region()?.number,
                subscriber: Subscriber::Kinesis(kinesis.id),
            },
            name: KINESIS.to_owned(),
            table: table.to_owned(),
            backlog: None,
            awaits_earlier_backlog: false,
            since_ms: kinesis.since_ms,
            skips_replicated: false,
            kinesis: Some(kinesis.clone()),
            settings: TriggerSettings {
                destination: kinesis.stream_arn.clone(),
                batch_size: KINESIS_RECORDS_MAX,
                ..TriggerSettings::default()
            },
        })
    }

    pub fn labels(&self) -> [(&'static str, String); 2] {
        [("table", self.table.clone()), ("trigger", self.name.clone())]
    }

    pub fn of_region(global: &GlobalState, state: &RegionState) -> Vec<Subscription> {
        let triggers = global
            .triggers()
            .iter()
            .filter_map(|(name, it)| Subscription::of_trigger(state, name, it));
        triggers
            .chain(state.tables().values().filter_map(|it| {
                Subscription::of_kinesis(state, &it.name, it.enabled_kinesis_destination())
            }))
            .collect()
    }

    /// The subscriptions of a partition. There are none while the partition retains no changes.
    pub fn of_partition(
        global: &GlobalState,
        state: &RegionState,
        spec: &PartitionSpec,
        marks: &Marks,
    ) -> Vec<Subscription> {
        let table =
            marks.cursors.get(&Consumer::Stream).and_then(|_| state.table_by_id(spec.table));
        table.map_or_else(Vec::new, |table| Subscription::of_table(global, state, table))
    }

    /// The subscriptions to a table's current name, and those to its former name that still have a backlog in it.
    pub fn of_table(
        global: &GlobalState,
        state: &RegionState,
        table: &TableRecord,
    ) -> Vec<Subscription> {
        let mut all =
            Subscription::of_name(global, state, &table.name, table.enabled_kinesis_destination());
        if let Some(backlog) = state.backlogs().get(&table.id) {
            let former =
                Subscription::of_name(global, state, &backlog.name, backlog.kinesis.as_ref());
            let owed = former.into_iter().filter(|it| backlog.is_pending_for(it.trigger()));
            all.extend(owed.map(|it| Subscription { backlog: Some(backlog.clone()), ..it }));
        }
        for it in &mut all {
            let start_ms = it.trigger().and_then(|id| table.trigger_starts.get(&id));
            it.since_ms = it.since_ms.max(start_ms.copied().unwrap_or(0));
            let end_ms = it.backlog.as_ref().map_or(u64::MAX, |own| own.end_ms);
            let mut earlier = state.backlogs().values().filter(|other| other.end_ms < end_ms);
            it.awaits_earlier_backlog =
                earlier.any(|other| other.name == it.table && other.is_pending_for(it.trigger()));
        }
        all
    }

    pub fn of_name(
        global: &GlobalState,
        state: &RegionState,
        table: &str,
        kinesis: Option<&KinesisDestination>,
    ) -> Vec<Subscription> {
        let triggers = global.triggers().iter().filter(|(_, it)| it.source.table == table);
        let triggers = triggers.filter_map(|(name, it)| Subscription::of_trigger(state, name, it));
        triggers.chain(Subscription::of_kinesis(state, table, kinesis)).collect()
    }

    /// The number of changes after the stored checkpoint, and the commit time of the first such change.
    pub fn undelivered_changes(
        &self,
        hosted: &HostedPartition,
        marks: &Marks,
        end: Position,
    ) -> Option<(u64, Option<u64>)> {
        let stored = marks.checkpoints.get(&self.key).map(|it| it.position).unwrap_or_default();
        let after = stored.max(*marks.cursors.get(&Consumer::Stream)?);
        let after = hosted.last_change_before(after, end, self.since_ms).ok()?;
        let count = self.last_position(hosted, after, end).ok()?.0.saturating_sub(after.0);
        let next =
            hosted.local_changes(after, ReadLimits { records: 1, bytes: 0 }).ok()?.records.pop();
        Some((count, next.map(|it| it.commit_ms).filter(|_| count > 0)))
    }

    /// The position of the last change that belongs to this subscription, in a change log from `trimmed_upto` to `end`.
    pub fn last_position(
        &self,
        hosted: &HostedPartition,
        trimmed_upto: Position,
        end: Position,
    ) -> Result<Position, String> {
        match &self.backlog {
            Some(backlog) => hosted
                .last_change_before(trimmed_upto, end, backlog.end_ms + 1)
                .map_err(|error| error.to_string()),
            None => Ok(end),
        }
    }
}

/// Whether a partition whose change log ends at `end` has nothing left to deliver, so that it may sleep or be removed.
pub fn is_delivered(
    global: &GlobalState,
    state: &RegionState,
    spec: &PartitionSpec,
    marks: &Marks,
    end: Position,
) -> bool {
    let all = Subscription::of_partition(global, state, spec, marks);
    // Only a leader can confirm the end of a backlog.
    !state.backlogs().contains_key(&spec.table)
        && all.iter().all(|it| marks.checkpoints.get(&it.key).is_some_and(|it| it.has_reached(end)))
}
