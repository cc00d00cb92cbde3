//! Adding regions to the cluster and removing them permanently.
//!
//! # Invariants
//!
//! - A region is removed only once the remaining regions all have every change that any of them
//!   received from it, unless the operator forces the removal.
//! - An interrupted command resumes where it stopped when it is run again.
//! - A rebuild reuses no node id of a Lost region. A node whose invitation failed cannot be distinguished from a
//!   member whose disk was emptied, so the response asks the operator to give it a new id.
//!
//! Tested by `cluster_tests/regions/region_members.rs`.

use crate::membership::bootstrap::{self, Heard};
use crate::node::Node;
use futures_util::future::join_all;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{
    Fill, RegionAdded, RegionRemoved, RegionState, ReplicaState, TableFill,
};
use meridian_api::backend::ReplicaChange;
use meridian_base::{LogIndex, NodeId};
use meridian_control::feature_level::Feature;
use meridian_control::global::{Command, GlobalState, Refusal, RegionRecord, RegionStatus};
use meridian_raft::rt;
use meridian_replica::errors::{refused, unavailable};
use meridian_replica::messages::regions::{RegionsAnswer, RegionsRequest};
use meridian_replication::failover::relay::absent_from_relay;
use meridian_replication::regions::record;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a newly bootstrapped region may take to respond.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Node {
    /// Takes a region in, with its nodes that have called this one; gives up the lost one of that name first
    /// where it is to be rebuilt.
    pub(crate) async fn region_add(
        &self,
        region: &str,
        rebuild: bool,
    ) -> Result<RegionAdded, AdminError> {
        let Some(founded) = self.identity_file.founding() else {
            return Err(AdminError::Refused("this node belongs to no cluster".into()));
        };
        // On a stale state, new nodes would be added to the region that they are to replace.
        let global = self.confirmed_global().await.map_err(unavailable)?;
        let has_nodes = global.nodes_of(region).next().is_some();
        let is_lost = |region: &RegionRecord| {
            matches!(region.status, RegionStatus::Lost | RegionStatus::Recovering)
        };
        let gives_up = rebuild && has_nodes && global.regions().get(region).is_some_and(is_lost);
        let is_new = |id: &u64| !global.nodes().contains_key(&NodeId(*id));
        if gives_up || !has_nodes {
            let callers = self.callers_of(region).await;
            if !callers.keys().any(is_new) {
                let mut text = vec![format!(
                    "no new node of {region} has called this node: start them with empty data directories, node ids \
                     that were never registered, and a peer address of each living region among their seeds"
                )];
                if gives_up && self.replication.region_answers(region) {
                    text.push(format!(
                        "its registered nodes respond: to keep them, or to continue an interrupted rebuild, first run \
                         `region failback {region}`"
                    ));
                }
                let nodes = waiting_ids(callers.values());
                text.extend(nodes.iter().map(used_id_warning));
                let message = text.join("; ");
                return Err(match nodes.is_empty() {
                    true => AdminError::NotFound(message),
                    false => AdminError::NodeIdsUsed { nodes, message },
                });
            }
        }
        let given_up = if gives_up { Some(self.region_remove(region, false).await?) } else { None };
        self.open_region(region).await?;
        let callers = self.callers_of(region).await;
        let global = self.control.global_state();
        let (removed, mut callers): (Vec<_>, Vec<_>) = callers.into_iter().partition(|(id, _)| {
            global.nodes().get(&NodeId(*id)).is_some_and(|known| known.state.is_removed())
        });
        // An interrupted call may have registered the region's first node without inviting it.
        callers.sort_by_key(|(id, _)| !global.nodes().contains_key(&NodeId(*id)));
        for (id, Heard { founder, .. }) in &callers {
            let global = self.control.global_state();
            let is_first = global.nodes_of(region).all(|(known, _)| known.0 == *id);
            self.register(NodeId(*id), founder, &founded, is_first).await?;
            self.invite(founder, &founded, is_first.then_some(*id)).await?;
        }
        self.await_region(region).await?;
        let used_node_ids = waiting_ids(removed.iter().map(|(_, caller)| caller));
        let nodes: Vec<u64> =
            self.control.global_state().nodes_of(region).map(|(id, _)| id.0).collect();
        Ok(RegionAdded {
            region: region.to_owned(),
            state: RegionState::Active,
            nodes,
            tables: given_up.map(|removed| removed.tables),
            warnings: used_node_ids.iter().map(used_id_warning).collect(),
            used_node_ids,
        })
    }

    /// The nodes of a region that have called this one without a cluster and still respond.
    async fn callers_of(&self, region: &str) -> BTreeMap<u64, Heard> {
        let callers = self.callers.lock().expect("no holder panics").clone();
        let of_region = callers.iter().filter(|(_, one)| one.region == region);
        let cluster = self.identity_file.founding().map(|founded| founded.cluster);
        let asked = of_region.map(|(id, one)| async {
            let (addr, own) = (&one.addresses.peer, self.founder());
            let heard = bootstrap::hello(&self.peers, addr, self.id(), &own, cluster).await;
            if let Err(why) = &heard {
                tracing::warn!(
                    node = *id,
                    why,
                    "a node that called does not answer, and is left out"
                );
            }
            let heard = heard.ok().filter(|it| it.node == *id && it.founder.region == region)?;
            Some((*id, heard))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Creates a new region, or starts a new incarnation of a region whose nodes have all been
    /// removed.
    async fn open_region(&self, region: &str) -> Result<(), AdminError> {
        let global = self.control.global_state();
        let Some(known) = global.regions().get(region) else {
            let at_ms = self.options.clock.now_ms();
            let command = Command::AddRegion { region: region.to_owned(), at_ms };
            return refused(self.control.global(&command).await).map(drop);
        };
        let had_nodes = global.nodes().values().any(|node| node.region == region);
        if !had_nodes || global.nodes_of(region).next().is_some() {
            return Ok(());
        }
        let mut epoch = known.epoch;
        if !matches!(known.status, RegionStatus::Lost | RegionStatus::Recovering) {
            epoch = self.replication.move_region(region, RegionStatus::Lost, epoch).await?;
        }
        let command = Command::RebuildRegion { region: region.to_owned(), expected_epoch: epoch };
        refused(self.control.global(&command).await)?;
        self.return_to_service(region).await
    }

    /// Makes a lost region Active that has nothing which others would have to get.
    async fn return_to_service(&self, region: &str) -> Result<(), AdminError> {
        loop {
            self.replication.confirm_global().await;
            let known = record(&self.control.global_state(), region)?.clone();
            let next = match known.status {
                RegionStatus::Lost => RegionStatus::Recovering,
                RegionStatus::Recovering => RegionStatus::Active,
                RegionStatus::Active | RegionStatus::Draining { .. } | RegionStatus::Evacuated => {
                    return Ok(());
                }
            };
            self.replication.move_region(region, next, known.epoch).await?;
        }
    }

    /// Waits until a region has a leader, and is Active.
    async fn await_region(&self, region: &str) -> Result<(), AdminError> {
        let deadline = rt::now() + BOOTSTRAP_TIMEOUT;
        loop {
            if self.is_founded(region).await {
                self.replication.confirm_global().await;
                let global = self.control.global_state();
                if global.tables_of(region).next().is_none() {
                    // While nobody reached its nodes it may have been taken for lost.
                    return self.return_to_service(region).await;
                }
                let known = record(&global, region)?;
                if matches!(known.status, RegionStatus::Lost | RegionStatus::Recovering) {
                    return Err(AdminError::Refused(format!(
                        "{region} is {} and its nodes have data: bring it back by `region failback {region}`",
                        known.status.name()
                    )));
                }
                return Ok(());
            }
            if rt::now() >= deadline {
                let limit = BOOTSTRAP_TIMEOUT.as_secs();
                let text =
                    format!("the nodes of {region} did not bootstrap the region within {limit} s");
                return Err(unavailable(text));
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }

    async fn is_founded(&self, region: &str) -> bool {
        let global = self.control.global_state();
        for (node, _) in global.nodes_of(region) {
            let asked = self.replication.ask_regions(node, &RegionsRequest::RegionIndex).await;
            if let Ok(RegionsAnswer::Index(index)) = asked {
                return LogIndex(index) > LogIndex(0);
            }
        }
        false
    }

    /// Gives a region replicas of this region's tables; tells how far each is.
    pub(crate) async fn region_fill(
        &self,
        region: &str,
        tables: Option<Vec<String>>,
    ) -> Result<Fill, AdminError> {
        // A stale state still shows the replicas that a region had before its rebuild, and a stale catalog lacks tables.
        let is_current =
            self.replication.confirm_global().await && self.region_as_of_now().await.is_some();
        let stale = (!is_current).then(|| format!("node {} cannot reach a quorum", self.id()));
        if is_current {
            record(&self.control.global_state(), region)?;
        }
        if region == self.options.region {
            return Err(AdminError::Invalid(format!("{region} is filled by other regions")));
        }
        let catalog = self.catalog();
        let own = catalog.tables_after(None).map(|table| table.name.clone());
        let is_wanted = |name: &String| tables.as_ref().is_none_or(|tables| tables.contains(name));
        let mut shown = Vec::new();
        for name in own.filter(is_wanted) {
            if let Some(problem) = &stale {
                shown.push(TableFill { name, replica: None, problem: Some(problem.clone()) });
                continue;
            }
            let replica = || {
                let global = self.control.global_state();
                global.tables().get(&name)?.status_in(region)
            };
            let mut problem = None;
            if replica().is_none() {
                let create = vec![ReplicaChange::Create(region.to_owned())];
                let created = self.replication.change_replicas(&name, create).await;
                problem = created.err().map(|error| error.to_string());
            }
            let state = replica().map(ReplicaState::from);
            shown.push(TableFill { name, replica: state, problem });
        }
        Ok(Fill { region: region.to_owned(), tables: shown, problem: stale })
    }

    /// Gives a lost region up: its replicas and its nodes are forgotten.
    pub(crate) async fn region_remove(
        &self,
        region: &str,
        force: bool,
    ) -> Result<RegionRemoved, AdminError> {
        let global = self.confirmed_global().await.map_err(unavailable)?;
        let known = record(&global, region)?;
        if !matches!(known.status, RegionStatus::Lost | RegionStatus::Recovering) {
            return Err(AdminError::Refused(format!(
                "{region} is {}: only a lost region is given up. Evacuate it, stop its nodes, and mark it \
                 Lost by `region fail {region}`",
                known.status.name()
            )));
        }
        if !force && self.replication.region_answers(region) {
            return Err(AdminError::Refused(format!(
                "{region} answers: bring it back by `region failback {region}`, or stop its nodes; --force \
                 gives up what only it has"
            )));
        }
        if !force && let Some(other) = absent_from_relay(&global, region) {
            return Err(AdminError::Refused(format!(
                "{other} is Lost too, and may lack the last writes of {region}: run `region failback {other}` \
                 first. If it will not return with its data, wait until `admin regions` shows that the survivors \
                 are equal, and run `region remove {other} --force`"
            )));
        }
        let mut epoch = known.epoch;
        if known.status == RegionStatus::Recovering {
            // Its disks were lost during a failback. The survivors relay only the changes of a Lost region.
            epoch = self.replication.move_region(region, RegionStatus::Lost, epoch).await?;
        }
        if !force && !self.replication.survivors_are_equal(&global, region).await {
            return Err(AdminError::Unavailable(format!(
                "the other regions still give each other what they had of {region}: try again in some \
                 seconds, or once no replica of its tables is CREATING. `admin regions` shows when they are equal, and \
                 `admin tasks` what fails; --force does not wait"
            )));
        }
        let had: Vec<&str> = global.tables_of(region).map(|(name, _, _)| name.as_str()).collect();
        tracing::info!(region, tables = had.join(","), "a lost region is being given up");
        self.retire(&global, region, epoch).await?;
        tracing::info!(region, "a lost region is given up");
        let names = |are_lost: bool| {
            let all = global.tables_of(region);
            let chosen = all.filter(|(_, table, _)| table.is_lost_with(region) == are_lost);
            chosen.map(|(name, _, _)| name.clone()).collect()
        };
        Ok(RegionRemoved {
            region: region.to_owned(),
            state: RegionState::Removed,
            nodes: global.nodes_of(region).map(|(id, _)| id.0).collect(),
            tables: names(false),
            gone: names(true),
        })
    }

    /// Removes the replicas and nodes of a region that is Lost at `epoch`.
    pub(crate) async fn retire(
        &self,
        global: &GlobalState,
        region: &str,
        epoch: u64,
    ) -> Result<(), AdminError> {
        let at_ms = self.options.clock.now_ms();
        if global.feature_level().allows(Feature::RegionRetirement) {
            let command =
                Command::RetireRegion { region: region.to_owned(), expected_epoch: epoch, at_ms };
            return match self.control.global(&command).await {
                Ok(Err(Refusal::StaleEpoch { .. })) => {
                    Err(removal_stopped(region, "nothing was removed"))
                }
                result => refused(result).map(drop),
            };
        }
        for (name, _, _) in global.tables_of(region) {
            let next_steps = || self.control.global_state().retirement_steps(name, region, at_ms);
            while let steps @ [_, ..] = next_steps().as_slice() {
                for step in steps {
                    self.propose_while_lost(region, epoch, step).await?;
                }
            }
        }
        for (node, _) in global.nodes_of(region) {
            let command = Command::RemoveNode { node, replaced_by: None };
            self.propose_while_lost(region, epoch, &command).await?;
        }
        Ok(())
    }

    /// Proposes one step of a removal below feature level 3. This is no fence: the step can take effect just after a
    /// failback has begun.
    async fn propose_while_lost(
        &self,
        region: &str,
        epoch: u64,
        command: &Command,
    ) -> Result<(), AdminError> {
        let global = self.confirmed_global().await.map_err(unavailable)?;
        if record(&global, region)?.epoch != epoch {
            return Err(removal_stopped(
                region,
                "some of its replicas and nodes may have been removed",
            ));
        }
        match self.control.global(command).await {
            // The table changed concurrently, and its steps are planned again.
            Ok(Err(Refusal::TableNotFound | Refusal::ReplicaNotFound | Refusal::LastReplica)) => {
                Ok(())
            }
            result => refused(result).map(drop),
        }
    }
}

fn removal_stopped(region: &str, effect: &str) -> AdminError {
    AdminError::Refused(format!(
        "the state of {region} changed during its removal, for example by a failback, and {effect}: check \
         `admin regions`, and repeat the command if the region is still to be removed"
    ))
}

/// The callers that are waiting to join.
fn waiting_ids<'h>(callers: impl Iterator<Item = &'h Heard>) -> Vec<u64> {
    callers.filter(|caller| caller.founding.is_none()).map(|caller| caller.node).collect()
}

fn used_id_warning(node: &u64) -> String {
    format!(
        "node {node} cannot join because its id was used before: restart it with a new node_id and an empty data \
         directory, and repeat this command with --tables"
    )
}
