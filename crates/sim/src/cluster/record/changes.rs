//! Every change record that any replica applies, observed at its engine.
//!
//! Only committed entries are applied, so this is the ground truth against which tables, streams
//! and restores are checked. It also checks two properties as changes appear:
//!
//! - `replicas-agree`: replicas write the same record at each position of a change log.
//! - `closed-timestamps`: no write has a version at or below an announced closed timestamp.

use crate::cluster::plan::Site;
use crate::cluster::record::event::Event;
use crate::cluster::record::journal::Journal;
use crate::cluster::record::unreplicated::{Exposure, FUTURE_GENERATION, Unreplicated};
use meridian_base::{Cause, Hlc, PartitionId, Position, RegionId, TableId, Version};
use meridian_model::{AttributeValue, Item, KeyKind, KeySchema, decode_image};
use meridian_partition::record::{ParkedChange, Tombstone, decode_item_record};
use meridian_partition::{ChangeRecord, PartitionSpec, layout};
use meridian_storage::{Batch, Op};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};
use xxhash_rust::xxh64::xxh64;

/// The attribute for time to live.
pub const EXPIRES: &str = "expires";

/// A change of an item in one region.
#[derive(Debug, Clone)]
pub struct Change {
    pub site: Site,
    pub key: String,
    /// The attribute `v`; none for a delete.
    pub value: Option<u64>,
    /// False if the replica had no such item, or keeps no old images.
    pub has_old_image: bool,
    /// Whether the item has the key of the global index.
    pub is_indexed: bool,
    pub version: Version,
    /// False if it was replicated from another region.
    pub is_local: bool,
    /// The earliest restore time that includes the change, in ms since the Unix epoch.
    pub effective_ms: u64,
    /// The attribute [`EXPIRES`], in ms.
    pub expires_ms: Option<u64>,
    /// For a delete by time to live, the true time at which it was first applied.
    pub expired_at_ms: Option<u64>,
}

#[derive(Default)]
struct Observations {
    /// The hash of each record, by its engine key.
    records: BTreeMap<(Site, Vec<u8>), u64>,
    /// In the order in which they were first applied.
    tables: BTreeMap<TableId, Vec<Change>>,
    /// The index in `tables` of each record of a change log.
    logs: BTreeMap<(Site, PartitionId), BTreeMap<Position, usize>>,
    /// The values of the items and index entries that each site has ever stored.
    stored: BTreeSet<(Site, TableId, u64)>,
    closed: BTreeMap<(RegionId, PartitionId), Hlc>,
    parents: BTreeMap<(RegionId, PartitionId), PartitionId>,
    /// The versions of each partition's own writes, by their positions.
    written: BTreeMap<(RegionId, PartitionId), BTreeMap<Position, Hlc>>,
    destroyed: BTreeSet<Site>,
    /// What happened to each item, for the report of a violation.
    histories: BTreeMap<(TableId, String), Vec<String>>,
    /// The engine keys of the tombstones that exist.
    tombstones: BTreeSet<(Site, Vec<u8>)>,
    /// The tables whose RPO limit is in force.
    bounded: BTreeSet<TableId>,
    unreplicated: Unreplicated,
    /// The tables whose Raft groups may span regions, each with the site under which all its changes are recorded.
    shared: BTreeMap<TableId, Site>,
}

pub struct Changes {
    journal: Arc<Journal>,
    observations: Mutex<Observations>,
}

impl Changes {
    pub fn new(journal: Arc<Journal>) -> Changes {
        Changes { journal, observations: Mutex::default() }
    }

    fn observations(&self) -> MutexGuard<'_, Observations> {
        self.observations.lock().expect("the lock is not poisoned")
    }

    /// Takes the change records from an engine batch. The items in the batch identify the table.
    pub fn observe(&self, site: Site, batch: &Batch) {
        self.observe_parked(site, batch);
        let tag = layout::change_key(PartitionId(0), Position(0)).first().copied();
        let table = batch.ops.iter().find_map(|(Op::Put(key, _) | Op::Delete(key))| {
            let is_of_table = key.first().is_some_and(|tag| layout::TABLE_TAGS.contains(tag));
            layout::table_of(key).filter(|_| is_of_table)
        });
        let Some(table) = table else { return };
        let site = self.observations().shared.get(&table).copied().unwrap_or(site);
        let items = layout::item_key(table, &[]);
        let tombstones = layout::tombstone_key(table, &[]);
        for op in &batch.ops {
            match op {
                Op::Put(key, record) if key.first().copied() == tag => {
                    self.record_change(site, table, key, record, batch)
                }
                Op::Put(key, record) if key.starts_with(&items) => {
                    let image = decode_item_record(record).ok().and_then(|state| state.image);
                    let item = image.and_then(|image| decode_image(&image).ok());
                    self.observations()
                        .stored
                        .extend(item.map(|item| (site, table, value_of(&item))));
                }
                Op::Put(key, record) if key.starts_with(&tombstones) => {
                    let mut observations = self.observations();
                    observations.tombstones.insert((site, key.clone()));
                    let tombstone =
                        Tombstone::decode(record).expect("a replica writes valid tombstones");
                    let key = key_of(layout::encoded_key_of(key));
                    observations.unreplicated.record_stored(
                        site,
                        Some(table),
                        key,
                        tombstone.version,
                    );
                }
                Op::Delete(key) if key.starts_with(&tombstones) => {
                    let mut observations = self.observations();
                    if observations.tombstones.remove(&(site, key.clone())) {
                        let item = (table, key_of(layout::encoded_key_of(key)));
                        // A later write also removes the tombstone, but replaces the item's record.
                        let record = layout::item_key(table, layout::encoded_key_of(key));
                        if !batch
                            .ops
                            .iter()
                            .any(|op| matches!(op, Op::Put(key, _) if *key == record))
                        {
                            observations.unreplicated.record_tombstone_dropped(
                                site,
                                table,
                                item.1.clone(),
                            );
                        }
                        observations
                            .histories
                            .entry(item)
                            .or_default()
                            .push(self.entry(site, "removes the tombstone"));
                    }
                }
                Op::Put(..) | Op::Delete(_) => {}
            }
        }
    }

    /// A parked change is stored before it has a change record.
    fn observe_parked(&self, site: Site, batch: &Batch) {
        let tag = layout::parked_key(PartitionId(0), Version::default(), &[]).first().copied();
        for op in &batch.ops {
            if let Op::Put(key, record) = op
                && key.first().copied() == tag
            {
                let parked = ParkedChange::decode(record).expect("a replica parks valid changes");
                let key = key_of(&parked.change.key);
                self.observations().unreplicated.record_stored(
                    site,
                    None,
                    key,
                    parked.change.version,
                );
            }
        }
    }

    /// Treats the replicas of a table in all regions as replicas in one site.
    pub fn share(&self, table: TableId, site: Site) {
        self.observations().shared.insert(table, site);
    }

    /// Begins to track the unreplicated writes of a table.
    pub fn track_unreplicated(&self, table: TableId) {
        self.observations().bounded.insert(table);
    }

    /// Removes and returns the exposures that were recorded since the last call.
    pub fn take_exposures(&self) -> Vec<Exposure> {
        self.observations().unreplicated.take_exposures()
    }

    fn entry(&self, site: Site, what: impl Display) -> String {
        format!("\n    {} ms: {site} {what}", self.journal.elapsed_ms())
    }

    /// The changes of an item in all regions, one on each line.
    pub fn history(&self, table: TableId, key: &str) -> String {
        self.observations()
            .histories
            .get(&(table, key.to_owned()))
            .map(|all| all.concat())
            .unwrap_or_default()
    }

    fn record_change(
        &self,
        site: Site,
        table: TableId,
        engine_key: &[u8],
        bytes: &[u8],
        batch: &Batch,
    ) {
        let mut observations = self.observations();
        let hash = xxh64(bytes, 0);
        let first = observations.records.insert((site, engine_key.to_vec()), hash);
        if first == Some(hash) {
            return;
        }
        let record = ChangeRecord::decode(bytes).expect("a replica writes valid change records");
        let change = change_of(site, &record, self.journal.true_time_ms());
        if first.is_some() {
            let detail = format!("replicas differ at position {}: {change:?}", record.position);
            return self.journal.violation("replicas-agree", detail);
        }
        let region = record.origin.region;
        let lineage = std::iter::successors(Some(record.origin.partition), |id| {
            observations.parents.get(&(region, *id)).copied()
        });
        let lineage: Vec<PartitionId> = lineage.collect();
        let closed = lineage.iter().filter_map(|id| observations.closed.get(&(region, *id))).max();
        // A new leader derives its predecessor's closed timestamps from its clock.
        let closed = closed.filter(|_| !self.journal.has_occurred(Event::AllClocksSetBack));
        if let Some(closed) = closed.filter(|w| change.is_local && change.version.hlc <= **w) {
            let detail = format!(
                "{site} wrote {} at {}, but had announced the closed timestamp {closed}",
                change.key, change.version
            );
            self.journal.violation("closed-timestamps", detail);
        }
        if change.is_local {
            let written =
                observations.written.entry((record.origin.region, record.origin.partition));
            written.or_default().insert(record.position, change.version.hlc);
        }
        observations.unreplicated.record_stored(
            site,
            Some(table),
            change.key.clone(),
            change.version,
        );
        // A table keeps no tombstones while it has one replica, so a later replica has these deletes without their versions.
        if change.value.is_none() && !touches(batch, &layout::tombstone_key(table, &record.key)) {
            let elsewhere = Site { generation: FUTURE_GENERATION, ..site };
            observations.unreplicated.record_stored(
                elsewhere,
                Some(table),
                change.key.clone(),
                change.version,
            );
        }
        if change.is_local && observations.bounded.contains(&table) {
            observations.unreplicated.record_write(
                site,
                table,
                &lineage,
                change.key.clone(),
                change.version,
            );
        }
        let verb = if change.is_local { "writes" } else { "receives" };
        let entry =
            self.entry(site, format_args!("{verb} {:?} at {}", change.value, change.version));
        observations.histories.entry((table, change.key.clone())).or_default().push(entry);
        let Observations { tables, logs, .. } = &mut *observations;
        let changes = tables.entry(table).or_default();
        if let Some(partition) = layout::partition_of(engine_key) {
            logs.entry((site, partition)).or_default().insert(record.position, changes.len());
        }
        changes.push(change);
    }

    /// Records the parent of a partition. A child must respect the closed timestamps of its parent.
    pub fn record_parent(&self, region: RegionId, child: PartitionId, parent: PartitionId) {
        self.observations().parents.insert((region, child), parent);
    }

    /// Records a closed timestamp: the partition commits no more writes at or below `closed`.
    pub fn record_closed(&self, region: RegionId, partition: PartitionId, closed: Hlc) {
        let mut observations = self.observations();
        let latest_closed = observations.closed.entry((region, partition)).or_default();
        *latest_closed = closed.max(*latest_closed);
    }

    /// As [`Changes::record_closed`], for a sleeping partition. It also promises that its change log has no such write
    /// after `end`.
    pub fn record_closed_asleep(&self, spec: &PartitionSpec, end: Position, closed: Hlc) {
        self.record_closed(spec.region, spec.partition, closed);
        let observations = self.observations();
        let written = observations.written.get(&(spec.region, spec.partition));
        let next = written
            .and_then(|written| written.range(end.next()..).min_by_key(|(_, version)| **version));
        if let Some((position, version)) = next.filter(|(_, version)| **version <= closed) {
            let detail = format!(
                "partition {} of region {} is announced as asleep at position {end} until {closed}, \
                 but wrote position {position} at {version}",
                spec.partition, spec.region
            );
            self.journal.violation("closed-timestamps", detail);
        }
    }

    /// Marks a site as destroyed. The writes that only this site holds are lost, as documented.
    pub fn destroy(&self, site: Site) {
        self.observations().destroyed.insert(site);
    }

    pub fn is_destroyed(&self, site: Site) -> bool {
        self.observations().destroyed.contains(&site)
    }

    /// The changes of a table so far, in all regions. Those of one partition are in log order.
    pub fn of(&self, table: TableId) -> Vec<Change> {
        self.observations().tables.get(&table).cloned().unwrap_or_default()
    }

    /// The changes at these positions of a partition's change log.
    pub fn changes_at_positions(
        &self,
        table: TableId,
        site: Site,
        partition: PartitionId,
        positions: RangeInclusive<Position>,
    ) -> Vec<Change> {
        let observations = self.observations();
        let indexes = observations
            .logs
            .get(&(site, partition))
            .into_iter()
            .flat_map(|log| log.range(positions.clone()));
        indexes
            .filter_map(|(_, index)| observations.tables.get(&table)?.get(*index).cloned())
            .collect()
    }

    /// Whether a site has ever held this version of an item, or a newer one.
    pub fn has_held(&self, site: Site, table: TableId, key: &str, version: Version) -> bool {
        self.observations().unreplicated.holders(table, key, version).any(|holder| holder == site)
    }

    /// Whether a table or an index has ever had an item with this value in a site.
    pub fn has_stored(&self, site: Site, table: TableId, value: u64) -> bool {
        self.observations().stored.contains(&(site, table, value))
    }

    /// Whether a key was written in any table but this one.
    pub fn is_in_other_table(&self, key: &str, table: TableId) -> bool {
        let observations = self.observations();
        let mut others =
            observations.tables.iter().filter(|(id, _)| **id != table).flat_map(|(_, all)| all);
        others.any(|change| change.key == key)
    }

    /// For each key, the change with the greatest version that any surviving site has applied.
    pub fn winners(&self, table: TableId) -> BTreeMap<String, Change> {
        let observations = self.observations();
        let all = observations.tables.get(&table).into_iter().flatten();
        let mut winners = BTreeMap::<String, Change>::new();
        for change in all.filter(|change| !observations.destroyed.contains(&change.site)) {
            if winners.get(&change.key).is_none_or(|winner| winner.version < change.version) {
                winners.insert(change.key.clone(), change.clone());
            }
        }
        winners
    }
}

fn touches(batch: &Batch, engine_key: &[u8]) -> bool {
    batch.ops.iter().any(|(Op::Put(key, _) | Op::Delete(key))| key == engine_key)
}

fn key_of(encoded: &[u8]) -> String {
    match KeySchema::simple("pk", KeyKind::S).decode_key(encoded).map(|key| key.partition) {
        Ok(AttributeValue::S(key)) => key,
        // An entry of a global index.
        _ => String::new(),
    }
}

fn value_of(item: &Item) -> u64 {
    match item.get("v") {
        Some(AttributeValue::S(text)) => text.parse().unwrap_or(0),
        _ => 0,
    }
}

fn change_of(site: Site, record: &ChangeRecord, now_ms: u64) -> Change {
    let item =
        record.new.as_ref().map(|image| decode_image(image).expect("a replica writes valid items"));
    let expires_s = match item.as_ref().and_then(|item| item.get(EXPIRES)) {
        Some(AttributeValue::N(number)) => number.floor_u64(),
        _ => None,
    };
    Change {
        site,
        key: key_of(&record.key),
        value: item.as_ref().map(value_of),
        has_old_image: record.old.is_some(),
        is_indexed: item.as_ref().is_some_and(|item| item.contains_key("g")),
        version: record.version,
        is_local: record.cause != Cause::Replicated,
        effective_ms: record.effective_ms(),
        expires_ms: expires_s.map(|seconds| seconds * 1000),
        expired_at_ms: (record.cause == Cause::Ttl).then_some(now_ms),
    }
}
