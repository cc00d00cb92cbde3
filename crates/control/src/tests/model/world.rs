//! A state of the model, its transitions, and the properties that they must keep.

use super::data::Data;
use super::groups::{GLOBAL, Proposal, Record};
use super::proposers::Model;
use super::sets::Past;
use super::{Bounds, Fault, Fence, NAME, Request, Violation};
use crate::table::ReplicaStatus;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct World {
    pub global: usize,
    pub catalogs: [usize; 3],
    data: Data,
    /// How many requests of clients have taken effect.
    pub requests: u8,
    /// The region that is or was Lost.
    lost: Option<usize>,
    /// The last revision that a new global group took over.
    kept: Option<u64>,
    /// Whether the last Active replica went with the lost region, so that incomplete ones took its place.
    is_degraded: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Action {
    Commit(usize),
    Send { from: usize, to: usize },
    Lose(usize),
    Refound(usize),
    Return(usize),
}

pub(super) struct Transition {
    pub action: Action,
    pub next: Result<World, Violation>,
    /// Whether it must happen eventually: it needs no request, fault, delay or stale view.
    pub is_progress: bool,
}

fn require(holds: bool, violation: Violation) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(violation) }
}

impl Model {
    pub fn first_world(&mut self) -> World {
        let catalogs = [0, 1, 2].map(|region| self.groups.first_catalog(region, 0));
        World { global: self.groups.first_global(), catalogs, ..World::default() }
    }

    fn shown(&self, world: &World) -> [Record; 3] {
        world.catalogs.map(|id| self.groups.catalogs[id].record)
    }

    /// Adds to `past` what can be proposed in this state. Returns what leaders with current views propose.
    fn propose(&mut self, world: &World, shown: &[Record; 3], past: &mut Past) -> Past {
        let taken = (0..3).map(|it| usize::from(shown[it].table.is_some()) << it).sum();
        self.sets.insert(&mut past.views[GLOBAL], world.global);
        let views = self.sets.members[past.views[GLOBAL]].clone();
        let mut current = Past::default();
        for (region, &catalog) in world.catalogs.iter().enumerate() {
            self.sets.insert(&mut past.views[region], catalog);
            let unproven = self.unproven(region, past.views[GLOBAL], past.views[region], taken);
            self.sets.merge(past, unproven);
            for &view in views.iter() {
                let global = &self.groups.globals[view];
                let removed = self.groups.removed;
                let is_proven = world.data.proves(region, global, shown, removed);
                if is_proven || view == world.global {
                    let steps = self.steps(region, view, catalog, is_proven);
                    self.sets
                        .merge(if view == world.global { &mut current } else { &mut *past }, steps);
                }
            }
        }
        self.sets.merge(past, current);
        current
    }

    pub fn transitions(
        &mut self,
        world: &World,
        past: &mut Past,
        bounds: Bounds,
    ) -> Vec<Transition> {
        let shown = self.shown(world);
        let mut found = Vec::<Transition>::new();
        let current = self.propose(world, &shown, past);
        let mut lagging = 0;
        for group in (0..bounds.regions).chain([GLOBAL]) {
            if group == GLOBAL && lagging > bounds.lagging {
                return found;
            }
            let first = found.len();
            let state = world.catalogs.get(group).copied().unwrap_or(world.global);
            for &(id, state) in self.effects(group, state, past.proposals[group]).iter() {
                let proposal = self.groups.proposals[id].clone();
                let requests = world.requests + u8::from(proposal.request.is_some());
                if requests > bounds.requests
                    || proposal.request.is_some_and(|it| !bounds.allows(it))
                    || self.is_unseen(world, group, &proposal)
                {
                    continue;
                }
                let next = match group {
                    GLOBAL => self.change_global(World { requests, ..*world }, state, &proposal),
                    _ => self.change_catalog(World { requests, ..*world }, group, state, &proposal),
                };
                let is_progress = self.sets.members[current.proposals[group]].contains(&id);
                found.push(Transition { action: Action::Commit(id), next, is_progress });
            }
            lagging += usize::from(found[first..].iter().any(|it| it.is_progress));
        }
        for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            if let Some(data) = world.data.send(from, to, &shown, self.groups.removed) {
                let action = Action::Send { from, to };
                let next = Ok(World { data, ..*world });
                found.push(Transition { action, next, is_progress: true });
            }
        }
        match world.lost {
            Some(region) => found.extend(self.bring_back(world, region)),
            None => (0..bounds.regions)
                .for_each(|region| self.lose(world, past, region, bounds.fault, &mut found)),
        }
        found
    }

    /// A new group begins with the newest state of the survivors, so none of them has seen a forgotten revision.
    fn is_unseen(&self, world: &World, group: usize, proposal: &Proposal) -> bool {
        let Some(kept) = world.kept else { return false };
        let Some(revision) = proposal.revision() else { return false };
        let global = &self.groups.globals[world.global].state;
        world.lost != Some(group) && revision > kept && !global.has_assigned_revision(revision)
    }

    fn lose(
        &mut self,
        world: &World,
        past: &Past,
        region: usize,
        fault: Fault,
        found: &mut Vec<Transition>,
    ) {
        let revision = |view: usize| self.groups.globals[view].state.revision();
        let (action, beginnings) = match fault {
            Fault::None => return,
            Fault::Loss => (Action::Lose(region), vec![(None, None)]),
            Fault::Refound => {
                let survivors = (0..3).filter(|it| *it != region).map(|it| world.catalogs[it]);
                let seen = survivors.map(|it| self.groups.catalogs[it].state.followed).max();
                let views = self.sets.members[past.views[GLOBAL]].iter().copied();
                let views = views.map(|view| (Some(view), Some(revision(view))));
                (Action::Refound(region), views.filter(|(_, kept)| *kept >= seen).collect())
            }
        };
        for (view, kept) in beginnings {
            let global = self.groups.move_region(world.global, region, view);
            let next = Ok(World { global, kept, lost: Some(region), ..*world });
            found.push(Transition { action, next, is_progress: false });
        }
    }

    /// Rebuilds a retired region. A failback waits until the region follows the current group and has its replica.
    fn bring_back(&mut self, world: &World, region: usize) -> Option<Transition> {
        let global = &self.groups.globals[world.global];
        let catalog = &self.groups.catalogs[world.catalogs[region]];
        let follows = global.state.has_assigned_revision(catalog.state.followed);
        let is_ready = (follows || self.groups.removed == Some(Fence::Failback))
            && (!global.record.is_active(region) || global.record.table == catalog.record.table);
        if global.serves[region] || !(is_ready || global.is_retired[region]) {
            return None;
        }
        let next =
            Ok(World { global: self.groups.move_region(world.global, region, None), ..*world });
        Some(Transition { action: Action::Return(region), next, is_progress: true })
    }

    fn change_global(
        &mut self,
        mut world: World,
        next: usize,
        proposal: &Proposal,
    ) -> Result<World, Violation> {
        let shown = self.shown(&world);
        let is_release = proposal.request == Some(Request::Release);
        let [before, after] = [world.global, next].map(|id| self.groups.globals[id].clone());
        let old = &before.record;
        let new = &after.record;
        world.global = next;
        if let Some(lost) = world.lost {
            if after.is_retired[lost] && !before.is_retired[lost] {
                require(!before.serves[lost], Violation::ServingRegionRemoved)?;
                world.catalogs[lost] = self.groups.first_catalog(lost, 1);
                world.data.retire(lost);
            }
            world.is_degraded |= (0..3).all(|it| old.is_active(it) == (it == lost))
                && new.status[lost].is_none()
                && (after.is_retired[lost] || shown[lost].table != old.table);
        }
        for (region, shown) in shown.iter().enumerate() {
            if old.table.is_none() && new.is_active(region) {
                require(shown.table == new.table, Violation::DeletedAndShared)?;
            }
            if is_release && old.is_deleting(region) && world.lost == Some(region) {
                world.data.discard(region);
            }
            // `DeleteTable` in the region of the last replica makes it regional before it deletes it.
            let is_last = is_release && !old.stays_elsewhere(region);
            let may_keep = world.is_degraded || after.is_retired[region] || is_last;
            if old.is_deleting(region) && !new.is_deleting(region) && !may_keep {
                require(shown.table != old.table, Violation::Reappeared)?;
            }
        }
        Ok(world)
    }

    fn change_catalog(
        &self,
        mut world: World,
        region: usize,
        next: usize,
        proposal: &Proposal,
    ) -> Result<World, Violation> {
        let old = &self.groups.catalogs[world.catalogs[region]].record;
        let new = &self.groups.catalogs[next].record;
        let record = &self.groups.globals[world.global].record;
        let is_request = proposal.request.is_some();
        // The region may still act on decisions that a new global group has forgotten.
        let is_forgotten = world.lost == Some(region) && world.kept.is_some();
        world.catalogs[region] = next;
        match (old.table, new.table) {
            (None, None) => {}
            (None, Some(_)) => {
                let is_wanted = record.table == new.table && record.status[region].is_some()
                    || world.is_degraded;
                require(is_request || is_wanted || is_forgotten, Violation::Reappeared)?;
                world.data.create(region, is_request);
            }
            (Some(_), None) => {
                require(proposal.table == old.table, Violation::LaterTableDeleted)?;
                let is_shared = record.table == old.table && record.stays(region);
                require(!is_shared || is_forgotten, Violation::DeletedAndShared)?;
                if is_request {
                    world.data.discard(region);
                }
                require(!world.data.delete(region), Violation::WriteLost)?;
            }
            (Some(_), Some(_)) => world.data.follow(region, old, new, self.groups.removed),
        }
        Ok(world)
    }

    /// Checks the properties of a state. In a final one, nothing more happens by itself.
    pub fn check(&self, world: &World, is_final: bool) -> Result<(), Violation> {
        let global = &self.groups.globals[world.global];
        let is_complete = world.data.is_complete(&global.record, &self.shown(world));
        require(is_complete || world.is_degraded, Violation::Incomplete)?;
        let agrees = |region: usize| {
            let catalog = &self.groups.catalogs[world.catalogs[region]];
            let local = catalog.state.tables().get(NAME);
            let is_regional = local.is_none_or(|it| it.serves() && !it.is_shared());
            match global.record.status[region] {
                None => is_regional,
                Some(ReplicaStatus::CreationFailed) => {
                    is_regional && (0..3).any(|it| global.record.is_active(it))
                }
                Some(ReplicaStatus::Active) => {
                    catalog.record == global.record
                        && local.is_some_and(|it| it.sharing.request.is_none())
                }
                Some(ReplicaStatus::Creating | ReplicaStatus::Deleting) => false,
            }
        };
        require(!is_final || (0..3).all(|it| global.serves[it] && agrees(it)), Violation::Stuck)
    }
}
