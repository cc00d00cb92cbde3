//! The replication status of a region's partitions towards the other regions, as reported by its
//! nodes.
//!
//! # Invariants
//!
//! - Every reported position is already applied here or acknowledged to this node.

mod combined;

pub use combined::RegionReplicationStatus;

use crate::context::Replication;
use crate::errors::{FindingsError, RegionsError};
use crate::global_tables::partition_maps;
use crate::progress::ALL_TABLES;
use futures_util::future::join_all;
use meridian_base::codec::Reader as Decoder;
use meridian_base::{Announcement, GroupId, NodeId, PartitionId, RegionId, TableId, boxed};
use meridian_control::region::Stage;
use meridian_control::table::TableStatus;
use meridian_partition::logs::findings;
use meridian_partition::{Consumer, Marks, PartitionError, PartitionSpec};
use meridian_raft::Group;
use meridian_replica::messages::regions::{
    Findings, LeaderStatus, ReceivedStatus, RegionsRequest, RegionsResponse, ReplicationStatus,
};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_replica::refused::Refused;
use meridian_replica::sleep::closed_replicas::SleepingPartition;
use meridian_replica::sleep::liveness_round;
use meridian_storage::Engine;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

/// How long one `Fill` request keeps adding replicas, so that its response arrives before the caller's timeout.
const FILL_BUDGET: Duration = Duration::from_secs(3);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of records in one response.
const FINDINGS_MAX: usize = 2_000;

impl Replication {
    /// Sends a request to a node, which may be this one.
    pub async fn ask_regions(
        &self,
        to: NodeId,
        request: &RegionsRequest,
    ) -> Result<RegionsResponse, RegionsError> {
        if to == self.node.id() {
            return self.handle_regions_request(request.clone()).await;
        }
        self.node
            .call_regions(to, request)
            .await
            .map_err(|error| RegionsError::Call(error.to_string()))
    }

    /// Handles a request of this node or of a peer.
    #[boxed]
    pub async fn handle_regions_request(
        &self,
        request: RegionsRequest,
    ) -> Result<RegionsResponse, RegionsError> {
        match request {
            RegionsRequest::GlobalIndex => {
                Ok(match self.confirm_leadership(self.node.hosting.global()).await? {
                    true => RegionsResponse::Index(self.node.control.global_state().revision()),
                    false => RegionsResponse::NotHere,
                })
            }
            RegionsRequest::RegionIndex => Ok(
                match self.confirm_leadership(self.node.hosting.group(GroupId::Region)).await? {
                    true => RegionsResponse::Index(self.node.control.region_state().applied().0),
                    false => RegionsResponse::NotHere,
                },
            ),
            RegionsRequest::Execution { tag } => Ok(self
                .regions
                .executions
                .progress(tag)
                .map_or(RegionsResponse::NotHere, RegionsResponse::Progress)),
            RegionsRequest::Fill { region, tables } => {
                let fill = self.fill(&region, tables, Some(FILL_BUDGET)).await;
                fill.map(RegionsResponse::Fill).map_err(RegionsError::Fill)
            }
            RegionsRequest::Currency { region } => {
                // A node that has just resumed from a pause has nothing to report.
                let report = self
                    .node
                    .items
                    .currency
                    .unexpired_assessment()
                    .and(self.regions.currency.report(&region));
                Ok(report.map_or(RegionsResponse::NotHere, RegionsResponse::Currency))
            }
            RegionsRequest::PartitionMap { table } => {
                Ok(partition_maps::serve_map(&self.node, TableId(table)).await)
            }
            RegionsRequest::BeginSplit(begin) => {
                Ok(partition_maps::serve_begin(&self.node, begin).await)
            }
            RegionsRequest::Clock => Ok(RegionsResponse::Clock(self.node.clock.wall_ms())),
            RegionsRequest::ReplicationStatus => Ok(RegionsResponse::ReplicationStatus(Box::new(
                self.replication_status(&ALL_TABLES),
            ))),
            RegionsRequest::ReplicationStatusOf { first, last } => {
                let status = self.replication_status(&(TableId(first)..=TableId(last.max(first))));
                Ok(RegionsResponse::ReplicationStatus(Box::new(status)))
            }
            RegionsRequest::Fence { region, epoch } => {
                let status = Box::pin(self.fence(&region, epoch)).await?;
                Ok(RegionsResponse::ReplicationStatus(Box::new(status)))
            }
            RegionsRequest::FenceTables { tables, epoch, target } => {
                let epochs = tables.into_iter().map(|table| (table, epoch)).collect();
                let status = Box::pin(self.fence_tables(&epochs, &target)).await?;
                Ok(RegionsResponse::ReplicationStatus(Box::new(status)))
            }
            RegionsRequest::FenceEpochs { epochs, target } => {
                let status = Box::pin(self.fence_tables(&epochs, &target)).await?;
                Ok(RegionsResponse::ReplicationStatus(Box::new(status)))
            }
            RegionsRequest::Merged => Ok(RegionsResponse::ReplicationStatus(Box::new(
                Box::pin(self.merged_status()).await?,
            ))),
            RegionsRequest::Sleepers { known } => Ok(liveness_round::respond(&self.node, known)),
            RegionsRequest::Roster { node, region, update } => {
                let region = RegionId::from_u32(region);
                self.regions.check_incarnation(region)?;
                let paused = self.regions.pauses.paused_tables(region.number);
                let left = self.regions.rosters.update(NodeId(node), region, update, &paused);
                self.keep_announcements(left.ok_or(RegionsError::MissingRosterUpdate)?);
                let renews = !self.regions.withholds_renewal(region.number);
                let paused = paused.iter().map(|table| table.0).collect();
                Ok(if renews {
                    RegionsResponse::RosterAcknowledged { paused }
                } else {
                    RegionsResponse::Done
                })
            }
            RegionsRequest::Received { partition, received, may_wait } => {
                let received = Announcement::decode(&mut Decoder::new(&received));
                self.store_announcement(PartitionId(partition), received?, may_wait).await
            }
            RegionsRequest::Findings { partition, which, from } => {
                // A rewind relies on these being complete.
                if matches!(which, Findings::Missed) {
                    let Some(hosted) = self.node.hosting.wake(PartitionId(partition)).await else {
                        return Ok(RegionsResponse::NotHere);
                    };
                    let caught_up = hosted.group.catch_up(CATCH_UP_TIMEOUT).await;
                    caught_up.ok_or(RegionsError::ReplicaBehind)?;
                }
                let Some(spec) = self.node.hosting.spec(PartitionId(partition)) else {
                    return Ok(RegionsResponse::NotHere);
                };
                Ok(read_findings(self.node.engine.as_ref(), &spec, which, from)?)
            }
            RegionsRequest::Table { name } => Ok(self
                .local_table(&name)
                .await
                .map_or(RegionsResponse::NotHere, RegionsResponse::Table)),
            RegionsRequest::TableNames { tables } => {
                let names = tables.into_iter().map(|id| self.node.table_name(TableId(id)));
                Ok(RegionsResponse::TableNames(names.collect()))
            }
            RegionsRequest::WasRemoved { node, region, wants_revision } => {
                let global = self.node.control.global_state();
                let region = region.map(RegionId::from_u32);
                let is_removed = global.was_node_removed(NodeId(node), region);
                Ok(if is_removed && wants_revision {
                    RegionsResponse::RemovedAt { revision: global.revision() }
                } else {
                    RegionsResponse::Removed(is_removed)
                })
            }
            RegionsRequest::SealedMarks { partition } => {
                let marks = self
                    .node
                    .hosting
                    .marks(PartitionId(partition))
                    .filter(|marks| marks.seal.is_some());
                Ok(marks.map_or(RegionsResponse::NotHere, |marks| {
                    RegionsResponse::Marks(marks.encode())
                }))
            }
            RegionsRequest::IsRegional { partition } => {
                Ok(match self.is_regional_here(PartitionId(partition)).await {
                    true => RegionsResponse::Done,
                    false => RegionsResponse::NotHere,
                })
            }
            RegionsRequest::Contents { partition } => {
                let contents = self.node.hosting.current_contents(PartitionId(partition)).await;
                Ok(contents.map_or(RegionsResponse::NotHere, RegionsResponse::Contents))
            }
        }
    }

    async fn confirm_leadership(&self, group: Option<Group>) -> Result<bool, RegionsError> {
        let confirmed = self.node.confirms_leadership_of(group).await;
        confirmed.map_err(|error| RegionsError::ConfirmLeadership(error.to_string()))
    }

    /// Stores an announcement without waking the replica. A sleeping replica keeps it in memory and responds `NotHere`,
    /// so that the caller tries the next one.
    async fn store_announcement(
        &self,
        id: PartitionId,
        received: Announcement,
        may_wait: bool,
    ) -> Result<RegionsResponse, RegionsError> {
        let Some(hosted) =
            self.node.hosting.partition(id).filter(|one| !one.sleep_state.is_falling_asleep())
        else {
            if let Some(sleeping) = self.node.hosting.sleeping_partition(id) {
                sleeping.record_announcement(received);
            }
            return Ok(RegionsResponse::NotHere);
        };
        let note = InternalRequest::Received(received);
        let accepted = if may_wait {
            hosted.submit_note(note).await
        } else {
            hosted.execute_internal(note).await.map(drop)
        };
        match accepted {
            Ok(()) => Ok(RegionsResponse::Done),
            Err(Refused::NotLeader { .. }) => Ok(RegionsResponse::NotHere),
            Err(refused) => Err(RegionsError::StoreAnnouncement(refused.to_string())),
        }
    }

    fn replication_status(&self, tables: &RangeInclusive<TableId>) -> ReplicationStatus {
        let heard = self.regions.last_announcements(tables).into_iter().map(|heard| {
            let mut received = Vec::new();
            heard.received.encode(&mut received);
            let silent_ms = u64::try_from(heard.silent.as_millis()).unwrap_or(u64::MAX);
            ReceivedStatus { table: heard.table.0, received, silent_ms }
        });
        let led = |id| match self.node.hosting.partition(id) {
            Some(hosted) => self
                .leader_status(&hosted)
                .map(|led| LeaderStatus { relayed: self.drained_relays(&hosted), ..led }),
            None => self.published_status(&*self.node.hosting.sleeping_partition(id)?),
        };
        let partitions = self.partition_status(tables, led);
        ReplicationStatus {
            heard: heard.collect(),
            strong: self.strong_status(tables),
            parked: self.parked_here(),
            ..partitions
        }
    }

    /// A status that contains only the partitions of this node's catalog, and the reports that `led` returns for them.
    pub(crate) fn partition_status(
        &self,
        tables: &RangeInclusive<TableId>,
        mut led: impl FnMut(PartitionId) -> Option<LeaderStatus>,
    ) -> ReplicationStatus {
        let state = self.node.control.region_state();
        // Each region fills its own global indexes, and no client depends on a scratch table.
        let is_selected = |table: TableId| {
            tables.contains(&table)
                && state.table_by_id(table).is_none_or(|one| {
                    one.index_of.is_none()
                        && one.strong().is_none()
                        && (one.global.is_some() || !one.is_scratch())
                })
        };
        let partitions = || state.partitions().values().filter(|one| is_selected(one.table));
        let at_stage = |stages: &[Stage]| {
            partitions()
                .filter(|one| stages.contains(&one.stage))
                .map(|p| (p.id.0, p.table.0))
                .collect()
        };
        let deleting = state.tables().values().filter(|it| it.status == TableStatus::Deleting);
        ReplicationStatus {
            applied: state.applied().0,
            followed: state.has_conditional_commands().then(|| state.followed_revision()),
            deleting: deleting
                .filter(|_| state.has_conditional_commands())
                .map(|it| it.id.0)
                .collect(),
            partitions: at_stage(&[Stage::Active, Stage::Splitting]),
            retired: at_stage(&[Stage::Retired]),
            led: partitions().filter_map(|one| led(one.id)).collect(),
            ..ReplicationStatus::default()
        }
    }

    pub(crate) fn leader_status(&self, hosted: &HostedPartition) -> Option<LeaderStatus> {
        let spec = &hosted.spec;
        let term = hosted.group.leader_term()?;
        // Until the leader has applied the earlier terms, it may lack writes that its predecessors acknowledged.
        self.regions
            .replication_progress
            .leader_term(spec.partition)
            .filter(|leader_term| *leader_term == term)?;
        let (header, marks) = hosted.replica.state();
        let mut acked = cursors(&marks);
        let progress = self.regions.replication_progress.progress_of(spec.partition);
        for (region, progress) in progress.into_iter().filter(|_| marks.seal.is_none()) {
            let known = acked.entry(region).or_default();
            *known = (*known).max(progress.acked.0);
        }
        // A region has acknowledged no position until its backfill is complete.
        for consumer in marks.cursors.keys() {
            if let Consumer::Copy(number) = consumer {
                acked.remove(number);
            }
        }
        Some(LeaderStatus {
            table: spec.table.0,
            partition: spec.partition.0,
            term,
            node: self.node.id().0,
            start: spec.range.start.clone(),
            end: spec.range.end.clone(),
            position: header.position.0,
            frozen_at: marks.freeze.map(|freeze| (freeze.position.0, freeze.epoch)),
            acked,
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
    fn published_status(&self, sleeping: &SleepingPartition) -> Option<LeaderStatus> {
        let is_publisher = match cursors(&sleeping.marks()).is_empty() {
            true => sleeping.status.leader_term.is_some(),
            false => self.node.liveness_round.borrow().has(sleeping.spec.partition),
        };
        is_publisher.then(|| self.sleeping_status(sleeping))
    }

    pub(crate) fn sleeping_status(&self, sleeping: &SleepingPartition) -> LeaderStatus {
        let spec = &sleeping.spec;
        let marks = sleeping.marks();
        let acked = cursors(&marks);
        // The freeze of an earlier evacuation proves nothing: a leader may be about to end it.
        let freeze = marks
            .freeze
            .filter(|_| !self.freeze_is_due(&self.node.control.global_state(), spec.table, &marks));
        let mut lost = self.regions.lost_regions(spec.table);
        lost.retain(|lost| self.stable_timestamp_of(spec, &marks, *lost) >= sleeping.newest);
        let relayed = lost.iter().flat_map(|lost| acked.keys().map(|to| (*lost, *to))).collect();
        LeaderStatus {
            table: spec.table.0,
            partition: spec.partition.0,
            term: sleeping.status.term,
            node: self.node.id().0,
            start: spec.range.start.clone(),
            end: spec.range.end.clone(),
            position: sleeping.position.0,
            frozen_at: freeze.map(|freeze| (freeze.position.0, freeze.epoch)),
            acked,
            client_writes: None,
            relayed,
            is_sealed: marks.seal.is_some(),
            generations: marks.generations.of.clone(),
        }
    }

    /// Collects the replication status from every node of a region.
    pub async fn status_of_region(&self, region: &str) -> RegionReplicationStatus {
        self.status_of_tables(region, ALL_TABLES).await
    }

    /// As [`Replication::status_of_region`], but `None` unless the leader of the region's group confirms that the list of
    /// partitions is current. A node that has restarted or lost its disk lists too few partitions, or none.
    #[boxed]
    pub async fn confirmed_status_of_region(
        &self,
        region: &str,
    ) -> Option<RegionReplicationStatus> {
        let global = self.node.control.global_state();
        let nodes: Vec<NodeId> = global
            .nodes_of(region)
            .map(|(id, _)| id)
            .filter(|id| self.node.is_alive(*id))
            .collect();
        let asked = nodes.into_iter().map(|id| async move {
            match self.ask_regions(id, &RegionsRequest::RegionIndex).await {
                Ok(RegionsResponse::Index(index)) => Some(index),
                Ok(_) | Err(_) => None,
            }
        });
        let index = join_all(asked).await.into_iter().flatten().max()?;
        let status = self.status_of_region(region).await;
        (status.answered > 0 && status.applied >= index).then_some(status)
    }

    /// As [`Replication::status_of_region`], but the result may be limited to `tables`.
    #[boxed]
    pub async fn status_of_tables(
        &self,
        region: &str,
        tables: RangeInclusive<TableId>,
    ) -> RegionReplicationStatus {
        let global = self.node.control.global_state();
        let nodes = Vec::from_iter(global.nodes_of(region).map(|(id, _)| id));
        self.status_of_nodes(nodes, tables).await
    }

    pub(crate) async fn status_of_nodes(
        &self,
        nodes: Vec<NodeId>,
        tables: RangeInclusive<TableId>,
    ) -> RegionReplicationStatus {
        let global = self.node.control.global_state();
        let first = tables.start().0;
        let last = tables.end().0;
        let asked = nodes.into_iter().map(|id| async move {
            let request = RegionsRequest::ReplicationStatusOf { first, last };
            match self.ask_regions(id, &request).await {
                Ok(RegionsResponse::ReplicationStatus(replication_status)) => {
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
        let global = self.node.control.global_state();
        let nodes: Vec<NodeId> = global.nodes_of(region).map(|(id, _)| id).collect();
        for node in nodes.into_iter().filter(|node| self.node.is_alive(*node)) {
            if let Ok(RegionsResponse::TableNames(names)) = self.ask_regions(node, &request).await {
                return names;
            }
        }
        tables.iter().map(|table| self.node.table_name(*table)).collect()
    }

    /// All findings of one kind in a partition of any region. `holders` are queried in turn until one returns them all.
    #[boxed]
    pub async fn findings(
        &self,
        partition: PartitionId,
        holders: &[NodeId],
        which: Findings,
    ) -> Result<Vec<Vec<u8>>, FindingsError> {
        let mut last = FindingsError::NoReplica(partition);
        'holders: for holder in holders {
            let mut all = Vec::new();
            let mut from = 0;
            loop {
                let request = RegionsRequest::Findings { partition: partition.0, which, from };
                match self.ask_regions(*holder, &request).await {
                    Ok(RegionsResponse::Findings { records, next }) => {
                        all.extend(records.into_iter().map(|(_, record)| record));
                        match next {
                            Some(next) => from = next,
                            None => return Ok(all),
                        }
                    }
                    Ok(_) => continue 'holders,
                    Err(source) => {
                        last = FindingsError::Node { node: *holder, source };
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
    let cursors = marks.cursors.iter().filter_map(|(consumer, position)| match consumer {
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

fn read_findings(
    engine: &dyn Engine,
    spec: &PartitionSpec,
    which: Findings,
    from: u64,
) -> Result<RegionsResponse, PartitionError> {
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
    Ok(RegionsResponse::Findings { records, next })
}
