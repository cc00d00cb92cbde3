//! Admin calls about regions.

use crate::node::Node;
use futures_util::future::join_all;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{
    Conflict, ConflictingWrite, Conflicts, FailurePolicy, Lag, Lags, NodeEndpoints, Region,
    RegionFailed, RegionState, Regions, TableState,
};
use meridian_base::{NodeId, TableId, Version};
use meridian_control::feature_level::Feature;
use meridian_control::global::{GlobalState, NodeRecord, RegionStatus};
use meridian_geo::ReceivedTimestamps;
use meridian_partition::ConflictRecord;
use meridian_replica::errors::unavailable;
use meridian_replica::messages::regions::Findings;
use meridian_replication::regions::record;
use meridian_replication::watch::{holders, lag_ms};
use meridian_runtime as rt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

/// How long a command waits for the global group to elect a leader.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Node {
    /// The regions of the cluster and their states.
    pub(crate) async fn list_regions(&self, survivors: bool) -> Regions {
        let global = self.control.global_state();
        let (voters, is_settled) = self.global_voters();
        let has_handovers = global.feature_level().allows(Feature::Handovers);
        let regions = global.regions().iter().map(async |(name, region)| {
            let survivors_equal = match region.status {
                RegionStatus::Lost if survivors => {
                    Some(self.replication.survivors_are_equal(&global, name).await)
                }
                _ => None,
            };
            let target = match &region.status {
                RegionStatus::Draining { target } => Some(target.clone()),
                RegionStatus::Active
                | RegionStatus::Evacuated
                | RegionStatus::Lost
                | RegionStatus::Recovering => None,
            };
            let silent = global.silences().get(name).map(|by| by.keys().cloned().collect());
            let silent: Vec<String> = silent.unwrap_or_default();
            Region {
                name: name.clone(),
                number: Some(region.id.number),
                state: RegionState::from(&region.status),
                epoch: region.epoch,
                since_ms: region.since_ms,
                restored_ms: region.restored_ms,
                incarnation: region.id.incarnation.into(),
                rebuild_completed: global.has_completed_rebuild(name),
                handover: has_handovers.then_some(&region.handover).map(Into::into),
                target,
                silent_to: silent,
                silent_ms: self.silent_ms(name),
                round_trip_ms: self.round_trip_ms(name),
                votes: Some(global.nodes_of(name).filter(|(id, _)| voters.contains(id)).count()),
                rival: self.rivals.lock().expect("no holder panics").contains(name),
                endpoints: Some(endpoints(&global, name)),
                survivors_equal,
            }
        });
        Regions {
            own: self.options.region.clone(),
            version: Some(env!("CARGO_PKG_VERSION").to_owned()),
            applied: Some(global.revision()),
            tables_digest: Some(self.tables_digest()),
            votes_settled: Some(is_settled),
            region_failure_policy: Some(if self.options.auto_fail_ms.is_some() {
                FailurePolicy::Auto
            } else {
                FailurePolicy::Manual
            }),
            regions: join_all(regions).await,
            notices: self.notices.list(),
            table_routes: super::table_routes::list(&global),
        }
    }

    /// Changes with the names and states of this region's tables, so that routers list them only then.
    fn tables_digest(&self) -> String {
        let mut hasher = DefaultHasher::new();
        let state = self.control.region_state();
        for table in state.tables().values().filter(|table| table.restore_test().is_none()) {
            (&table.name, TableState::from(table.status).as_str()).hash(&mut hasher);
        }
        format!("{:016x}", hasher.finish())
    }

    /// The conflicts that this region found in a table.
    pub(crate) async fn list_conflicts(&self, table: &str) -> Result<Conflicts, AdminError> {
        let catalog = self.catalog();
        let unknown = || AdminError::no_table(table);
        let record = catalog.table(table).ok_or_else(unknown)?;
        let (id, listed) = (record.id, record.retired().chain(record.partitions.iter().copied()));
        let partitions =
            listed.filter_map(|id| catalog.partition(id)).map(|partition| async move {
                self.replication
                    .findings(
                        partition.id,
                        &holders(&self.replication, partition),
                        Findings::Conflicts,
                    )
                    .await
            });
        let mut conflicts = Vec::new();
        for records in join_all(partitions).await {
            for bytes in records.map_err(unavailable)? {
                let record = ConflictRecord::decode(&bytes).map_err(unavailable)?;
                conflicts.push(self.describe_conflict(table, id, &record));
            }
        }
        Ok(Conflicts { conflicts })
    }

    fn describe_conflict(&self, table: &str, id: TableId, record: &ConflictRecord) -> Conflict {
        let side = |version: Version, deleted: bool| {
            let region = self.region_name(version.region.number);
            ConflictingWrite { version: version.to_string(), region, deleted }
        };
        Conflict {
            table: table.to_owned(),
            found_in: self.options.region.clone(),
            found_ms: record.found_ms,
            key: self.key_json(id, &record.key),
            kept: side(record.kept, record.kept_deleted),
            lost: side(record.lost, record.lost_deleted),
            diverged: record.diverged,
        }
    }

    /// How far this region is behind the others: the age of the newest closed version that holds
    /// over a whole table.
    pub(crate) async fn lags(&self) -> Lags {
        let replication_status = self.replication.standing_of(&self.options.region).await;
        let now_ms = self.options.clock.now_ms();
        let lags = replication_status.origins().into_iter().map(|(table, region)| {
            let received = replication_status.received_of(table);
            let closed = ReceivedTimestamps::new(&received).closed(region, &[], None);
            let closed = closed.filter(|closed| closed.0 > 0);
            let lag_ms = closed.and_then(|closed| lag_ms(closed, now_ms));
            let (table, origin) = self.names(table, region);
            Lag { table, origin, target: self.options.region.clone(), lag_ms }
        });
        Lags { lag: lags.collect() }
    }

    /// Marks a region Lost.
    pub(crate) async fn region_fail(
        &self,
        region: &str,
        override_epoch: Option<u64>,
        force: bool,
    ) -> Result<RegionFailed, AdminError> {
        let deadline = rt::now() + QUORUM_TIMEOUT;
        let known = loop {
            let is_confirmed = self.replication.confirm_global().await;
            let known = record(&self.control.global_state(), region)?.clone();
            if known.status != RegionStatus::Lost {
                break known;
            }
            // A stale state may predate the region's failback.
            if is_confirmed {
                return Ok(RegionFailed {
                    region: region.to_owned(),
                    state: RegionState::Lost,
                    epoch: known.epoch,
                });
            }
            if rt::now() >= deadline {
                return Err(unavailable(format!(
                    "node {} last saw {region} as Lost, but cannot reach a quorum of the global group to confirm \
                     it: ask another node with --endpoint, or pass --without-majority if the majority is permanently lost",
                    self.id()
                )));
            }
            rt::sleep(POLL_INTERVAL).await;
        };
        if !force && self.region_answers(region) {
            return Err(AdminError::Refused(format!(
                "{region} answers: if it takes writes, leave it without a lost one by `region evacuate \
                 {region}`; if it does not, mark it Lost with --force"
            )));
        }
        let expected = override_epoch.unwrap_or(known.epoch);
        if force && expected == known.epoch && !self.region_answers(region) {
            self.activate_successor(region).await?;
        }
        let epoch = match self.replication.move_region(region, RegionStatus::Lost, expected).await {
            Ok(epoch) => epoch,
            Err(AdminError::Unavailable(why)) => return Err(no_majority(&why, override_epoch)),
            Err(error) => return Err(error),
        };
        Ok(RegionFailed { region: region.to_owned(), state: RegionState::Lost, epoch })
    }

    /// Makes a Recovering region Active if only `failed` takes traffic. Its failback cannot catch up with a region
    /// that is down, and the last serving region cannot become Lost.
    async fn activate_successor(&self, failed: &str) -> Result<(), AdminError> {
        let global = self.control.global_state();
        if global.regions().iter().any(|(name, it)| name != failed && it.status.takes_traffic()) {
            return Ok(());
        }
        for (name, other) in global.regions().iter().filter(|(name, _)| *name != failed) {
            if other.status == RegionStatus::Recovering
                && self.replication.confirmed_standing_of(name).await.is_some()
            {
                tracing::warn!(
                    region = name.as_str(),
                    "activating a recovering region before it has caught up, because no other \
                     region takes traffic"
                );
                self.replication.move_region(name, RegionStatus::Active, other.epoch).await?;
                break;
            }
        }
        Ok(())
    }

    /// For how long no node of a region was heard here, ms; none if never, or for one without nodes.
    fn silent_ms(&self, region: &str) -> Option<u64> {
        if region == self.options.region {
            return Some(0);
        }
        let global = self.control.global_state();
        let silent = global.nodes_of(region).filter_map(|(id, _)| self.peers.link(id).silent).min();
        silent.map(|silent| u64::try_from(silent.as_millis()).unwrap_or(u64::MAX))
    }

    /// The shortest round trip that this node recently measured to another node of a region, ms.
    fn round_trip_ms(&self, region: &str) -> Option<f64> {
        let global = self.control.global_state();
        let shortest =
            global.nodes_of(region).filter_map(|(id, _)| self.peers.round_trip(id)).min();
        shortest.map(|took| took.as_micros() as f64 / 1000.0)
    }
}

/// Where the nodes of a region are reached.
fn endpoints(global: &GlobalState, region: &str) -> Vec<NodeEndpoints> {
    let endpoint = |(id, node): (NodeId, &NodeRecord)| {
        let addresses = &node.addresses;
        NodeEndpoints {
            node: id.0,
            client: addresses.client.clone(),
            admin: addresses.admin.clone(),
        }
    };
    global.nodes_of(region).map(endpoint).collect()
}

/// What an operator is told when the global group does not answer.
fn no_majority(why: &str, override_epoch: Option<u64>) -> AdminError {
    let text = match override_epoch {
        None => format!(
            "{why}: it has lost its majority. If no node of the region will respond again soon, \
             recreate the group without it by passing --without-majority; routers leave a silent \
             region by themselves in any case"
        ),
        Some(_) => format!(
            "{why}: an epoch does not replace its majority, --without-majority does. Routers leave a silent region \
             by themselves in any case"
        ),
    };
    AdminError::Unavailable(text)
}
