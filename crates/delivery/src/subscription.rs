//! The triggers and the Kinesis destination that a region serves for a table, in one form.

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
    pub since_ms: u64,
    pub skips_replicated: bool,
    pub kinesis: Option<KinesisDestination>,
    pub settings: TriggerSettings,
    /// Set if it only finishes what its table had under a former name.
    pub backlog: Option<Backlog>,
    /// Whether it must first finish the backlog of the table that had the name before.
    pub is_waiting: bool,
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
        let (source, region) = (&trigger.source, state.region()?.number);
        source.region.as_ref().is_none_or(|it| it == state.name()).then(|| Subscription {
            key: CheckpointKey { region, subscriber: Subscriber::Trigger(trigger.id) },
            name: name.to_owned(),
            table: source.table.clone(),
            since_ms: source.since_ms,
            skips_replicated: source.region.is_none(),
            kinesis: None,
            settings: trigger.settings.clone(),
            backlog: None,
            is_waiting: false,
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
            is_waiting: false,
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
            .chain(
                state
                    .tables()
                    .values()
                    .filter_map(|it| Subscription::of_kinesis(state, &it.name, it.live_kinesis())),
            )
            .collect()
    }

    /// A partition has none while it retains no changes.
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

    /// Those of its name, and those that it owes a backlog.
    pub fn of_table(
        global: &GlobalState,
        state: &RegionState,
        table: &TableRecord,
    ) -> Vec<Subscription> {
        let mut all = Subscription::of_name(global, state, &table.name, table.live_kinesis());
        if let Some(backlog) = state.backlogs().get(&table.id) {
            let former =
                Subscription::of_name(global, state, &backlog.name, backlog.kinesis.as_ref());
            let owed = former.into_iter().filter(|it| backlog.is_owed_to(it.trigger()));
            all.extend(owed.map(|it| Subscription { backlog: Some(backlog.clone()), ..it }));
        }
        for it in &mut all {
            let start_ms = it.trigger().and_then(|id| table.trigger_starts.get(&id));
            it.since_ms = it.since_ms.max(start_ms.copied().unwrap_or(0));
            let end_ms = it.backlog.as_ref().map_or(u64::MAX, |own| own.end_ms);
            let mut earlier = state.backlogs().values().filter(|other| other.end_ms < end_ms);
            it.is_waiting =
                earlier.any(|other| other.name == it.table && other.is_owed_to(it.trigger()));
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

    /// The number of changes after its stored checkpoint, and the commit time of the first.
    pub fn undelivered(
        &self,
        hosted: &HostedPartition,
        marks: &Marks,
        end: Position,
    ) -> Option<(u64, Option<u64>)> {
        let stored = marks.checkpoints.get(&self.key).map(|it| it.position).unwrap_or_default();
        let after = stored.max(*marks.cursors.get(&Consumer::Stream)?);
        let after = hosted.last_change_before(after, end, self.since_ms).ok()?;
        let count = self.end_in(hosted, after, end).ok()?.0.saturating_sub(after.0);
        let next =
            hosted.local_changes(after, ReadLimits { records: 1, bytes: 0 }).ok()?.records.pop();
        Some((count, next.map(|it| it.commit_ms).filter(|_| count > 0)))
    }

    /// The last change that belongs to it, in a change log with these bounds.
    pub fn end_in(
        &self,
        hosted: &HostedPartition,
        horizon: Position,
        end: Position,
    ) -> Result<Position, String> {
        match &self.backlog {
            Some(backlog) => hosted.last_change_before(horizon, end, backlog.end_ms + 1),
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
    // The end of a backlog is confirmed by a leader.
    !state.backlogs().contains_key(&spec.table)
        && all.iter().all(|it| marks.checkpoints.get(&it.key).is_some_and(|it| it.has_reached(end)))
}
