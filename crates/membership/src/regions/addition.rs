//! Adds a region to the cluster, or rebuilds one, up to the point at which its region group runs.
//!
//! # Invariants
//!
//! - One log entry removes the old region, starts the new incarnation and names its founder.
//!   Only that founder's data directory can bootstrap the region group.
//! - An interrupted command resumes where it stopped when it is run again.
//! - A rebuild reuses no node id of a Lost region.
//!
//! Tested by `cluster_tests/regions/region_members.rs` and `cluster_tests/regions/operations.rs`.

use crate::bootstrap::record;
use crate::bootstrap::record::NodeInfo;
use crate::regions::operations::operation_id;
use crate::regions::removal::tables_changed_error;
use crate::regions::state::RegionOperations;
use futures_util::future::join_all;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{RegionAdded, RegionState};
use meridian_base::{LogIndex, NodeId};
use meridian_control::global::operations::{
    Add, Founder, Kind, OperationCommand, Outcome, Selection, Work,
};
use meridian_control::global::{
    Command, Expected, GlobalState, Refusal, RegionRecord, RegionStatus,
};
use meridian_replica::errors::{admin_result, unavailable_error};
use meridian_replica::identity::BootstrapNode;
use meridian_replica::messages::regions::{RegionsRequest, RegionsResponse};
use meridian_replication::executions::Execution;
use meridian_replication::operations::take_over;
use meridian_replication::regions::record;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a newly bootstrapped region may take to respond.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

type Callers = BTreeMap<u64, NodeInfo>;

fn is_lost(region: &RegionRecord) -> bool {
    matches!(region.status, RegionStatus::Lost | RegionStatus::Recovering)
}

/// Combines selections of tables. An addition that takes over a rebuild must also backfill the rebuild's tables.
fn union(global: &GlobalState, region: &str, selections: [Selection; 2]) -> Selection {
    let mut names = BTreeSet::new();
    for selection in selections {
        match selection {
            Selection::None => {}
            Selection::All => return Selection::All,
            Selection::Named(named) => names.extend(named),
            Selection::Former => names
                .extend(global.last_removal(region).into_iter().flat_map(|it| it.tables.clone())),
        }
    }
    Selection::Named(Vec::from_iter(names))
}

impl RegionOperations {
    pub async fn region_add(&self, region: &str, rebuild: bool) -> Result<RegionAdded, AdminError> {
        self.region_add_and_fill(region, rebuild, Selection::None).await
    }

    /// Adds the nodes of a region that have called this one. A rebuild first removes the lost region of that name. The
    /// leader of the global group copies the tables afterwards.
    pub async fn region_add_and_fill(
        &self,
        region: &str,
        rebuild: bool,
        tables: Selection,
    ) -> Result<RegionAdded, AdminError> {
        self.membership.bootstrap_record()?;
        // On a stale state, new nodes would be added to the region that they are to replace.
        let global = self.groups.await_confirmed_global().await.map_err(unavailable_error)?;
        let has_nodes = global.nodes_of(region).next().is_some();
        let previous = global.last_addition(region).filter(|_| has_nodes);
        let unfinished = previous.filter(|it| !it.has_joined);
        let callers = self.callers_of(region, unfinished).await;
        let founder_waits = unfinished.and_then(|it| it.founder).is_some_and(|founder| {
            callers.get(&founder.node).is_some_and(|info| info.directory == founder.directory)
        });
        let replaces_region = rebuild
            && has_nodes
            && !founder_waits
            && global.regions().get(region).is_some_and(is_lost);
        let is_resumed = unfinished.is_some_and(|it| it.founder.is_some());
        if rebuild && has_nodes && !replaces_region && !is_resumed {
            self.check_rebuild_can_continue(&global, region, &callers)?;
        }
        let founder = match replaces_region || !has_nodes {
            true => Some(self.choose_founder(&global, region, &callers, replaces_region)?),
            false => None,
        };
        let is_removed = |id: u64| {
            global
                .nodes()
                .get(&NodeId(id))
                .is_some_and(|it| replaces_region || it.state.is_removed())
        };
        let (removed, joining): (Vec<_>, Vec<_>) =
            callers.values().partition(|info| is_removed(info.node));
        let place = |info: &&NodeInfo| {
            (info.node, (info.founder.zone.clone(), info.founder.addresses.clone()))
        };
        let inherited = previous.filter(|_| founder.is_none());
        let running = inherited.filter(|_| global.running_operation(region, Kind::Add).is_some());
        let fills = tables != Selection::None;
        let work = Add {
            is_rebuild: rebuild || running.is_some_and(|it| it.is_rebuild),
            nodes: running
                .into_iter()
                .flat_map(|it| it.nodes.clone())
                .chain(joining.iter().map(place))
                .collect(),
            founder: founder
                .map(|it| Founder { node: it.node, directory: it.directory })
                .or(inherited.and_then(|it| it.founder)),
            tables: match running {
                Some(running) if !fills || tables == running.tables => running.tables.clone(),
                Some(running)
                    if running.is_rebuild && (!rebuild || tables == Selection::Former) =>
                {
                    union(&global, region, [running.tables.clone(), tables])
                }
                _ => tables,
            },
            has_joined: inherited.is_some_and(|it| it.has_joined),
        };
        let former = match replaces_region {
            true => Some(global.planned_removal(region)),
            false => global.last_removal(region).filter(|_| rebuild).cloned(),
        };
        let execution = self.replication.start_execution();
        self.begin_addition(&global, region, founder, &work, &execution).await?;
        if let Err(error) = self.join_region(region, &work, &execution).await {
            if !matches!(error, AdminError::Unavailable(_)) {
                self.replication
                    .end_operation(&execution, Outcome::Failed(error.to_string()))
                    .await;
            }
            return Err(error);
        }
        let used_node_ids = waiting_ids(removed.into_iter());
        let tables = former.map(|removal| Vec::from_iter(removal.tables));
        let mut warnings: Vec<_> = used_node_ids.iter().map(used_id_warning).collect();
        let after = self.node.control.global_state();
        let former_tables = tables.as_deref().unwrap_or_default();
        warnings.extend(rebuild_warnings(&global, &after, region, former_tables));
        Ok(RegionAdded {
            region: region.to_owned(),
            state: RegionState::Active,
            nodes: self.node.control.global_state().nodes_of(region).map(|(id, _)| id.0).collect(),
            tables,
            strong_tables: strong_tables_of(&after, region),
            warnings,
            used_node_ids,
            operation: fills.then(|| operation_id(region, &Work::Add(work))),
        })
    }

    /// A rebuild of a region that is not Lost adds the callers to the existing region group. If that group has no
    /// majority, they would use up their ids and never become ready.
    fn check_rebuild_can_continue(
        &self,
        global: &GlobalState,
        region: &str,
        callers: &Callers,
    ) -> Result<(), AdminError> {
        let nodes = Vec::from_iter(global.nodes_of(region).map(|(id, _)| id));
        let has_new_nodes = callers.keys().any(|id| !global.nodes().contains_key(&NodeId(*id)));
        if !has_new_nodes || self.node.is_majority_alive(&nodes) {
            return Ok(());
        }
        Err(AdminError::Refused(format!(
            "{region} is {}, and only a Lost region can be rebuilt: stop its old nodes, mark it Lost with \
             `region fail {region}`, and repeat this command. The new nodes can keep running",
            record(global, region)?.status.name()
        )))
    }

    fn choose_founder<'c>(
        &self,
        global: &GlobalState,
        region: &str,
        callers: &'c Callers,
        replaces_region: bool,
    ) -> Result<&'c NodeInfo, AdminError> {
        if let Some(new) =
            callers.values().find(|it| !global.nodes().contains_key(&NodeId(it.node)))
        {
            return Ok(new);
        }
        let mut text = vec![format!(
            "no new node of {region} has contacted this node: start them with empty data \
             directories, node ids that were never registered, and a peer address of each \
             surviving region among their seeds"
        )];
        if replaces_region && self.node.is_region_alive(region) {
            text.push(format!(
                        "its registered nodes respond: to keep them, or to continue an interrupted rebuild, first run \
                         `region failback {region}`"
                    ));
        }
        let nodes = waiting_ids(callers.values());
        text.extend(nodes.iter().map(used_id_warning));
        let message = text.join("; ");
        Err(match nodes.is_empty() {
            true => AdminError::NotFound(message),
            false => AdminError::NodeIdsUsed { nodes, message },
        })
    }

    /// Records the operation. With a founder, it also creates the region, or replaces it by a new incarnation.
    async fn begin_addition(
        &self,
        global: &GlobalState,
        region: &str,
        founder: Option<&NodeInfo>,
        work: &Add,
        execution: &Execution,
    ) -> Result<(), AdminError> {
        let mut known = global.regions().get(region).cloned();
        let mut commands = Vec::new();
        let mut epoch = known.as_ref().map(|known| known.epoch);
        if let Some(NodeInfo { node, founder, .. }) = founder {
            self.membership
                .check_joining(NodeId(*node), founder, self.membership.bootstrap_record()?.cluster)
                .await?;
            if let Some(known) = known.as_mut().filter(|_| global.nodes_of(region).next().is_some())
            {
                let force = false;
                known.epoch = self.check_removal(global, region, force).await?;
                known.status = RegionStatus::Lost;
                epoch = Some(known.epoch);
                commands.push(self.retirement_command(global, region, known.epoch));
                known.epoch += 1;
            }
            commands.extend(self.creation_commands(global, region, known.as_ref()));
            commands.push(record::upsert_command(NodeId(*node), founder));
        }
        let work = Work::Add(work.clone());
        commands.push(match global.running_operation(region, Kind::Add) {
            Some(running) if founder.is_none() => take_over(running, execution, Some(work)),
            _ => self.replication.begin_command(execution, region, work),
        });
        let expected =
            Vec::from_iter(epoch.map(|epoch| Expected::Region { name: region.to_owned(), epoch }));
        match self.node.control.global(&Command::If { expected, commands }).await {
            Ok(Err(Refusal::StaleVersion { .. })) => Err(tables_changed_error(region)),
            done => admin_result(done).map(drop),
        }
    }

    /// The commands that create a region, or start a new incarnation of one whose nodes have all been removed.
    fn creation_commands(
        &self,
        global: &GlobalState,
        region: &str,
        known: Option<&RegionRecord>,
    ) -> Vec<Command> {
        use RegionStatus::{Active, Lost, Recovering};
        let Some(known) = known else {
            return vec![Command::AddRegion {
                region: region.to_owned(),
                at_ms: self.node.options.clock.now_ms(),
            }];
        };
        // `None` starts the incarnation.
        let steps = match known.status {
            _ if global.nodes().values().all(|node| node.region != region) => vec![],
            Recovering => vec![None, Some(Active)],
            Lost => vec![None, Some(Recovering), Some(Active)],
            _ => vec![Some(Lost), None, Some(Recovering), Some(Active)],
        };
        let command = |(to, expected_epoch)| match to {
            Some(to) => self.replication.move_command(region, to, expected_epoch),
            None => Command::RebuildRegion { region: region.to_owned(), expected_epoch },
        };
        steps.into_iter().zip(known.epoch..).map(command).collect()
    }

    /// Invites the nodes, and waits for their region group. That completes an operation without tables.
    pub(crate) async fn join_region(
        &self,
        region: &str,
        work: &Add,
        execution: &Execution,
    ) -> Result<(), AdminError> {
        execution.report("inviting the nodes");
        let bootstrap = self.membership.bootstrap_record()?;
        let global = self.node.control.global_state();
        let mut callers = Vec::from_iter(self.callers_of(region, Some(work)).await.into_values());
        callers.retain(|it| {
            global.nodes().get(&NodeId(it.node)).is_none_or(|known| !known.state.is_removed())
        });
        // An interrupted call may have registered the region's first node without inviting it.
        callers.sort_by_key(|it| !global.nodes().contains_key(&NodeId(it.node)));
        for info in &callers {
            let own = Founder { node: info.node, directory: info.directory };
            let founder = match work.founder {
                Some(founder) => (founder.node == own.node && !work.has_joined).then_some(founder),
                None => self
                    .node
                    .control
                    .global_state()
                    .nodes_of(region)
                    .all(|(id, _)| id.0 == own.node)
                    .then_some(own),
            };
            if founder.is_some_and(|founder| founder != own) && info.founding.is_none() {
                return Err(AdminError::Refused(format!(
                    "node {} was to bootstrap {region}, but its data directory has been replaced: stop the region's \
                     nodes, run `region fail {region}`, and rebuild it with new node ids",
                    own.node
                )));
            }
            // A process that has restarted since its claim was recorded asks for a new incarnation by itself.
            let known = global.nodes().get(&NodeId(own.node)).filter(|it| it.region == region);
            let claim = known.and_then(|known| known.claim);
            if claim.zip(info.claimant).is_some_and(|(claim, process)| claim.process != process) {
                continue;
            }
            self.membership
                .register(NodeId(own.node), &info.founder, &bootstrap, founder.is_some())
                .await?;
            self.membership.invite(&info.founder, &bootstrap, founder).await?;
        }
        if let Some(founder) = work.founder.filter(|_| !work.has_joined)
            && callers.iter().all(|it| it.node != founder.node)
            && !self.is_founded(region).await
        {
            return Err(unavailable_error(format!(
                "node {}, which is to bootstrap {region}, does not respond",
                founder.node
            )));
        }
        execution.report("waiting for the region group");
        self.await_region(region).await?;
        let executor = execution.executor;
        let joined = Work::Add(Add { has_joined: true, ..work.clone() });
        let update = Command::Operation(OperationCommand::Update {
            from: executor,
            to: executor,
            work: Some(joined),
        });
        let end = (work.tables == Selection::None)
            .then(|| self.replication.end_command(executor, Outcome::Completed));
        let command = Command::If {
            expected: Vec::new(),
            commands: [update].into_iter().chain(end).collect(),
        };
        // The command is refused if another command has taken the operation over.
        let _ = self.node.control.global(&command).await.map_err(unavailable_error)?;
        Ok(())
    }

    /// The nodes of a region that have called this one without a cluster, or that an operation lists, and still respond.
    async fn callers_of(&self, region: &str, work: Option<&Add>) -> Callers {
        let mut callers = self.membership.callers.lock().expect("the lock is not poisoned").clone();
        for (id, (zone, addresses)) in work.into_iter().flat_map(|work| work.nodes.clone()) {
            callers.entry(id).or_insert(BootstrapNode {
                region: region.to_owned(),
                zone,
                addresses,
            });
        }
        let of_region = callers.iter().filter(|(_, one)| one.region == region);
        let cluster = self.node.identity_file.cluster();
        let asked = of_region.map(|(id, one)| async {
            let addr = &one.addresses.peer;
            let own = self.node.bootstrap_node();
            let info = record::hello(&self.node.peers, addr, self.node.id(), &own, cluster).await;
            if let Err(error) = &info {
                tracing::warn!(
                    node = *id,
                    why = error,
                    "a new node does not respond; continuing without it"
                );
            }
            let info = info.ok().filter(|it| it.node == *id && it.founder.region == region)?;
            Some((*id, info))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Makes a Lost region Active. The region must have no writes that other regions lack.
    async fn return_to_service(&self, region: &str) -> Result<(), AdminError> {
        loop {
            self.replication.confirm_global().await;
            let known = record(&self.node.control.global_state(), region)?.clone();
            let next = match known.status {
                RegionStatus::Lost => RegionStatus::Recovering,
                RegionStatus::Recovering => RegionStatus::Active,
                RegionStatus::Active | RegionStatus::Draining { .. } | RegionStatus::Evacuated => {
                    return Ok(());
                }
            };
            self.replication.set_region_status(region, next, known.epoch).await?;
        }
    }

    /// Waits until a region has a leader, and is Active.
    async fn await_region(&self, region: &str) -> Result<(), AdminError> {
        let deadline = rt::now() + BOOTSTRAP_TIMEOUT;
        loop {
            if self.is_founded(region).await {
                self.replication.confirm_global().await;
                let global = self.node.control.global_state();
                if global.tables_of(region).next().is_none() {
                    // The region may have been marked Lost while its nodes were unreachable.
                    return self.return_to_service(region).await;
                }
                let known = record(&global, region)?;
                if is_lost(known) {
                    return Err(AdminError::Refused(format!(
                        "{region} is {} and its nodes have data: return it to service with \
                         `region failback {region}`",
                        known.status.name()
                    )));
                }
                return Ok(());
            }
            if rt::now() >= deadline {
                let limit = BOOTSTRAP_TIMEOUT.as_secs();
                let text =
                    format!("the nodes of {region} did not bootstrap the region within {limit} s");
                return Err(unavailable_error(text));
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }

    async fn is_founded(&self, region: &str) -> bool {
        let global = self.node.control.global_state();
        for (node, _) in global.nodes_of(region) {
            let asked = self.replication.ask_regions(node, &RegionsRequest::RegionIndex).await;
            if let Ok(RegionsResponse::Index(index)) = asked {
                return LogIndex(index) > LogIndex(0);
            }
        }
        false
    }
}

/// The strong tables of which a region has or should have a replica or the witness.
fn strong_tables_of(global: &GlobalState, region: &str) -> Vec<String> {
    let joined = global
        .strong_tables()
        .filter(|(_, table, strong)| table.status_in(region).is_some() && strong.admits(region));
    joined.map(|(name, ..)| name.clone()).collect()
}

/// The callers that are waiting to join.
fn waiting_ids<'h>(callers: impl Iterator<Item = &'h NodeInfo>) -> Vec<u64> {
    callers.filter(|caller| caller.founding.is_none()).map(|caller| caller.node).collect()
}

fn used_id_warning(node: &u64) -> String {
    format!(
        "node {node} cannot join because its id was used before: restart it with a new node_id and an empty data \
         directory, and repeat this command"
    )
}

/// Warnings about the settings that a rebuilt region does not inherit. `before` precedes the removal of its previous
/// incarnation.
fn rebuild_warnings(
    before: &GlobalState,
    after: &GlobalState,
    region: &str,
    tables: &[String],
) -> Vec<String> {
    let mut by_settings: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for (table, missing) in after.missing_after_rebuild(region, tables) {
        by_settings.entry(missing).or_default().push(table);
    }
    let missing = by_settings.into_iter().map(|(missing, tables)| {
        format!(
            "the replicas of {} in {region} do not inherit: {}. Set them again there",
            tables.join(", "),
            Vec::from_iter(missing.into_iter().map(|it| it.name())).join("; ")
        )
    });
    let shares = before.tables_of(region).filter_map(|(name, table, _)| {
        let share = table.read_share.as_ref()?;
        after.tables().get(name).is_none_or(|it| it.read_share.is_none()).then(|| {
            format!(
                "table {name} has lost its read share; afterwards, run `table share-reads {name} --to {} --percent {}`",
                share.region, share.percent
            )
        })
    });
    missing.chain(shares).collect()
}
