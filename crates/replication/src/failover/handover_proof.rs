//! Collects the evidence that the target of a handover has every write of the traffic that moves.
//!
//! # Invariants
//!
//! - Every partition in the newest catalog of a region must be reported by a leader, so the evidence covers the whole
//!   key space. A sealed partition proves nothing. A child's cursor passes its first position only once its parent is
//!   drained.
//!
//! Tested by `cluster_tests/regions/handover.rs` of `meridian-node`.

use crate::context::Replication;
use crate::errors::ProofError;
use crate::regions::record;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use meridian_base::{NodeId, PartitionId, Position, TableId};
use meridian_control::global::{GlobalState, GlobalTable, RegionStatus};
use meridian_control::table::ReplicaStatus;
use meridian_geo::{FrozenPartition, unmet_evacuation_conditions};
use meridian_replica::messages::regions::{
    LeaderStatus, RegionsRequest, RegionsResponse, ReplicationStatus,
};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The interval between requests to a node, and its increase for each partition that a response lists.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const INTERVAL_PER_PARTITION: Duration = Duration::from_micros(250);
/// The reason why a partition is missing from the responses to a fence.
const UNFINISHED: &str = "has no leader that has finished its earlier writes";

/// What the nodes of a region have reported so far.
#[derive(Default)]
struct Evidence {
    /// The newest catalog: its log index, and its partitions with their tables.
    catalog: Option<(u64, Vec<(u64, u64)>)>,
    /// The first position that was reported for each partition, and its latest report.
    reports: BTreeMap<PartitionId, (Position, LeaderStatus)>,
}

impl Evidence {
    fn add(&mut self, status: ReplicationStatus) {
        if self.catalog.as_ref().is_none_or(|(applied, _)| *applied < status.applied) {
            self.catalog = Some((status.applied, status.partitions));
        }
        for led in status.led.into_iter().filter(|led| !led.is_sealed) {
            let first = self.reports.get(&led.partition()).map(|(first, _)| *first);
            self.reports.insert(led.partition(), (first.unwrap_or(Position(led.position)), led));
        }
    }
}

/// The proof of a handover to one region.
pub(crate) struct Proof<'a> {
    replication: &'a Replication,
    global: &'a GlobalState,
    target: &'a str,
    target_number: u16,
    deadline: rt::Instant,
    /// The tables that the proof includes; `None` for all tables.
    tables: Option<BTreeSet<TableId>>,
    /// Whether the proof includes the changes that the sources relay for Lost regions.
    covers_relays: bool,
}

fn has_replica(table: &GlobalTable, region: &str) -> bool {
    matches!(table.status_in(region), Some(ReplicaStatus::Creating | ReplicaStatus::Active))
}

impl<'a> Proof<'a> {
    pub(crate) fn new(
        replication: &'a Replication,
        global: &'a GlobalState,
        target: &'a str,
        timeout: Duration,
    ) -> Result<Self, ProofError> {
        let target_number = record(global, target).map_err(ProofError::UnknownRegion)?.id.number;
        Ok(Proof {
            replication,
            global,
            target,
            target_number,
            deadline: rt::now() + timeout,
            tables: None,
            covers_relays: true,
        })
    }

    /// The part of the proof that concerns some tables.
    pub(crate) fn for_tables(&self, tables: &BTreeSet<TableId>) -> Self {
        Proof { tables: Some(tables.clone()), ..*self }
    }

    /// The part of the proof that concerns the sources' own writes.
    pub(crate) fn without_relays(self) -> Self {
        Proof { covers_relays: false, ..self }
    }

    /// Proves that the target has acknowledged the positions that the leaders of `sources` report for `request`, and
    /// what they relay for Lost regions.
    pub(crate) async fn prove_delivered(
        &self,
        sources: &BTreeSet<String>,
        request: &RegionsRequest,
    ) -> Result<(), ProofError> {
        let delivered: Vec<_> =
            sources.iter().map(|source| self.prove_delivered_from(source, request)).collect();
        try_join_all(delivered).await.map(drop)
    }

    pub(crate) async fn prove_delivered_from(
        &self,
        source: &str,
        request: &RegionsRequest,
    ) -> Result<(), ProofError> {
        let target = BTreeSet::from([self.target_number]);
        let check = |table: &GlobalTable, position: Position, led: &LeaderStatus| {
            let name = self.replication.node.table_name(table.table);
            let partition = led.partition();
            let cursors = led.cursors();
            let stopped = FrozenPartition { partition, frozen_at: Some(position), cursors };
            if let Some(missing) = unmet_evacuation_conditions(&[stopped], &target).first() {
                let missing =
                    missing.describe(&name, |number| self.replication.node.region_name(number));
                return Err(ProofError::Undelivered { origin: source.to_owned(), missing });
            }
            let relays =
                self.covers_relays && table.status_in(source) == Some(ReplicaStatus::Active);
            let unrelayed = self.global.regions().iter().find(|(other, region)| {
                relays
                    && region.status == RegionStatus::Lost
                    && has_replica(table, other)
                    && !led.relayed.contains(&(region.id.number, self.target_number))
            });
            match unrelayed {
                None => Ok(()),
                Some((lost, _)) => Err(ProofError::Unrelayed {
                    survivor: source.to_owned(),
                    lost: lost.clone(),
                    table: name,
                }),
            }
        };
        self.collect(source, request, UNFINISHED, check).await
    }

    /// Proves that the target's own leaders enforce a fence.
    pub(crate) async fn prove_fenced(&self, fence: &RegionsRequest) -> Result<(), ProofError> {
        self.collect(self.target, fence, UNFINISHED, |_, _, _| Ok(())).await
    }

    /// Proves that the target has merged the changes that it has acknowledged, and has no parked changes.
    pub(crate) async fn prove_merged(&self) -> Result<(), ProofError> {
        let unreported = "has no leader, or has changes from a region whose clock is ahead";
        self.collect(self.target, &RegionsRequest::Merged, unreported, |_, _, _| Ok(())).await
    }

    /// Asks each node of a region repeatedly and independently, so that a slow one delays only its own partitions.
    async fn collect(
        &self,
        region: &str,
        request: &RegionsRequest,
        unreported: &'static str,
        check: impl Fn(&GlobalTable, Position, &LeaderStatus) -> Result<(), ProofError> + Sync,
    ) -> Result<(), ProofError> {
        let tables = self.shared_tables(region);
        if tables.is_empty() {
            return Ok(());
        }
        if !self.replication.node.is_region_alive(region) {
            return Err(ProofError::RegionSilent { region: region.to_owned() });
        }
        let ask = |node: NodeId, delay: Duration| async move {
            rt::sleep(delay).await;
            (node, self.replication.ask_regions(node, request).await)
        };
        let nodes = self.global.nodes_of(region).map(|(id, _)| ask(id, Duration::ZERO));
        let mut responses: FuturesUnordered<_> = nodes.collect();
        let mut evidence = Evidence::default();
        let mut missing = ProofError::NoQuorum { region: region.to_owned() };
        loop {
            let left = self.deadline.saturating_duration_since(rt::now());
            let Ok(Some((node, response))) = rt::timeout(left, responses.next()).await else {
                return Err(missing);
            };
            if let Ok(RegionsResponse::ReplicationStatus(mut status)) = response {
                status.led.iter_mut().for_each(|led| led.discard_other_generations(self.global));
                evidence.add(*status);
            }
            let mut interval = POLL_INTERVAL;
            if let Some((_, partitions)) = &evidence.catalog {
                let checked = partitions.iter().try_for_each(|(partition, table)| {
                    let Some(table) = tables.get(&TableId(*table)) else { return Ok(()) };
                    match evidence.reports.get(&PartitionId(*partition)) {
                        Some((position, led)) => check(table, *position, led),
                        None => Err(ProofError::Unreported {
                            partition: PartitionId(*partition),
                            table: self.replication.node.table_name(table.table),
                            region: region.to_owned(),
                            reason: unreported,
                        }),
                    }
                });
                let Err(reason) = checked else { return Ok(()) };
                missing = reason;
                interval += INTERVAL_PER_PARTITION * u32::try_from(partitions.len()).unwrap_or(0);
            }
            responses.push(ask(node, interval));
        }
    }

    /// The tables of a region that can have writes for the target. In the target itself, a table that no other region
    /// receives is regional, although it may have a global record, and its leaders report nothing.
    fn shared_tables(&self, region: &str) -> BTreeMap<TableId, &GlobalTable> {
        let tables = self.global.tables_of(self.target).map(|(_, table, _)| table);
        let shared = tables.filter(|table| {
            let status = table.status_in(region);
            self.tables.as_ref().is_none_or(|only| only.contains(&table.table))
                && has_replica(table, self.target)
                && status.is_some_and(|status| status != ReplicaStatus::CreationFailed)
                && table.replicas.keys().any(|other| other != region && has_replica(table, other))
        });
        shared.map(|table| (table.table, table)).collect()
    }
}
