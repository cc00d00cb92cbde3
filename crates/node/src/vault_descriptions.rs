//! Keeps a description of the region and the cluster in the archive, and in each vault that the cluster uses. It runs on
//! the leader of the region group, with one task for each store. Where a function takes a vault, `None` stands for the
//! archive. See `docs/internals/vaults.md`.
//!
//! # Invariants
//!
//! - A cluster that has no copy in a vault, and no running plan for it, writes nothing there. A rehearsal of a recovery
//!   therefore only reads.
//! - The region's state is confirmed after the newest description was read, so a deposed leader cannot append an
//!   outdated description.
//! - A description contains names and settings, but no secret, address or policy.
//!
//! Tested by `cluster_tests/backup/vault_descriptions.rs`.

use async_trait::async_trait;
use meridian_admin::types::{
    ClusterDescription, DescribedArchiving, DescribedGlobalTable, DescribedTable, KinesisPrecision,
    KinesisStream, Objective, ReadShare, RegionDescription,
};
use meridian_backup::archive::Archive;
use meridian_backup::plans::changes::plans_of;
use meridian_backup::vaults::error::VaultError;
use meridian_control::global::{GlobalState, GlobalTable};
use meridian_control::region::{KinesisStatus, Precision, RegionState, TableRecord};
use meridian_control::rpo_limit::RpoLimit;
use meridian_control::strong::Phase;
use meridian_control::table::{ReplicaStatus, TableStatus};
use meridian_delivery::triggers;
use meridian_replica::tasks::backoff::Backoff;
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::RegionTask;
use meridian_replica::tasks::subtasks::Subtasks;
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// The shortest time between two descriptions.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often a region without copies in a vault checks whether other regions have copies there.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(60);
/// How often an unchanged description is read back, because a lifecycle rule may have deleted it.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

pub(crate) struct Describer {
    archive: Arc<Archive>,
    stores: Subtasks<Option<String>>,
}

impl Describer {
    pub(crate) fn new(archive: Arc<Archive>) -> Self {
        Describer { archive, stores: Subtasks::default() }
    }
}

#[async_trait]
impl RegionTask for Describer {
    async fn tick(&mut self, _: u64) -> Result<NextTick, String> {
        if !self.archive.node.control.global_state().is_supported() {
            return Ok(Some(POLL_INTERVAL));
        }
        let mut stores =
            Vec::from_iter(self.archive.vault_names().map(|name| Some(name.to_owned())));
        if self.archive.is_configured() {
            stores.push(None);
        }
        self.stores.start_missing(stores, |vault| {
            Task::start_background(keep_current(Arc::clone(&self.archive), vault.clone()))
        });
        let has_store = self.archive.is_configured() || self.archive.vault_names().next().is_some();
        Ok(has_store.then_some(POLL_INTERVAL))
    }
}

/// Runs until it is cancelled.
async fn keep_current(archive: Arc<Archive>, vault: Option<String>) {
    let vault = vault.as_deref();
    match vault {
        Some(vault) => await_use(&archive, vault).await,
        None => await_archiving(&archive).await,
    }
    let store = vault.map_or_else(|| "the archive".to_owned(), |vault| format!("vault {vault}"));
    // The status shows a failing task of this name as a concern.
    let report = archive.node.tasks.begin("backup", format!("description in {store}"));
    let mut backoff = Backoff::new(POLL_INTERVAL, BACKOFF_MAX);
    loop {
        match update(&archive, vault).await {
            Ok(confirmed) => {
                report.record_success(true);
                backoff.reset();
                rt::sleep(POLL_INTERVAL).await;
                if let Some(description) = confirmed {
                    let _ =
                        rt::timeout(CHECK_INTERVAL, await_change(&archive, vault, &description))
                            .await;
                }
            }
            Err(error) => {
                tracing::warn!(store, %error, "cannot describe the cluster; retrying");
                report.record_failure(format!("cannot describe the cluster in {store}: {error}"));
                backoff.wait().await;
            }
        }
    }
}

async fn await_use(archive: &Archive, vault: &str) {
    let is_used_here = || {
        let global = archive.node.control.global_state();
        let region = archive.node.control.region_state();
        let mut plans = global.backup_plans().values().map(|plan| &plan.settings);
        plans.any(|plan| !plan.is_paused && plan.vault.as_deref() == Some(vault))
            || region.backups().any(|backup| backup.is_in(vault))
    };
    let mut next_lookup = rt::now();
    while !is_used_here() {
        if next_lookup <= rt::now() {
            // The task `vault checks` reports a vault that fails.
            if matches!(archive.has_objects_in(vault).await, Ok(true)) {
                return;
            }
            next_lookup = rt::now() + LOOKUP_INTERVAL;
        }
        rt::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the region archives a table, or has described itself before, because that description must not become outdated.
async fn await_archiving(archive: &Archive) {
    let is_archiving = || {
        archive.node.control.region_state().tables().values().any(|it| it.own.recovery.is_some())
    };
    let mut next_lookup = Some(rt::now());
    while !is_archiving() {
        if next_lookup.is_some_and(|due| due <= rt::now()) {
            next_lookup = match archive.own_descriptions(None).await {
                Ok(stored) if stored.is_empty() => None,
                Ok(_) => return,
                Err(_) => Some(rt::now() + LOOKUP_INTERVAL),
            };
        }
        rt::sleep(POLL_INTERVAL).await;
    }
}

async fn await_change(archive: &Archive, vault: Option<&str>, described: &RegionDescription) {
    let mut compared = None;
    loop {
        let global = archive.node.control.global_state();
        let region = archive.node.control.region_state();
        let versions = Some((global.revision(), region.applied()));
        if versions != compared
            && !describe(archive, vault, &global, &region).has_content_of(described)
        {
            return;
        }
        compared = versions;
        drop((global, region));
        rt::sleep(POLL_INTERVAL).await;
    }
}

/// Appends a description unless the newest stored one is current. Returns this node's description only if the store
/// was already current, so the next call always reads a new description back.
async fn update(
    archive: &Archive,
    vault: Option<&str>,
) -> Result<Option<RegionDescription>, VaultError> {
    let stored = archive.own_descriptions(vault).await?;
    let newest = stored.newest().await?;
    let Some(region) = archive.node.confirmed_region_state().await else { return Ok(None) };
    let own = describe(archive, vault, &archive.node.control.global_state(), &region);
    let mut next = own.clone();
    if let Some(newest) = newest {
        // This node's replica of the global group can lag behind that of the previous leader.
        if newest.revision > next.revision {
            (next.revision, next.cluster) = (newest.revision, newest.cluster.clone());
        }
        if newest.has_content_of(&next) {
            return Ok(Some(own));
        }
    }
    stored.append(&next).await.map(|()| None)
}

/// The name of an incarnation of a region in an object store.
fn stored_name(region: &str, incarnation: u16) -> String {
    if incarnation == 0 { region.to_owned() } else { format!("{region}.{incarnation}") }
}

fn describe(
    archive: &Archive,
    vault: Option<&str>,
    global: &GlobalState,
    region: &RegionState,
) -> RegionDescription {
    let mut regions = Vec::new();
    let mut former_regions = Vec::new();
    for (name, record) in global.regions() {
        let incarnation = record.id.incarnation;
        former_regions.extend((0..incarnation).map(|earlier| stored_name(name, earlier)));
        let has_nodes = global.nodes_of(name).next().is_some();
        let list = if has_nodes { &mut regions } else { &mut former_regions };
        list.push(stored_name(name, incarnation));
    }
    let global_tables =
        global.tables().iter().filter_map(|(name, record)| global_table(name, record));
    let tables = region.tables().values().filter(|table| {
        table.is_visible() && !table.is_scratch() && table.status != TableStatus::Deleting
    });
    RegionDescription {
        region: archive.own_archive().map(|own| own.region).unwrap_or_default(),
        at_ms: archive.node.options.clock.now_ms(),
        last_backup: region.last_backup().0,
        tables: tables.map(|record| table(record)).collect(),
        archiving: vault.is_none().then(|| archiving(archive, region)),
        revision: global.revision(),
        cluster: ClusterDescription {
            regions,
            former_regions,
            global_tables: global_tables.collect(),
            triggers: triggers::list(global).triggers,
            plans: plans_of(global),
            objectives: Objective::all_of(global),
        },
    }
}

fn archiving(archive: &Archive, region: &RegionState) -> DescribedArchiving {
    let archived = region.tables().values().filter(|table| table.own.recovery.is_some());
    DescribedArchiving {
        interval_ms: u64::try_from(archive.upload_interval().as_millis()).unwrap_or(u64::MAX),
        tables: archived.map(|table| table.id.0).collect(),
    }
}

fn table(table: &TableRecord) -> DescribedTable {
    let own = &table.own;
    let settings = [
        ("resource policy", own.has_policies()),
        ("deletion protection", table.definition.deletion_protection),
        ("point-in-time recovery", own.recovery.is_some()),
        ("tags", !own.tags.is_empty()),
        ("overrides", !table.definition.overrides.is_empty()),
        (DescribedTable::AUTO_SCALING, !table.definition.scaling.is_empty()),
    ];
    let settings = settings.into_iter().filter(|(_, is_set)| *is_set && table.global.is_some());
    let kinesis = table
        .enabled_kinesis_destination()
        .filter(|destination| destination.status != KinesisStatus::Disabling);
    DescribedTable {
        id: table.id.0,
        name: table.name.clone(),
        created_ms: table.created_ms,
        kinesis: kinesis.map(|destination| KinesisStream {
            stream_arn: destination.stream_arn.clone(),
            precision: destination.precision.map(|precision| match precision {
                Precision::Millisecond => KinesisPrecision::Millisecond,
                Precision::Microsecond => KinesisPrecision::Microsecond,
            }),
        }),
        regional_settings: settings.map(|(name, _)| name.to_owned()).collect(),
    }
}

/// `None` for a table that is losing all its replicas.
fn global_table(name: &str, table: &GlobalTable) -> Option<DescribedGlobalTable> {
    let strong = table.strong.as_ref().filter(|strong| strong.phase == Phase::Shared);
    let staying = table.replicas.iter().filter(|(region, replica)| {
        matches!(replica.status, ReplicaStatus::Active | ReplicaStatus::Creating)
            && table.strong.as_ref().is_none_or(|strong| strong.admits(region))
    });
    let replicas: Vec<String> = staying.map(|(region, _)| region.clone()).collect();
    let read_share = table.read_share.clone();
    (!replicas.is_empty()).then(|| DescribedGlobalTable {
        id: table.table.0,
        name: name.to_owned(),
        replicas,
        is_strong: strong.is_some(),
        witness: strong.and_then(|strong| Some(strong.witness.as_ref()?.region.clone())),
        write_region: table.write_region.region.clone(),
        read_share: read_share
            .map(|share| ReadShare { region: share.region, percent: share.percent }),
        rpo_limit_ms: table.rpo_limit.map(RpoLimit::ms),
    })
}
