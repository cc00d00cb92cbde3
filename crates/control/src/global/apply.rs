//! Applies committed commands to the global state: the cluster, its regions and nodes.
//!
//! # Invariants
//!
//! - A rejected command changes nothing but the applied index.
//! - Each change of a region's status, incarnation or `restored_ms` raises its epoch by one.
//!
//! Tested by `global/tests.rs`.

use super::{
    ClusterInfo, Command, CommandResult, Done, GlobalState, Handover, NodeRecord, Refusal,
    RegionRecord, RegionStatus, Silence, legacy,
};
use crate::feature_level::FeatureLevel;
use crate::node::{NodeAddresses, NodeState};
use crate::table_settings::table_route::RouteRefusal;
use meridian_base::{LogIndex, NodeId, RegionId};
use std::collections::BTreeSet;

impl GlobalState {
    /// Applies the command at `index`. A command that was applied before is refused.
    pub fn apply(&mut self, index: LogIndex, command: &Command) -> CommandResult {
        if index <= self.applied {
            return Err(Refusal::Replayed);
        }
        self.applied = index;
        let is_first_command =
            matches!(command, Command::InitCluster { .. } | Command::Refound { .. });
        if !is_first_command && (self.cluster.is_none() || self.is_predecessor()) {
            return Err(Refusal::NotInitialised);
        }
        if self.rules().has_fencing && command.needs_precondition() {
            return Err(Refusal::Unconditional);
        }
        // `Refound` replaces the whole state, so the previous state says nothing about the next one.
        let is_checked = cfg!(debug_assertions) && !matches!(command, Command::Refound { .. });
        let before = is_checked.then(|| self.clone());
        let result = self.execute_and_reconcile(command);
        if let Some(before) = before {
            self.assert_transition(&before, &result);
        }
        result
    }

    /// Executes a command, and then updates the routes and versions of the tables.
    fn execute_and_reconcile(&mut self, command: &Command) -> CommandResult {
        let tables = self.tables.clone();
        let had_fencing = self.rules().has_fencing;
        let done = self.execute(command)?;
        if self.rules().has_fencing {
            self.reconcile_routes();
            let is_new_group = matches!(command, Command::Refound { .. });
            self.stamp_tables((had_fencing && !is_new_group).then_some(&*tables));
        }
        Ok(done)
    }

    pub(super) fn execute(&mut self, command: &Command) -> CommandResult {
        legacy::admit(self.feature_level, command)?;
        match command {
            Command::If { expected, commands } => self.execute_if(expected, commands),
            Command::Share(shares) => self.share(shares),
            Command::CopyLifecycle { node, lifecycle } => self.copy_lifecycle(*node, *lifecycle),
            Command::Operation(command) => self.change_operation(command),
            Command::Outage(command) => self.change_outages(command),
            Command::Drill(command) => self.change_drills(command),
            Command::CompleteMove { executor, at_ms } => self.complete_move(*executor, *at_ms),
            Command::ShareReads { name, share } => self.share_reads(name, share.as_ref()),
            Command::RestoreRoute { name, region, route } => {
                self.restore_route(name, region, *route)
            }
            Command::Settings(command) => self.change_settings_copies(command),
            Command::Deliveries(report) => self.record_deliveries(report),
            Command::InheritProgress(inheritance) => self.inherit_progress(inheritance),
            Command::BackupPlan(command) => self.change_plan(command),
            Command::Objective { name, objective } => {
                self.change_objective(name, objective.as_deref())
            }
            Command::ExtendObjective { name, objective } => self.extend_objective(name, objective),
            Command::Trigger { name, change } => self.change_trigger(name, change),
            Command::Refound { state } => self.refound(state),
            Command::InitCluster { cluster, regions, at_ms } => {
                self.init_cluster(cluster, regions, *at_ms)
            }
            Command::AddRegion { region, at_ms } => self.add_region(region, *at_ms),
            Command::RebuildRegion { region, expected_epoch } => {
                self.rebuild_region(region, *expected_epoch)
            }
            Command::RetireRegion { region, expected_epoch, at_ms } => {
                self.retire_region(region, *expected_epoch, *at_ms)
            }
            Command::SetRegionState { region, to, expected_epoch, at_ms } => {
                self.set_region_state(region, to, *expected_epoch, *at_ms)
            }
            Command::MarkLostAutomatically { region, expected_epoch, decided_by, at_ms } => {
                self.mark_lost_automatically(region, *expected_epoch, *decided_by, *at_ms)
            }
            Command::ConfirmLoss { region, expected_epoch } => {
                self.confirm_loss(region, *expected_epoch)
            }
            Command::SetWitness { region, is_witness } => self.set_witness(region, *is_witness),
            Command::ReportSilence { by, about, since_ms, at_ms } => {
                self.report_silence(by, about, *since_ms, *at_ms)
            }
            Command::UpsertNode { node, region, zone, addresses } => {
                self.upsert_node(*node, region, zone, addresses)
            }
            Command::ClaimNode { node, claim, region, zone, addresses } => {
                self.claim_node(*node, *claim, region, zone, addresses)
            }
            Command::DrainNode { node, drain } => self.drain_node(*node, *drain),
            Command::LoseNodeLog { node, loss } => self.lose_node_log(*node, *loss),
            Command::ReturnNode { node, loss } => self.return_node(*node, *loss),
            Command::RemoveNode { node, replaced_by } => self.remove_node(*node, *replaced_by),
            Command::ChangeIdentities(change) => {
                let applied = self.identities.apply(change);
                applied.map(|()| Done::Changed).map_err(Refusal::Identities)
            }
            Command::RaiseFeatureLevel { level, confirmed } => {
                self.raise_feature_level(*level, confirmed)
            }
            Command::ReleaseOldBackups => {
                self.has_backup_hold = false;
                Ok(Done::Changed)
            }
            Command::CompleteHandover(completion) => self.complete_handover(completion),
            Command::StartDrain(start) => self.start_drain(start),
            Command::InterruptDrain { region, expected_epoch } => {
                self.interrupt_drain(region, *expected_epoch)
            }
            Command::CancelHandover { region, handover_epoch } => {
                self.cancel_handover(region, *handover_epoch)
            }
            Command::Strong { .. }
            | Command::CreateGlobalTable { .. }
            | Command::AddReplica { .. }
            | Command::ReplicaActive { .. }
            | Command::ReplicaFailed { .. }
            | Command::RemoveReplica { .. }
            | Command::ReplicaRemoved { .. }
            | Command::ReplicaDrained { .. }
            | Command::Release { .. }
            | Command::SetRpoLimit { .. }
            | Command::UpdateTableDefinition { .. } => self.apply_to_tables(command),
        }
    }

    fn init_cluster(&mut self, cluster: &str, regions: &[String], at_ms: u64) -> CommandResult {
        if let Some(known) = &self.cluster {
            // A retry of the same initialisation gets the same result as the first attempt.
            let same = known.id == cluster && regions.iter().all(|r| self.regions.contains_key(r));
            return if same { Ok(Done::Changed) } else { Err(Refusal::InitialisedOtherwise) };
        }
        let distinct: BTreeSet<&String> = regions.iter().collect();
        if regions.is_empty() || distinct.len() != regions.len() {
            return Err(Refusal::InitialisedOtherwise);
        }
        if regions.len() > usize::from(u16::MAX) {
            return Err(Refusal::LimitExceeded);
        }
        self.cluster = Some(ClusterInfo { id: cluster.to_owned(), created_ms: at_ms });
        regions.iter().try_for_each(|region| self.add_region(region, at_ms).map(|_| ()))?;
        Ok(Done::Changed)
    }

    fn raise_feature_level(&mut self, level: FeatureLevel, confirmed: &[NodeId]) -> CommandResult {
        if level > self.feature_level {
            if let Some(node) = self.members().find(|node| !confirmed.contains(node)) {
                return Err(Refusal::Unconfirmed { node });
            }
            // A new cluster gets its level before it registers its first node.
            let is_new = self.nodes.is_empty();
            self.has_backup_hold |= !is_new && !self.is_supported() && level > FeatureLevel::FLOOR;
            self.feature_level = level;
            self.has_always_recorded_misses |= is_new && self.rules().records_misses;
        }
        Ok(Done::Changed)
    }

    fn add_region(&mut self, name: &str, at_ms: u64) -> CommandResult {
        if self.regions.contains_key(name) {
            return Err(Refusal::RegionExists);
        }
        let highest = self.regions.values().map(|region| region.id.number).max().unwrap_or(0);
        let highest = highest.max(self.predecessors.region_number);
        let number = highest.checked_add(1).ok_or(Refusal::LimitExceeded)?;
        let id = RegionId::new(number);
        let status = RegionStatus::Active;
        let record = RegionRecord {
            id,
            status,
            epoch: 1,
            since_ms: at_ms,
            restored_ms: None,
            handover: Handover::default(),
            automatic_loss: None,
            is_witness: false,
        };
        self.regions.insert(name.to_owned(), record);
        Ok(Done::Region(id))
    }

    pub(super) fn region_at_epoch(
        &self,
        name: &str,
        expected_epoch: u64,
    ) -> Result<&RegionRecord, Refusal> {
        let region = self.regions.get(name).ok_or(Refusal::RegionNotFound)?;
        if region.epoch != expected_epoch {
            return Err(Refusal::StaleEpoch { current: region.epoch });
        }
        Ok(region)
    }

    fn rebuild_region(&mut self, name: &str, expected_epoch: u64) -> CommandResult {
        let region = self.region_at_epoch(name, expected_epoch)?;
        match region.status {
            RegionStatus::Lost | RegionStatus::Recovering => {}
            RegionStatus::Active | RegionStatus::Draining { .. } | RegionStatus::Evacuated => {
                return Err(Refusal::IllegalMove { from: region.status.clone() });
            }
        }
        let incarnation = region.id.incarnation.checked_add(1).ok_or(Refusal::LimitExceeded)?;
        let region = self.regions.get_mut(name).ok_or(Refusal::RegionNotFound)?;
        self.decided_shares.remove(name);
        region.id.incarnation = incarnation;
        region.epoch += 1;
        let id = region.id;
        // The entry that removed the region may not have recorded its lost replicas.
        self.record_lost_replicas(name);
        self.change_open_outage(name, |outage| outage.is_discarded = true);
        Ok(Done::Region(id))
    }

    pub(super) fn set_region_state(
        &mut self,
        name: &str,
        to: &RegionStatus,
        expected_epoch: u64,
        at_ms: u64,
    ) -> CommandResult {
        let region = self.region_at_epoch(name, expected_epoch)?;
        if !region.status.may_become(to) {
            return Err(Refusal::IllegalMove { from: region.status.clone() });
        }
        match to {
            RegionStatus::Draining { target } => self.check_drain_target(name, target)?,
            RegionStatus::Lost | RegionStatus::Evacuated if !self.another_region_serves(name) => {
                return Err(Refusal::LastRegion);
            }
            RegionStatus::Active
            | RegionStatus::Evacuated
            | RegionStatus::Lost
            | RegionStatus::Recovering => {}
        }
        self.record_outage_status(name, to, at_ms);
        let region = self.regions.get_mut(name).ok_or(Refusal::RegionNotFound)?;
        if region.status == RegionStatus::Recovering && to.is_active() {
            region.restored_ms = Some(at_ms);
        }
        if *to != RegionStatus::Recovering {
            region.automatic_loss = None;
        }
        let before = std::mem::replace(&mut region.status, to.clone());
        region.epoch += 1;
        region.since_ms = at_ms;
        let epoch = region.epoch;
        // The reports of silence either caused this transition or predate it.
        self.silences.remove(name);
        self.end_affected_operations(name, &before, to, at_ms);
        self.record_status_change(name, before);
        Ok(Done::Epoch(epoch))
    }

    fn check_drain_target(&self, name: &str, target: &str) -> Result<(), Refusal> {
        let active = self.regions.get(target).is_some_and(|region| region.status.is_active());
        if !active || target == name {
            return Err(Refusal::BadTarget);
        }
        self.check_not_witness(target)?;
        let refusal = |table| RouteRefusal::IsWriteRegion { table, region: name.to_owned() };
        self.tables_written_in(name, target)
            .pop_first()
            .map_or(Ok(()), |table| Err(refusal(table).into()))
    }

    /// Whether a region other than `name` takes traffic.
    pub(super) fn another_region_serves(&self, name: &str) -> bool {
        self.regions.iter().any(|(other, region)| other != name && region.takes_traffic())
    }

    fn report_silence(
        &mut self,
        by: &str,
        about: &str,
        since_ms: Option<u64>,
        at_ms: u64,
    ) -> CommandResult {
        if by == about {
            return Err(Refusal::SelfReport);
        }
        if !self.regions.contains_key(by) || !self.regions.contains_key(about) {
            return Err(Refusal::RegionNotFound);
        }
        let reports = self.silences.entry(about.to_owned()).or_default();
        match since_ms {
            // Reports may arrive out of order, and the newest one wins.
            Some(_) if reports.get(by).is_some_and(|known| known.at_ms > at_ms) => {}
            Some(since_ms) => {
                reports.insert(by.to_owned(), Silence { since_ms, at_ms });
            }
            None => {
                reports.remove(by);
            }
        }
        if reports.is_empty() {
            self.silences.remove(about);
        }
        Ok(Done::Changed)
    }

    pub(super) fn upsert_node(
        &mut self,
        id: NodeId,
        region: &str,
        zone: &str,
        addresses: &NodeAddresses,
    ) -> CommandResult {
        if !self.regions.contains_key(region) {
            return Err(Refusal::RegionNotFound);
        }
        let (state, returned, claim, lifecycle) = match self.nodes.get(&id) {
            None => (NodeState::Active, None, None, None),
            Some(node) if node.state.is_removed() => return Err(Refusal::NodeRemoved),
            Some(node) if node.region != region => {
                return Err(Refusal::NodeElsewhere { region: node.region.clone() });
            }
            Some(node) => (node.state, node.returned, node.claim, node.lifecycle),
        };
        let region = region.to_owned();
        let zone = zone.to_owned();
        let addresses = addresses.clone();
        self.nodes
            .insert(id, NodeRecord { region, zone, addresses, state, returned, claim, lifecycle });
        Ok(Done::Changed)
    }

    fn drain_node(&mut self, id: NodeId, drain: bool) -> CommandResult {
        let node = self.nodes.get_mut(&id).ok_or(Refusal::NodeNotFound)?;
        match node.state {
            NodeState::Joining | NodeState::Active | NodeState::Draining => {}
            NodeState::LostLog { .. } => return Err(Refusal::NodeLostLog),
            NodeState::Removed { .. } => return Err(Refusal::NodeRemoved),
        }
        node.state = if drain { NodeState::Draining } else { NodeState::Active };
        Ok(Done::Changed)
    }

    fn lose_node_log(&mut self, id: NodeId, loss: u64) -> CommandResult {
        let node = self.nodes.get_mut(&id).ok_or(Refusal::NodeNotFound)?;
        if node.state.is_removed() {
            return Err(Refusal::NodeRemoved);
        }
        // A duplicate report that arrives after the node has rejoined changes nothing.
        if node.returned != Some(loss) {
            node.state = NodeState::LostLog { loss };
        }
        Ok(Done::Changed)
    }

    fn return_node(&mut self, id: NodeId, loss: u64) -> CommandResult {
        let node = self.nodes.get_mut(&id).ok_or(Refusal::NodeNotFound)?;
        if node.state.is_removed() {
            return Err(Refusal::NodeRemoved);
        }
        if node.state.log_loss_id() == Some(loss) {
            node.state = node.lifecycle.map_or(NodeState::Active, |it| it.intent.state());
            node.returned = Some(loss);
        }
        Ok(Done::Changed)
    }

    pub(super) fn remove_node(&mut self, id: NodeId, replaced_by: Option<NodeId>) -> CommandResult {
        let known = |id: NodeId| self.nodes.get(&id).is_some_and(|node| !node.state.is_removed());
        if replaced_by.is_some_and(|replacement| replacement == id || !known(replacement)) {
            return Err(Refusal::NodeNotFound);
        }
        let node = self.nodes.get_mut(&id).ok_or(Refusal::NodeNotFound)?;
        if !node.state.is_removed() {
            node.state = NodeState::Removed { replaced_by };
            let region = node.region.clone();
            self.update_strong_tables_after_node_removal(&region);
        }
        Ok(Done::Changed)
    }
}
