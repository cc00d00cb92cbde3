//! Keeps a description of the region and the cluster in each vault that the cluster uses. It runs on the leader of the
//! region group, with one task for each vault. See `docs/internals/vaults.md`.
//!
//! # Invariants
//!
//! - A cluster that has no copy in a vault, and no running plan for it, writes nothing there. A rehearsal of a recovery
//!   therefore only reads.
//! - The region's state is confirmed after the newest description was read, so a deposed leader cannot append an older one.
//! - A description contains names and settings, but no secret, address or policy.
//!
//! Tested by `cluster_tests/backup/vault_descriptions.rs`.

use async_trait::async_trait;
use meridian_admin::types::{
    ClusterDescription, DescribedGlobalTable, DescribedTable, KinesisPrecision, KinesisStream,
    Objective, ReadShare, RegionDescription,
};
use meridian_backup::archive::Archive;
use meridian_backup::plans::changes::plans_of;
use meridian_backup::vaults::error::VaultError;
use meridian_control::feature_level::Feature;
use meridian_control::global::{GlobalState, GlobalTable};
use meridian_control::region::{KinesisStatus, Precision, RegionState, TableRecord};
use meridian_control::rpo_limit::RpoLimit;
use meridian_control::strong::Phase;
use meridian_control::table::{ReplicaStatus, TableStatus};
use meridian_delivery::triggers;
use meridian_replica::tasks::backoff::Backoff;
use meridian_replica::tasks::leader_tasks::Next;
use meridian_replica::tasks::region_tasks::RegionTask;
use meridian_replica::tasks::subtasks::Subtasks;
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// The shortest time between two descriptions.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often a region without copies looks for those of other regions.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(60);
/// How often an unchanged description is read back, because a lifecycle rule may have deleted it.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

pub(crate) struct Describer {
    node: Arc<Archive>,
    vaults: Subtasks<String>,
}

impl Describer {
    pub(crate) fn new(node: Arc<Archive>) -> Self {
        Describer { node, vaults: Subtasks::default() }
    }
}

#[async_trait]
impl RegionTask for Describer {
    async fn tick(&mut self, _: u64) -> Result<Next, String> {
        if self.node.feature_level().allows(Feature::VaultRecovery) {
            self.vaults.start_missing(self.node.vault_names().map(str::to_owned), |vault| {
                Task::start_background(keep_current(Arc::clone(&self.node), vault.clone()))
            });
        }
        Ok(self.node.vault_names().next().map(|_| POLL_INTERVAL))
    }
}

/// Runs until it is cancelled.
async fn keep_current(node: Arc<Archive>, vault: String) {
    await_use(&node, &vault).await;
    // The status shows a failing task of this name as a concern.
    let report = node.tasks.begin("backup", format!("description in vault {vault}"));
    let mut backoff = Backoff::new(POLL_INTERVAL, BACKOFF_MAX);
    loop {
        match update(&node, &vault).await {
            Ok(confirmed) => {
                report.works(true);
                backoff.reset();
                rt::sleep(POLL_INTERVAL).await;
                if let Some(description) = confirmed {
                    let _ = rt::timeout(CHECK_INTERVAL, await_change(&node, &description)).await;
                }
            }
            Err(error) => {
                tracing::warn!(vault, %error, "cannot describe the cluster in a vault; retrying");
                report.fails(format!("cannot describe the cluster in vault {vault}: {error}"));
                backoff.wait().await;
            }
        }
    }
}

async fn await_use(node: &Archive, vault: &str) {
    let is_used_here = || {
        let (global, region) = (node.control.global_state(), node.control.region_state());
        let mut plans = global.backup_plans().values().map(|plan| &plan.settings);
        plans.any(|it| !it.is_paused && it.vault.as_deref() == Some(vault))
            || region.backups().any(|backup| backup.is_in(vault))
    };
    let mut next_lookup = rt::now();
    while !is_used_here() {
        if next_lookup <= rt::now() {
            // The task `vault checks` reports a vault that fails.
            if matches!(node.has_objects_in(vault).await, Ok(true)) {
                return;
            }
            next_lookup = rt::now() + LOOKUP_INTERVAL;
        }
        rt::sleep(POLL_INTERVAL).await;
    }
}

async fn await_change(node: &Archive, described: &RegionDescription) {
    let mut compared = None;
    loop {
        let (global, region) = (node.control.global_state(), node.control.region_state());
        let versions = Some((global.revision(), region.applied()));
        if versions != compared && !describe(node, &global, &region).has_content_of(described) {
            return;
        }
        compared = versions;
        drop((global, region));
        rt::sleep(POLL_INTERVAL).await;
    }
}

/// Appends a description unless the newest one is current. Returns this node's own if the vault was found to be current,
/// so a new description is always read back by the next call.
async fn update(node: &Archive, vault: &str) -> Result<Option<RegionDescription>, VaultError> {
    let stored = node.own_descriptions(vault).await?;
    let newest = stored.newest().await?;
    let Some(region) = node.region_as_of_now().await else { return Ok(None) };
    let own = describe(node, &node.control.global_state(), &region);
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

fn describe(node: &Archive, global: &GlobalState, region: &RegionState) -> RegionDescription {
    let (mut regions, mut former_regions) = (Vec::new(), Vec::new());
    for (name, record) in global.regions() {
        let incarnation = record.id.incarnation;
        former_regions.extend((0..incarnation).map(|earlier| stored_name(name, earlier)));
        let has_nodes = global.nodes_of(name).next().is_some();
        let list = if has_nodes { &mut regions } else { &mut former_regions };
        list.push(stored_name(name, incarnation));
    }
    let global_tables = global.tables().iter().filter_map(|(name, it)| global_table(name, it));
    let tables = region.tables().values().filter(|table| {
        table.is_visible() && !table.is_scratch() && table.status != TableStatus::Deleting
    });
    RegionDescription {
        region: node.own_archive().map(|own| own.region).unwrap_or_default(),
        at_ms: node.options.clock.now_ms(),
        last_backup: region.last_backup().0,
        tables: tables.map(|it| table(it)).collect(),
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
    let kinesis = table.live_kinesis().filter(|it| it.status != KinesisStatus::Disabling);
    DescribedTable {
        id: table.id.0,
        name: table.name.clone(),
        created_ms: table.created_ms,
        kinesis: kinesis.map(|it| KinesisStream {
            stream_arn: it.stream_arn.clone(),
            precision: it.precision.map(|precision| match precision {
                Precision::Millisecond => KinesisPrecision::Millisecond,
                Precision::Microsecond => KinesisPrecision::Microsecond,
            }),
        }),
        regional_settings: settings.map(|(name, _)| name.to_owned()).collect(),
    }
}

/// `None` for a table that is losing all its replicas.
fn global_table(name: &str, table: &GlobalTable) -> Option<DescribedGlobalTable> {
    let strong = table.strong.as_ref().filter(|it| it.phase == Phase::Shared);
    let staying = table.replicas.iter().filter(|(region, replica)| {
        matches!(replica.status, ReplicaStatus::Active | ReplicaStatus::Creating)
            && table.strong.as_ref().is_none_or(|it| it.admits(region))
    });
    let replicas: Vec<String> = staying.map(|(region, _)| region.clone()).collect();
    let read_share = table.read_share.clone();
    (!replicas.is_empty()).then(|| DescribedGlobalTable {
        id: table.table.0,
        name: name.to_owned(),
        replicas,
        is_strong: strong.is_some(),
        witness: strong.and_then(|it| Some(it.witness.as_ref()?.region.clone())),
        write_region: table.write_region.region.clone(),
        read_share: read_share.map(|it| ReadShare { region: it.region, percent: it.percent }),
        rpo_limit_ms: table.rpo_limit.map(RpoLimit::ms),
    })
}
