//! The replication status of a region's partitions towards the other regions, as reported by its
//! nodes.
//!
//! # Invariants
//!
//! - Every reported position is already applied here or acknowledged to this node.

use crate::context::Replication;
use crate::progress::ALL_TABLES;
use futures_util::future::join_all;
use meridian_base::codec::Reader as Decoder;
use meridian_base::{GroupId, NodeId, PartitionId, Received, RegionId, TableId, boxed};
use meridian_control::region::Stage;
use meridian_control::table::TableStatus;
use meridian_partition::logs::findings;
use meridian_partition::{Consumer, Marks, PartitionError, PartitionSpec};
use meridian_replica::messages::regions::StrongStatus;
use meridian_replica::messages::regions::{
    Findings, LeaderStatus, ParkedStatus, ReceivedStatus, RegionsAnswer, RegionsRequest,
    ReplicationStatus,
};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::Order;
use meridian_replica::refused::Refused;
use meridian_replica::sleep::closed_replicas::SleepingPartition;
use meridian_replica::sleep::liveness_round;
use meridian_storage::Engine;
use meridian_transport::{HANDOVERS, LIVENESS_ROUNDS};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

const DELAY_PER_PARTITION: Duration = Duration::from_micros(250);
/// How long one request of a peer keeps adding replicas, so that the response is in time.
const FILL_BUDGET: Duration = Duration::from_secs(3);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// A larger backlog of one partition could outlast the hold of a takeover.
const BACKLOG_CHANGES_MAX: u64 = 10_000;
/// Records in one answer.
const FINDINGS_MAX: usize = 2_000;

/// What all nodes of a region say together.
#[derive(Debug, Clone, Default)]
pub struct RegionReplicationStatus {
    /// How many nodes answered.
    pub answered: usize,
    /// The index of the region group's log that `partitions` reflects.
    applied: u64,
    /// The revision of the global state that the catalog had followed then, and the tables that it was deleting.
    pub followed: u64,
    pub deleting: Vec<TableId>,
    /// The region's partitions, with their tables.
    pub partitions: BTreeMap<PartitionId, TableId>,
    /// The retired parents, with their tables.
    pub retired: BTreeMap<PartitionId, TableId>,
    /// What the leaders of both say.
    pub led: BTreeMap<PartitionId, LeaderStatus>,
    /// The replicas of strong partitions on the nodes that answered.
    pub strong: Vec<StrongStatus>,
    /// The changes of other regions that it cannot merge yet.
    pub parked: Vec<ParkedStatus>,
    heard: BTreeMap<(TableId, RegionId, PartitionId), (Received, u64)>,
}

impl RegionReplicationStatus {
    fn of(answers: Vec<ReplicationStatus>) -> Self {
        let mut whole = RegionReplicationStatus { answered: answers.len(), ..Self::default() };
        let newest = answers.iter().max_by_key(|replication_status| replication_status.applied);
        if let Some(newest) = newest {
            whole.applied = newest.applied;
            whole.followed = newest.followed.unwrap_or(0);
            whole.deleting = newest.deleting.iter().copied().map(TableId).collect();
            let ids = |list: &[(u64, u64)]| {
                list.iter().map(|(p, t)| (PartitionId(*p), TableId(*t))).collect()
            };
            (whole.partitions, whole.retired) = (ids(&newest.partitions), ids(&newest.retired));
        }
        for replication_status in answers {
            whole.strong.extend(replication_status.strong);
            whole.parked.extend(replication_status.parked);
            for led in replication_status.led {
                let known = whole.led.get(&led.partition());
                // Two nodes may both believe that they lead. The later term wins.
                if known.is_none_or(|known| known.term < led.term) {
                    whole.led.insert(led.partition(), led);
                }
            }
            replication_status.heard.iter().for_each(|heard| whole.hear(heard));
        }
        whole
    }

    fn hear(&mut self, heard: &ReceivedStatus) {
        let Ok(received) = Received::decode(&mut Decoder::new(&heard.received)) else { return };
        let id = (TableId(heard.table), received.region, received.partition);
        let known = self.heard.get(&id);
        if known.is_none_or(|(known, _)| known.closed <= received.closed) {
            self.heard.insert(id, (received, heard.silent_ms));
        }
    }

    /// What the region heard of a table's partitions elsewhere.
    pub fn received_of(&self, table: TableId) -> Vec<Received> {
        let from = self.heard.range((table, RegionId::default(), PartitionId(0))..);
        let of_table = from.take_while(|((known, ..), _)| *known == table);
        of_table.map(|(_, (received, _))| received.clone()).collect()
    }

    /// The longest delay of the parked changes that a region sends to a table.
    pub fn parked_delay_ms(&self, table: TableId, origin: u16) -> Option<u64> {
        let parked = self.parked.iter().filter(|it| it.table == table.0 && it.origin == origin);
        parked.map(|it| it.delay_ms).max()
    }

    /// Whether the leaders of a table, over its whole key space, have completed the backfill of a region and sent it
    /// most of what was written meanwhile.
    pub fn has_backfilled(&self, table: TableId, region: u16) -> bool {
        let mut partitions = self.partitions.iter().filter(|(_, of)| **of == table).peekable();
        let is_done = |led: &LeaderStatus| {
            let backlog = led.acked.get(&region).map(|acked| led.position.saturating_sub(*acked));
            !led.is_sealed && backlog.is_some_and(|changes| changes <= BACKLOG_CHANGES_MAX)
        };
        partitions.peek().is_some()
            && partitions.all(|(id, _)| self.led.get(id).is_some_and(is_done))
    }

    /// The extra delay before the region is polled again, because each response lists all
    /// partitions.
    pub fn extra_delay(&self) -> Duration {
        DELAY_PER_PARTITION * u32::try_from(self.partitions.len()).unwrap_or(u32::MAX)
    }

    /// The tables and origin regions that it heard of.
    pub fn origins(&self) -> std::collections::BTreeSet<(TableId, u16)> {
        self.heard.keys().map(|(table, region, _)| (*table, region.number)).collect()
    }
}

impl Replication {
    /// Asks a node about regions; this one too.
    pub async fn ask_regions(
        &self,
        to: NodeId,
        request: &RegionsRequest,
    ) -> Result<RegionsAnswer, String> {
        if to == self.id() {
            return self.answer_regions(request.clone()).await;
        }
        self.call_regions(to, request).await
    }

    /// Answers a question about regions.
    #[boxed]
    pub async fn answer_regions(&self, request: RegionsRequest) -> Result<RegionsAnswer, String> {
        match request {
            RegionsRequest::GlobalIndex => {
                Ok(match self.confirmed(self.hosting.global()).await? {
                    true => RegionsAnswer::Index(self.control.global_state().revision()),
                    false => RegionsAnswer::NotHere,
                })
            }
            RegionsRequest::RegionIndex => {
                Ok(match self.confirmed(self.hosting.group(GroupId::Region)).await? {
                    true => RegionsAnswer::Index(self.control.region_state().applied().0),
                    false => RegionsAnswer::NotHere,
                })
            }
            RegionsRequest::Execution { tag } => Ok(self
                .regions
                .executions
                .progress(tag)
                .map_or(RegionsAnswer::NotHere, RegionsAnswer::Progress)),
            RegionsRequest::Fill { region, tables } => {
                let fill = self.fill(&region, tables, Some(FILL_BUDGET)).await;
                fill.map(RegionsAnswer::Fill).map_err(|error| error.to_string())
            }
            RegionsRequest::Currency { region } => {
                // A node that has just resumed from a pause has nothing to report.
                let report =
                    self.items.currency.recent().and(self.regions.currency.report(&region));
                Ok(report.map_or(RegionsAnswer::NotHere, RegionsAnswer::Currency))
            }
            RegionsRequest::Clock => Ok(RegionsAnswer::Clock(self.clock.wall_ms())),
            RegionsRequest::ReplicationStatus => {
                Ok(RegionsAnswer::ReplicationStatus(Box::new(self.replication_status(&ALL_TABLES))))
            }
            RegionsRequest::ReplicationStatusOf { first, last } => {
                let status = self.replication_status(&(TableId(first)..=TableId(last.max(first))));
                Ok(RegionsAnswer::ReplicationStatus(Box::new(status)))
            }
            RegionsRequest::Fence { region, epoch } => {
                let status = Box::pin(self.fence(&region, epoch)).await?;
                Ok(RegionsAnswer::ReplicationStatus(Box::new(status)))
            }
            RegionsRequest::FenceTables { tables, epoch, target } => {
                let epochs = tables.into_iter().map(|table| (table, epoch)).collect();
                let status = Box::pin(self.fence_tables(&epochs, &target)).await?;
                Ok(RegionsAnswer::ReplicationStatus(Box::new(status)))
            }
            RegionsRequest::FenceEpochs { epochs, target } => {
                let status = Box::pin(self.fence_tables(&epochs, &target)).await?;
                Ok(RegionsAnswer::ReplicationStatus(Box::new(status)))
            }
            RegionsRequest::Merged => {
                Ok(RegionsAnswer::ReplicationStatus(Box::new(Box::pin(self.merged()).await?)))
            }
            RegionsRequest::Sleepers { known } => Ok(liveness_round::answer(self, known)),
            RegionsRequest::Roster { node, region, update } => {
                let region = RegionId::from_u32(region);
                self.regions.check_incarnation(region)?;
                let paused = self.regions.pauses.paused_tables(region.number);
                let left = self.regions.rosters.update(NodeId(node), region, update, &paused);
                self.remember(left.ok_or("the preceding update did not arrive")?);
                let renews = self.peers.protocol(NodeId(node)) >= Some(HANDOVERS)
                    && !self.regions.withholds_renewal(region.number);
                let paused = paused.iter().map(|table| table.0).collect();
                Ok(if renews {
                    RegionsAnswer::RosterAcknowledged { paused }
                } else {
                    RegionsAnswer::Done
                })
            }
            RegionsRequest::Received { partition, received } => {
                let received = Received::decode(&mut Decoder::new(&received));
                self.note(PartitionId(partition), received.map_err(|e| e.to_string())?).await
            }
            RegionsRequest::Findings { partition, which, from } => {
                // A rewind relies on these being complete.
                if matches!(which, Findings::Missed) {
                    let Some(hosted) = self.hosting.wake(PartitionId(partition)).await else {
                        return Ok(RegionsAnswer::NotHere);
                    };
                    let caught_up = hosted.group.catch_up(CATCH_UP_TIMEOUT).await;
                    caught_up.ok_or("its replica cannot catch up with the leader")?;
                }
                let Some(spec) = self.hosting.spec(PartitionId(partition)) else {
                    return Ok(RegionsAnswer::NotHere);
                };
                found(self.engine.as_ref(), &spec, which, from).map_err(|e| e.to_string())
            }
            RegionsRequest::Table { name } => Ok(self
                .table_here(&name)
                .await
                .map_or(RegionsAnswer::NotHere, RegionsAnswer::Table)),
            RegionsRequest::TableNames { tables } => {
                let names = tables.into_iter().map(|id| self.table_name(TableId(id)));
                Ok(RegionsAnswer::TableNames(names.collect()))
            }
            RegionsRequest::WasRemoved { node } => {
                let global = self.control.global_state();
                let known = global.nodes().get(&NodeId(node));
                Ok(RegionsAnswer::Removed(known.is_some_and(|known| known.state.is_removed())))
            }
            RegionsRequest::SealedMarks { partition } => {
                let marks =
                    self.hosting.marks(PartitionId(partition)).filter(|marks| marks.seal.is_some());
                Ok(marks
                    .map_or(RegionsAnswer::NotHere, |marks| RegionsAnswer::Marks(marks.encode())))
            }
            RegionsRequest::IsRegional { partition } => {
                Ok(match self.is_regional_here(PartitionId(partition)).await {
                    true => RegionsAnswer::Done,
                    false => RegionsAnswer::NotHere,
                })
            }
            RegionsRequest::Contents { partition } => {
                let contents = self.hosting.current_contents(PartitionId(partition)).await;
                Ok(contents.map_or(RegionsAnswer::NotHere, RegionsAnswer::Contents))
            }
        }
    }

    /// Notes an announcement. It wakes no replica: each that sleeps hears it, and has the next one asked.
    async fn note(&self, id: PartitionId, received: Received) -> Result<RegionsAnswer, String> {
        let Some(hosted) =
            self.hosting.partition(id).filter(|one| !one.sleep_state.is_falling_asleep())
        else {
            if let Some(sleeping) = self.hosting.sleeping_partition(id) {
                sleeping.hear(received);
            }
            return Ok(RegionsAnswer::NotHere);
        };
        match hosted.order(Order::Received(received)).await {
            Ok(_) => Ok(RegionsAnswer::Done),
            Err(Refused::NotLeader { .. }) => Ok(RegionsAnswer::NotHere),
            Err(refused) => Err(refused.to_string()),
        }
    }

    fn replication_status(&self, tables: &RangeInclusive<TableId>) -> ReplicationStatus {
        let heard = self.regions.heard(tables).into_iter().map(|heard| {
            let mut received = Vec::new();
            heard.received.encode(&mut received);
            let silent_ms = u64::try_from(heard.silent.as_millis()).unwrap_or(u64::MAX);
            ReceivedStatus { table: heard.table.0, received, silent_ms }
        });
        let led = |id| match self.hosting.partition(id) {
            Some(hosted) => self
                .led(&hosted)
                .map(|led| LeaderStatus { relayed: self.drained_relays(&hosted), ..led }),
            None => self.led_asleep(&*self.hosting.sleeping_partition(id)?),
        };
        let partitions = self.partition_status(tables, led);
        ReplicationStatus {
            heard: heard.collect(),
            strong: self.strong_status(tables),
            parked: self.parked_here(),
            ..partitions
        }
    }

    /// A status with only the partitions of this node's catalog, and what `led` reports for them.
    pub(crate) fn partition_status(
        &self,
        tables: &RangeInclusive<TableId>,
        mut led: impl FnMut(PartitionId) -> Option<LeaderStatus>,
    ) -> ReplicationStatus {
        let state = self.control.region_state();
        // Each region fills its own global indexes, and no client depends on a scratch table.
        let is_meant = |table: TableId| {
            tables.contains(&table)
                && state.table_by_id(table).is_none_or(|one| {
                    one.index_of.is_none()
                        && one.strong().is_none()
                        && (one.global.is_some() || !one.is_scratch())
                })
        };
        let partitions = || state.partitions().values().filter(|one| is_meant(one.table));
        let at_stage = |stages: &[Stage]| {
            partitions()
                .filter(|one| stages.contains(&one.stage))
                .map(|p| (p.id.0, p.table.0))
                .collect()
        };
        let deleting = state.tables().values().filter(|it| it.status == TableStatus::Deleting);
        ReplicationStatus {
            applied: state.applied().0,
            followed: state.is_fenced().then(|| state.followed()),
            deleting: deleting.filter(|_| state.is_fenced()).map(|it| it.id.0).collect(),
            partitions: at_stage(&[Stage::Active, Stage::Splitting]),
            retired: at_stage(&[Stage::Retired]),
            led: partitions().filter_map(|one| led(one.id)).collect(),
            ..ReplicationStatus::default()
        }
    }

    pub(crate) fn led(&self, hosted: &HostedPartition) -> Option<LeaderStatus> {
        let spec = &hosted.spec;
        let term = hosted.group.leading()?;
        // Before that it may lack what its predecessors acknowledged.
        self.regions.replication_progress.begun(spec.partition).filter(|begun| *begun == term)?;
        let (header, marks) = hosted.replica.state();
        let mut acked = cursors(&marks);
        let progress = self.regions.replication_progress.progress_of(spec.partition);
        for (region, progress) in progress.into_iter().filter(|_| marks.seal.is_none()) {
            let known = acked.entry(region).or_default();
            *known = (*known).max(progress.acked.0);
        }
        // What is still being copied to a region is not there.
        let mut backfilling = Vec::new();
        for reader in marks.cursors.keys() {
            if let Consumer::Copy(number) = reader {
                acked.remove(number);
                backfilling.push(*number);
            }
        }
        Some(LeaderStatus {
            table: spec.table.0,
            partition: spec.partition.0,
            term,
            node: self.id().0,
            start: spec.range.start.clone(),
            end: spec.range.end.clone(),
            position: header.position.0,
            frozen_at: marks.freeze.map(|freeze| (freeze.position.0, freeze.epoch)),
            acked,
            backfilling,
            client_writes: Some(hosted.load.client_writes()),
            relayed: self
                .regions
                .replication_progress
                .relays_of(spec.partition)
                .into_keys()
                .collect(),
            is_sealed: marks.seal.is_some(),
            generations: marks.generations.of.clone(),
        })
    }

    /// If other regions follow a partition, only a liveness round proves that it has not advanced
    /// without this replica.
    fn led_asleep(&self, sleeping: &SleepingPartition) -> Option<LeaderStatus> {
        let is_publisher = match cursors(&sleeping.marks()).is_empty() {
            true => sleeping.status.leading.is_some(),
            false => self.liveness_round.borrow().has(sleeping.spec.partition),
        };
        is_publisher.then(|| self.sleeper_status(sleeping))
    }

    pub(crate) fn sleeper_status(&self, sleeping: &SleepingPartition) -> LeaderStatus {
        let (spec, marks) = (&sleeping.spec, sleeping.marks());
        let acked = cursors(&marks);
        // The freeze of an earlier evacuation proves nothing: a leader may be about to end it.
        let freeze = marks
            .freeze
            .filter(|_| !self.freeze_is_due(&self.control.global_state(), spec.table, &marks));
        let mut lost = self.regions.lost(spec.table);
        lost.retain(|lost| self.everywhere(spec, &marks, *lost) >= sleeping.newest);
        let relayed = lost.iter().flat_map(|lost| acked.keys().map(|to| (*lost, *to))).collect();
        LeaderStatus {
            table: spec.table.0,
            partition: spec.partition.0,
            term: sleeping.status.term,
            node: self.id().0,
            start: spec.range.start.clone(),
            end: spec.range.end.clone(),
            position: sleeping.position.0,
            frozen_at: freeze.map(|freeze| (freeze.position.0, freeze.epoch)),
            acked,
            backfilling: Vec::new(),
            client_writes: None,
            relayed,
            is_sealed: marks.seal.is_some(),
            generations: marks.generations.of.clone(),
        }
    }

    /// Asks every node of a region how it stands.
    pub async fn standing_of(&self, region: &str) -> RegionReplicationStatus {
        self.standing_in(region, ALL_TABLES).await
    }

    /// The same, if the leader of its region group confirms that the list of partitions is current. A node that has
    /// restarted or lost its disk lists too few, or none.
    #[boxed]
    pub async fn confirmed_standing_of(&self, region: &str) -> Option<RegionReplicationStatus> {
        let global = self.control.global_state();
        let nodes: Vec<NodeId> =
            global.nodes_of(region).map(|(id, _)| id).filter(|id| self.answers(*id)).collect();
        let asked = nodes.into_iter().map(|id| async move {
            match self.ask_regions(id, &RegionsRequest::RegionIndex).await {
                Ok(RegionsAnswer::Index(index)) => Some(index),
                // A node of release 0.1.0 does not support the request.
                Err(_) if self.peers.protocol(id) == Some(1) => Some(0),
                Ok(_) | Err(_) => None,
            }
        });
        let index = join_all(asked).await.into_iter().flatten().max()?;
        let status = self.standing_of(region).await;
        (status.answered > 0 && status.applied >= index).then_some(status)
    }

    /// As [`Replication::standing_of`], of some tables at least.
    #[boxed]
    pub async fn standing_in(
        &self,
        region: &str,
        tables: RangeInclusive<TableId>,
    ) -> RegionReplicationStatus {
        let global = self.control.global_state();
        let (first, last) = (tables.start().0, tables.end().0);
        let asked = global.nodes_of(region).map(|(id, _)| async move {
            let request = match id == self.id() || self.peers.protocol(id) >= Some(LIVENESS_ROUNDS)
            {
                true => RegionsRequest::ReplicationStatusOf { first, last },
                false => RegionsRequest::ReplicationStatus,
            };
            match self.ask_regions(id, &request).await {
                Ok(RegionsAnswer::ReplicationStatus(replication_status)) => {
                    Some(*replication_status)
                }
                Ok(_) | Err(_) => None,
            }
        });
        let mut status =
            RegionReplicationStatus::of(join_all(asked).await.into_iter().flatten().collect());
        status.led.values_mut().for_each(|led| led.discard_other_generations(&global));
        status
    }

    /// The names of tables of any region. Only that region knows those that are not global; if none of its nodes
    /// can be asked, they are reported by id.
    pub async fn table_names(&self, region: &str, tables: &[TableId]) -> Vec<String> {
        let request = RegionsRequest::TableNames { tables: tables.iter().map(|id| id.0).collect() };
        let global = self.control.global_state();
        let nodes: Vec<NodeId> = global.nodes_of(region).map(|(id, _)| id).collect();
        for node in nodes.into_iter().filter(|node| self.answers(*node)) {
            if let Ok(RegionsAnswer::TableNames(names)) = self.ask_regions(node, &request).await {
                return names;
            }
        }
        tables.iter().map(|table| self.table_name(*table)).collect()
    }

    /// All records of a partition of any region; `holders` are asked in turn.
    #[boxed]
    pub async fn findings(
        &self,
        partition: PartitionId,
        holders: &[NodeId],
        which: Findings,
    ) -> Result<Vec<Vec<u8>>, String> {
        let mut last = format!("partition {partition} has no replica");
        'holders: for holder in holders {
            let (mut all, mut from) = (Vec::new(), 0);
            loop {
                let request = RegionsRequest::Findings { partition: partition.0, which, from };
                match self.ask_regions(*holder, &request).await {
                    Ok(RegionsAnswer::Findings { records, next }) => {
                        all.extend(records.into_iter().map(|(_, record)| record));
                        match next {
                            Some(next) => from = next,
                            None => return Ok(all),
                        }
                    }
                    Ok(_) => continue 'holders,
                    Err(why) => {
                        last = format!("node {holder}: {why}");
                        continue 'holders;
                    }
                }
            }
        }
        Err(last)
    }
}

/// The stored cursors of regions, by their numbers.
fn cursors(marks: &Marks) -> BTreeMap<u16, u64> {
    let cursors = marks.cursors.iter().filter_map(|(reader, position)| match reader {
        Consumer::Region(number) => Some((*number, position.0)),
        Consumer::Stream
        | Consumer::Index(_)
        | Consumer::Archive
        | Consumer::Backup
        | Consumer::Foreign(..)
        | Consumer::Copy(_) => None,
    });
    cursors.collect()
}

fn found(
    engine: &dyn Engine,
    spec: &PartitionSpec,
    which: Findings,
    from: u64,
) -> Result<RegionsAnswer, PartitionError> {
    let view = engine.view()?;
    let records: Vec<(u64, Vec<u8>)> = match which {
        Findings::Conflicts => {
            let found = findings::conflicts(view.as_ref(), spec, from, FINDINGS_MAX)?;
            found.into_iter().map(|(number, record)| (number, record.encode())).collect()
        }
        Findings::Stranded => {
            let found = findings::stranded(view.as_ref(), spec, from, FINDINGS_MAX)?;
            found.into_iter().map(|(number, record)| (number, record.encode())).collect()
        }
        Findings::Missed => {
            let found = findings::missed(view.as_ref(), spec, from, FINDINGS_MAX)?;
            found.into_iter().map(|(number, record)| (number, record.encode())).collect()
        }
    };
    let is_full = records.len() == FINDINGS_MAX;
    let next = records.last().filter(|_| is_full).map(|(number, _)| number.saturating_add(1));
    Ok(RegionsAnswer::Findings { records, next })
}
