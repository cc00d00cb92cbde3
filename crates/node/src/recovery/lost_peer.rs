//! `meridian recover --lost-peer`: makes a stopped node the only voter of the groups whose other voter lost its disk.
//! `meridian_raft::sole_voter` explains why that loses nothing.
//!
//! # Invariants
//!
//! - The peer's incarnation is superseded durably before any log changes, and only if one will.
//! - If two nodes each declare the other lost, they supersede each other in their first handshake, and both stop. Only
//!   `--discard-peer-writes` lets one of them run again, as a new incarnation. If the operator uses that flag on both
//!   nodes, both stop again.
//! - Voters are read from each replica. The catalog, which may lag, provides only table names and each group's floor,
//!   the log entry that a replica must have reached.
//!
//! Tested by `cluster_tests/recovery/offline.rs`.

use crate::recovery::offline::StoppedNode;
use crate::startup::{legacy, stores};
use meridian_base::{GroupId, NodeId, PartitionId};
use meridian_control::global::GlobalState;
use meridian_control::region::RegionState;
use meridian_partition::{Header, layout};
use meridian_raft::EntryId;
use meridian_raft::machine::{Applied, StateMachine};
use meridian_raft::sole_voter::StoredReplica;
use meridian_replica::control::control_machine::{ControlMachine, ControlState};
use meridian_replica::volume::Volume;
use meridian_storage::{Engine, RecoveredGroup};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The result of [`StoppedNode::declare_lost_peer`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Takeover {
    /// The number of groups of which this node has become the only voter.
    pub recovered: usize,
    /// The groups that may still need the peer, each with the reason.
    pub blocked: Vec<String>,
    /// Whether this node had been superseded by a second survivor, and may run again.
    pub is_reinstated: bool,
}

fn error_text(error: impl ToString) -> String {
    error.to_string()
}

impl StoppedNode {
    /// Declares the data directory of `peer` permanently lost, unless no group can be recovered.
    pub fn declare_lost_peer(self, peer: NodeId) -> Result<Takeover, String> {
        self.take_over(peer, false)
    }

    /// Like [`Self::declare_lost_peer`], but proceeds even if `peer` was also made a survivor and has superseded this
    /// node. The writes that `peer` has acknowledged since then are lost.
    pub fn discard_peer_writes(self, peer: NodeId) -> Result<Takeover, String> {
        self.take_over(peer, true)
    }

    fn take_over(self, peer: NodeId, discards_writes: bool) -> Result<Takeover, String> {
        self.check_survivor(peer)?;
        let StoppedNode { options, identity, volume, lock, .. } = self;
        drop(lock);
        let (mut log, found) = stores::read_log(&options, &volume, false).map_err(error_text)?;
        legacy::convert_stopped(&options).map_err(error_text)?;
        let engine = volume.open_engine(options.engine, &stores::engine_options(&options));
        let engine = engine.map_err(error_text)?;
        let reader = log.reader();
        let empty = RecoveredGroup::default();
        let replica = |group: GroupId, applied| {
            let log = found.get(&group.to_u64()).unwrap_or(&empty);
            StoredReplica { group, reader: &reader, log, applied }
        };
        let (applied, state) = open_control::<RegionState>(GroupId::Region, &engine)?;
        let region = replica(GroupId::Region, applied);
        let global = identity.global_group().id();
        let global = replica(global, open_control::<GlobalState>(global, &engine)?.0);

        let mut plans = Vec::new();
        let mut is_survivor = false;
        for control in [&region, &global] {
            is_survivor |= control.is_sole_voter(options.node);
            let (term, index) = identity.floor(control.group.to_u64());
            let plan = control.take_over(options.node, peer, EntryId { term, index });
            plans.push((format!("the {} group", control.group), plan.map_err(error_text)));
        }
        let listed = partitions(&region, &state)
            .map_err(|reason| format!("the region group cannot be read: {reason}"))?;
        for (id, CatalogEntry { table, floor, is_loading }) in listed {
            let group = GroupId::Partition(id);
            if found.contains_key(&group.to_u64()) {
                let stored = applied_of(engine.as_ref(), id).map(|applied| replica(group, applied));
                is_survivor |=
                    stored.as_ref().is_ok_and(|replica| replica.is_sole_voter(options.node));
                let plan = stored.and_then(|stored| {
                    stored.take_over(options.node, peer, floor).map_err(error_text)
                });
                plans.push((format!("partition {id} of table {table}"), plan));
            } else if is_loading {
                let reason =
                    "it was being restored; drop the table, and restore it again".to_owned();
                plans.push((format!("partition {id} of table {table}"), Err(reason)));
            }
        }

        let mut changes = Vec::new();
        let mut blocked = Vec::new();
        for (group, plan) in plans {
            match plan {
                Ok(records) => changes.extend(records),
                Err(reason) => blocked.push(format!("{group}: {reason}")),
            }
        }
        let own = options.node;
        let (incarnation, mut latest) = identity.incarnations();
        let is_reinstated = latest.get(&own.0).is_some_and(|latest| *latest > incarnation);
        if is_reinstated {
            if !is_survivor || !latest.contains_key(&peer.0) {
                return Err(incomplete_log_error(own));
            }
            if !discards_writes {
                return Err(format!(
                    "nodes {own} and {peer} have each declared the other lost, and each may have writes that the \
                     other lacks. Choose one, and repeat the command there with --discard-peer-writes"
                ));
            }
            *latest.entry(own.0).or_default() += 1;
            // Exceed the incarnation that the peer would get if the same command were run there.
            *latest.entry(peer.0).or_default() += 2;
            identity.reclaim_incarnation(&latest).map_err(|error| error.to_string())?;
        } else if !changes.is_empty() {
            *latest.entry(peer.0).or_default() += 1;
            identity.store_incarnations(&latest).map_err(|error| error.to_string())?;
        }
        if !changes.is_empty() {
            log.append(changes.as_flattened()).map_err(error_text)?;
            log.sync().map_err(error_text)?;
        }
        Ok(Takeover { recovered: changes.len(), blocked, is_reinstated })
    }

    /// The peer address of another node of this region, as last known.
    pub fn address_of(&self, peer: NodeId) -> Option<String> {
        let member = self.identity.members().remove(&peer.0)?;
        (peer != self.options.node && member.region == self.options.region)
            .then_some(member.addresses.peer)
    }

    fn check_survivor(&self, peer: NodeId) -> Result<(), String> {
        let own = self.options.node;
        let region = &self.options.region;
        let member = self.identity.members().remove(&peer.0);
        if peer == own || member.is_none_or(|member| member.region != *region) {
            return Err(format!("node {peer} is not another node of region {region}"));
        }
        if self.identity.log_loss_id().is_some() || self.starts.rollback_evidence().is_some() {
            return Err(incomplete_log_error(own));
        }
        Ok(())
    }
}

fn incomplete_log_error(node: NodeId) -> String {
    format!(
        "the log of node {node} was lost, rolled back or replaced, so it may lack acknowledged writes: run this \
         command on the node whose disk is intact"
    )
}

fn open_control<S: ControlState>(
    group: GroupId,
    engine: &Arc<dyn Engine>,
) -> Result<(Applied, Arc<S>), String> {
    let (machine, state) =
        ControlMachine::<S>::open(group, Arc::clone(engine)).map_err(error_text)?;
    Ok((machine.applied(), Arc::clone(&state.borrow())))
}

/// The catalog's information about a partition.
struct CatalogEntry {
    table: String,
    floor: EntryId,
    is_loading: bool,
}

/// Lists the partitions of the stored catalog, and of the catalog that results from applying the rest of the log.
fn partitions(
    region: &StoredReplica<'_>,
    stored: &RegionState,
) -> Result<BTreeMap<PartitionId, CatalogEntry>, String> {
    let mut latest = stored.clone();
    for (index, command) in region.unapplied_commands().map_err(error_text)? {
        latest.apply_encoded(index, &command).map_err(error_text)?;
    }
    let mut listed = BTreeMap::new();
    for state in [stored, &latest] {
        for record in state.partitions().values() {
            let table = state.table_by_id(record.table).map(|table| table.name.clone());
            let table = table.unwrap_or_default();
            let (term, index) = record.floor.unwrap_or_default();
            let floor = EntryId { term, index };
            let is_loading =
                state.table_by_id(record.table).is_some_and(|table| table.is_loading(record));
            listed.insert(record.id, CatalogEntry { table, floor, is_loading });
        }
    }
    Ok(listed)
}

fn applied_of(engine: &dyn Engine, id: PartitionId) -> Result<Applied, String> {
    let get = |key: Vec<u8>| engine.get(&key).map_err(error_text);
    if get(layout::installing_key(id))?.is_some() {
        return Err("this replica was receiving a snapshot".to_owned());
    }
    let Some(header) = get(layout::header_key(id))? else { return Ok(Applied::default()) };
    let at = Header::decode(&header).map_err(error_text)?.applied.map(|at| (at.term, at.index));
    let members = get(layout::membership_key(id))?.unwrap_or_default();
    Ok(Applied { at, members })
}
