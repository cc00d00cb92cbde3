//! The triggers and the Kinesis destination that a region serves for a table, in one form.

use meridian_base::Position;
use meridian_control::global::{GlobalState, Trigger, TriggerSettings};
use meridian_control::region::{KinesisDestination, KinesisStatus, RegionState, TableRecord};
use meridian_partition::{CheckpointKey, Consumer, Marks, PartitionSpec, Subscriber};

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
}

impl Subscription {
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
        })
    }

    fn of_kinesis(state: &RegionState, table: &TableRecord) -> Option<Subscription> {
        let kinesis = table.live_kinesis().filter(|it| it.status != KinesisStatus::Enabling)?;
        Some(Subscription {
            key: CheckpointKey {
                region: state.region()?.number,
                subscriber: Subscriber::Kinesis(kinesis.id),
            },
            name: KINESIS.to_owned(),
            table: table.name.clone(),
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
            .chain(state.tables().values().filter_map(|it| Subscription::of_kinesis(state, it)))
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
        let Some(table) = table else { return Vec::new() };
        let triggers = global.triggers().iter().filter(|(_, it)| it.source.table == table.name);
        let triggers = triggers.filter_map(|(name, it)| Subscription::of_trigger(state, name, it));
        triggers.chain(Subscription::of_kinesis(state, table)).collect()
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
    all.iter().all(|it| marks.checkpoints.get(&it.key).is_some_and(|it| it.has_reached(end)))
}
