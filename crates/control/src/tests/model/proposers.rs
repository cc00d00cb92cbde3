//! What the leaders of the regions, the request handlers and an operator propose from a view of both states.
//!
//! The leaders run the real [`replica_steps`]. The handlers mirror `global_tables::{table_replicas, ownership}` of
//! `meridian-replication`, without their confirmed reads.

use super::groups::{Catalog, Command, GLOBAL, Global, Groups, Proposal};
use super::sets::{Past, Sets, pair};
use super::{Fence, NAME, REGIONS, Request};
use crate::planner::{Proofs, ReadyReplicas, ReplicaStep, replica_steps};
use crate::region::tests::{create, definition, placed};
use crate::table::TableStatus;
use crate::{global, region};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Proposals that change a group's state, each with the next state.
type Effects = Rc<Vec<(usize, usize)>>;

#[derive(Default)]
pub(super) struct Model {
    pub groups: Groups,
    pub sets: Sets,
    steps: [BTreeMap<u64, Past>; 2],
    requests: [BTreeMap<u64, Past>; 8],
    from_any_catalog: [BTreeMap<u64, Past>; 8],
    from_any_view: [BTreeMap<u64, Past>; 8],
    effects: [BTreeMap<u64, Effects>; 4],
}

impl Model {
    pub fn effects(&mut self, group: usize, state: usize, proposals: usize) -> Effects {
        let effects = self.effects[group].entry(pair(state, proposals)).or_insert_with(|| {
            let proposals = self.sets.members[proposals].iter();
            Rc::new(
                proposals.filter_map(|id| Some((*id, self.groups.apply(state, *id)?))).collect(),
            )
        });
        Rc::clone(effects)
    }

    /// What a region's leader proposes, with or without the proof that its replica is filled or drained.
    pub fn steps(&mut self, region: usize, view: usize, catalog: usize, is_proven: bool) -> Past {
        if let Some(known) = self.steps[usize::from(is_proven)].get(&pair(view, catalog)) {
            return *known;
        }
        let mut node = self.node(region, view, catalog);
        node.lead(is_proven);
        let past = self.submit(node);
        self.steps[usize::from(is_proven)].insert(pair(view, catalog), past);
        past
    }

    /// What a region proposes without a proof, from any of its `catalogs` and any of the global `views`. `taken` has a
    /// bit for each region in which the name is in use.
    pub fn unproven(&mut self, region: usize, views: usize, catalogs: usize, taken: usize) -> Past {
        if let Some(known) = self.from_any_view[taken].get(&pair(views, catalogs)) {
            return *known;
        }
        let mut past = Past::default();
        for &view in self.sets.members[views].clone().iter() {
            let proposed = self.unproven_at(region, view, catalogs, taken);
            self.sets.merge(&mut past, proposed);
        }
        self.from_any_view[taken].insert(pair(views, catalogs), past);
        past
    }

    fn unproven_at(&mut self, region: usize, view: usize, catalogs: usize, taken: usize) -> Past {
        if let Some(known) = self.from_any_catalog[taken].get(&pair(view, catalogs)) {
            return *known;
        }
        let mut past = Past::default();
        for &catalog in self.sets.members[catalogs].clone().iter() {
            let steps = self.steps(region, view, catalog, false);
            let requests = self.requests(region, view, catalog, taken);
            self.sets.merge(&mut past, steps);
            self.sets.merge(&mut past, requests);
        }
        self.from_any_catalog[taken].insert(pair(view, catalogs), past);
        past
    }

    fn requests(&mut self, region: usize, view: usize, catalog: usize, taken: usize) -> Past {
        if let Some(known) = self.requests[taken].get(&pair(view, catalog)) {
            return *known;
        }
        let mut node = self.node(region, view, catalog);
        node.handle_requests(taken);
        let past = self.submit(node);
        self.requests[taken].insert(pair(view, catalog), past);
        past
    }

    fn node(&self, own: usize, view: usize, catalog: usize) -> Node {
        Node {
            own,
            view: self.groups.globals[view].clone(),
            catalog: self.groups.catalogs[catalog].clone(),
            removed: self.groups.removed,
            proposals: Vec::new(),
        }
    }

    fn submit(&mut self, node: Node) -> Past {
        let mut past = Past::default();
        for (group, proposal) in node.proposals {
            self.sets.insert(&mut past.proposals[group], self.groups.proposals.intern(proposal));
        }
        past
    }
}

/// A node of region `own`.
struct Node {
    own: usize,
    view: Rc<Global>,
    catalog: Rc<Catalog>,
    removed: Option<Fence>,
    proposals: Vec<(usize, Proposal)>,
}

impl Node {
    fn propose(&mut self, request: Option<Request>, command: region::Command) {
        let command = Command::Region(self.catalog.state.region(), Box::new(command));
        let table = self.catalog.record.table;
        self.proposals.push((self.own, Proposal { request, command, table }));
    }

    fn propose_globally(&mut self, request: Option<Request>, command: global::Command) {
        let command = Command::Global(Box::new(command));
        self.proposals.push((GLOBAL, Proposal { request, command, table: None }));
    }

    fn change_record(&mut self, request: Option<Request>, command: global::Command) {
        self.propose_globally(request, self.view.state.if_table_unchanged(NAME, command));
    }

    fn lead(&mut self, is_proven: bool) {
        let view = self.view.clone();
        let catalog = self.catalog.clone();
        let local = catalog.state.tables().get(NAME);
        if let Some(local) = local.filter(|it| it.status == TableStatus::Deleting) {
            self.propose(None, region::Command::TableGone { table: local.id });
        }
        let proven = view.state.tables().values().filter(|_| is_proven);
        let proofs: Proofs = proven.map(|it| (it.table, it.version)).collect();
        let ready_replicas =
            ReadyReplicas { filled: proofs.clone(), drained: proofs, ..ReadyReplicas::default() };
        for step in replica_steps(&view.state, &catalog.state, &ready_replicas, 0) {
            let command = match step {
                ReplicaStep::Global(command) => {
                    self.propose_globally(None, command);
                    continue;
                }
                ReplicaStep::Region(region::Command::DeclineReplica { name, .. })
                    if self.removed == Some(Fence::Decline) =>
                {
                    let region = REGIONS[self.own].to_owned();
                    self.change_record(
                        None,
                        global::Command::ReplicaFailed { name, region, at_ms: 0 },
                    );
                    continue;
                }
                ReplicaStep::Create { name, table, global: snapshot, .. } => {
                    let mut command = create(&name, placed(1, &[1]));
                    if let region::Command::CreateTable { forced, global, .. } = &mut command {
                        (*forced, *global) = (Some(table), Some(snapshot));
                    }
                    command
                }
                ReplicaStep::Region(command @ region::Command::DeleteTable { .. }) => {
                    command.only_for(local.unwrap())
                }
                ReplicaStep::Region(command) => command,
            };
            self.propose(None, command.derived_from(&view.state));
        }
    }

    fn handle_requests(&mut self, taken: usize) {
        let view = self.view.clone();
        let catalog = self.catalog.clone();
        if !view.serves[self.own] && !view.is_retired[self.own] {
            self.retire();
        }
        if catalog.state.region() != Some(view.state.regions()[REGIONS[self.own]].id) {
            return;
        }
        let Some(local) = catalog.state.tables().get(NAME) else {
            return self.propose(Some(Request::Create(self.own)), create(NAME, placed(1, &[1])));
        };
        if !local.serves() {
            return;
        }
        self.delete_table(local);
        for (other, region) in REGIONS.into_iter().enumerate() {
            if other != self.own && taken & (1 << other) == 0 {
                self.add_replica(local, other);
            }
            if view.record.table == Some(local.id) && view.record.status[other].is_some() {
                let name = NAME.to_owned();
                let region = region.to_owned();
                let remove = global::Command::RemoveReplica { name, region, at_ms: 0 };
                self.change_record(Some(Request::Remove(other)), remove);
            }
        }
    }

    fn add_replica(&mut self, local: &region::TableRecord, other: usize) {
        let request = Some(Request::Add(other));
        let own = REGIONS[self.own];
        let name = NAME.to_owned();
        let region = REGIONS[other].to_owned();
        let add = global::Command::AddReplica { name: name.clone(), region, at_ms: 0 };
        if self.view.record.table == Some(local.id) {
            return self.change_record(request, add);
        }
        if self.view.record.table.is_some() {
            return;
        }
        let table = local.id;
        let definition = definition();
        let region = own.to_owned();
        let commands = vec![
            global::Command::CreateGlobalTable { name, table, definition, region, at_ms: 0 },
            add,
        ];
        if self.removed == Some(Fence::Share) {
            return self
                .propose_globally(request, global::Command::If { expected: vec![], commands });
        }
        let decided = self.view.state.last_decided_share(own);
        self.propose(request, region::Command::Share { table, decided, commands }.only_for(local));
    }

    /// While other replicas stay, `DeleteTable` is the removal of this one.
    fn delete_table(&mut self, local: &region::TableRecord) {
        let record = self.view.record;
        let own = self.own;
        let name = NAME.to_owned();
        let is_awaited = |it: usize| it != own && record.is_deleting(it) && self.view.serves[it];
        if record.table != Some(local.id) || record.status[own].is_none() {
            let delete = region::Command::DeleteTable { name, force: false, backup: None };
            self.propose(Some(Request::Delete(own)), delete.only_for(local));
        } else if !record.stays_elsewhere(own) && !(0..3).any(is_awaited) {
            let release = global::Command::Release { name, region: REGIONS[own].to_owned() };
            self.change_record(Some(Request::Release), release);
        }
    }

    /// What `region remove` proposes for this region.
    fn retire(&mut self) {
        let state = &self.view.state;
        let region = REGIONS[self.own].to_owned();
        let expected =
            state.tables_of(&region).map(|it| state.table_version_precondition(it.0)).collect();
        let expected_epoch = state.regions()[&region].epoch;
        let commands = vec![global::Command::RetireRegion { region, expected_epoch, at_ms: 0 }];
        self.propose_globally(None, global::Command::If { expected, commands });
    }
}
