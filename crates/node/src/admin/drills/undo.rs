//! On the leader of the global group, revokes the lease of a drill that has stopped renewing it, and undoes the drill's
//! changes to regions.
//!
//! # Invariants
//!
//! - Only time in which this leader has had a majority counts towards an expiry, because the drill's own fault can keep
//!   it from renewing. Neither a wall clock nor a pause of this process counts.
//! - The possible outcomes of a step are recorded in the lease before the step is taken, so any later leader can
//!   continue.
//! - A region that the claims do not explain is left alone (`meridian_admin::drill_claims`).
//!
//! Tested below and by `cluster_tests/regions/drills.rs`.

use super::history::{REASON_CHARACTERS_MAX, truncate_text};
use super::{propose, revocation};
use crate::admin::table_routes;
use crate::node::Node;
use meridian_admin::backend::AdminError;
use meridian_admin::drill_claims::{self, ChangedByOthers, RegionChange};
use meridian_admin::types::{RegionState, RegionSummary, ShareReadsRequest};
use meridian_control::drills::lease::{Claims, Lease, belongs_to};
use meridian_control::global::operations::Kind;
use meridian_control::global::{DrillCommand, GlobalState, RegionStatus};
use meridian_replica::errors::unavailable_error;
use meridian_replica::tasks::task_board::TaskReporter;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(500);
/// A leader that needs longer to confirm its majority counts as having none.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the undo waits, so that it sees the effects of the drill's last requests.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// How long one leader attempts the undo. A region that stays down for longer has a real outage.
const UNDO_TIMEOUT: Duration = Duration::from_secs(3600);

/// How long a leader has seen the lease's revision unchanged, with a majority at every check.
#[derive(Default)]
struct RenewalTimer {
    seen: Option<u64>,
    length: Duration,
}

impl RenewalTimer {
    /// `revision` is `None` without a confirmed majority.
    fn observe(&mut self, revision: Option<u64>) -> Duration {
        let continues = revision.is_some() && revision == self.seen;
        self.length = if continues { self.length + INTERVAL } else { Duration::ZERO };
        self.seen = revision;
        self.length
    }
}

/// Runs until the node stops.
pub(crate) async fn run(node: Arc<Node>, report: Arc<TaskReporter>) {
    let mut states = node.context.control.watch_global();
    let mut silence = RenewalTimer::default();
    // The drill that this node has been undoing as the leader, and since when.
    let mut undoing: Option<(String, rt::Instant)> = None;
    loop {
        if node.context.control.global_state().drills().lease.is_none() {
            report.record_success(true);
            drop(states.wait_for(|state| state.drills().lease.is_some()).await);
        }
        rt::sleep(INTERVAL).await;
        let group = node.context.hosting.global();
        let group = group.filter(|group| group.leader_term().is_some() && !report.is_suspended());
        if group.is_none() {
            undoing = None;
            report.record_success(true);
        }
        let confirmed =
            rt::timeout(CONFIRM_TIMEOUT, node.context.confirms_leadership_of(group)).await;
        let lease = node.context.control.global_state().drills().lease.clone();
        let lease = lease.filter(|_| matches!(confirmed, Ok(Ok(true))));
        let silent = silence.observe(lease.as_ref().map(|lease| lease.revision));
        let Some(lease) = lease else { continue };
        let id = &lease.terms.id;
        if lease.undo.is_none() {
            if silent >= Duration::from_millis(lease.terms.duration_ms) {
                report.record_outcome(expire(&node, &lease).await);
            }
            continue;
        }
        undoing.take_if(|(known, _)| known != id);
        let elapsed = undoing.get_or_insert_with(|| (id.clone(), rt::now())).1.elapsed();
        if elapsed >= UNDO_TIMEOUT {
            tracing::error!(
                drill = id,
                remains = remaining_steps(&lease),
                "cannot undo a drill; giving up"
            );
            let command = abandon_command(&lease, "The cluster gave up after an hour");
            report.record_outcome(propose(&node.context, vec![command]).await.map(drop));
        } else if elapsed >= SETTLE_TIME {
            report.record_outcome(step(&node, &lease).await);
        }
    }
}

async fn expire(node: &Node, lease: &Lease) -> Result<(), AdminError> {
    let cause = "The drill stopped renewing its lease, so the cluster undid it.";
    let command = revocation(&node.context, &lease.terms.id, Some(lease.revision), cause);
    if propose(&node.context, vec![command]).await? {
        tracing::warn!(drill = lease.terms.id, "the lease of a drill has expired; undoing it");
    }
    Ok(())
}

/// Describes the steps of the undo that remain.
pub(crate) fn remaining_steps(lease: &Lease) -> String {
    let mut parts = Vec::new();
    for region in lease.claims.disrupted_regions() {
        parts.push(format!("return {region} to service"));
        if lease.claims.write_regions.values().any(|original| *original == region) {
            parts.push(format!("move its tables back to {region}"));
        }
    }
    parts.push(format!("delete the tables {}*", lease.terms.id));
    parts.join(", ")
}

/// The command that ends an undo early.
pub(crate) fn abandon_command(lease: &Lease, cause: &str) -> DrillCommand {
    let abandoned = Some(format!("{cause}. It remains to {}.", remaining_steps(lease)));
    DrillCommand::Finish { id: lease.terms.id.clone(), abandoned }
}

/// Takes the next step for each region, or else for the tables.
async fn step(node: &Node, lease: &Lease) -> Result<(), AdminError> {
    let id = &lease.terms.id;
    let global = node.context.control.global_state();
    // The outcome of a move decides which tables are moved back.
    if global.operations().iter().any(|it| it.is_running() && it.work.kind() == Kind::Move) {
        return Ok(());
    }
    let regions = lease.claims.disrupted_regions();
    if !regions.is_empty() {
        let mut result = Ok(());
        for region in regions {
            result = result.and(restore(node, id, &region).await);
        }
        return result;
    }
    // Repeated in every step, because a route that remains after a failed attempt prevents the deletion.
    clear_routes(node, &global, id).await;
    let Some(undo) = lease.undo.as_ref().filter(|undo| undo.is_deleting) else {
        return amend_lease(node, lease, Claims::default(), Vec::new(), true).await;
    };
    let is_done = global.regions().iter().all(|(name, region)| {
        let has_nodes = global.nodes_of(name).next().is_some();
        undo.cleaned.contains(name) || region.status == RegionStatus::Lost || !has_nodes
    });
    let finish = DrillCommand::Finish { id: id.clone(), abandoned: None };
    if is_done && propose(&node.context, vec![finish]).await? {
        tracing::info!(drill = id, "a drill is undone");
    }
    Ok(())
}

async fn amend_lease(
    node: &Node,
    lease: &Lease,
    claims: Claims,
    remarks: Vec<String>,
    is_deleting: bool,
) -> Result<(), AdminError> {
    let id = lease.terms.id.clone();
    let revision = lease.revision;
    let remarks =
        remarks.into_iter().map(|text| truncate_text(text, REASON_CHARACTERS_MAX)).collect();
    let command = DrillCommand::Amend { id, revision, claims, remarks, is_deleting };
    let is_applied = propose(&node.context, vec![command]).await?;
    if is_applied {
        Ok(())
    } else {
        Err(unavailable_error("another node has continued or ended the undo"))
    }
}

fn revoked_lease(global: &GlobalState, id: &str) -> Option<Lease> {
    global.drills().lease.clone().filter(|lease| lease.terms.id == id)
}

fn summaries(global: &GlobalState) -> Vec<RegionSummary> {
    let regions = global.regions().iter().map(|(name, region)| RegionSummary {
        name: name.clone(),
        state: RegionState::from(&region.status),
        epoch: region.epoch,
    });
    regions.collect()
}

/// Returns a region to service, or moves its tables back if it is already in service.
async fn restore(node: &Node, id: &str, name: &str) -> Result<(), AdminError> {
    let global = node.context.control.global_state();
    let Some(lease) = revoked_lease(&global, id) else { return Ok(()) };
    let regions = summaries(&global);
    let routes = table_routes::list(&global);
    let mut claims = Claims::clone(&lease.claims);
    drill_claims::record_moves(&mut claims, &regions, &routes);
    let mut claim = claims.regions.get(name).cloned().unwrap_or_default();
    let mut remarks = Vec::new();
    match regions.iter().find(|region| region.name == name && regions.len() > 1) {
        None => {}
        Some(region)
            if !drill_claims::explains(
                &claim,
                region,
                node.context.options.auto_fail_ms.is_some(),
            ) =>
        {
            let tables = drill_claims::unrestored_write_regions_warning(&claims, name);
            remarks.push(format!("Region {}.", ChangedByOthers(region.clone())));
            remarks.extend(tables.map(|text| format!("Some {text}.")));
        }
        Some(region)
            if region.state != RegionState::Active
                || claim.had_outage
                || node.context.notices.is_abandoned(name) =>
        {
            // Claiming a failback's outcomes while it cannot begin would also claim what an operator does meanwhile.
            if region.state != RegionState::Draining && !node.context.is_region_alive(name) {
                return Err(unavailable_error(format!("no node of {name} responds")));
            }
            claim.expected = drill_claims::outcomes(region, RegionChange::Failback);
            claims.regions.insert(name.to_owned(), claim);
            if claims != *lease.claims {
                amend_lease(node, &lease, claims, Vec::new(), false).await?;
            }
            return fail_back(node, id, region).await;
        }
        Some(_) => {
            let tables = drill_claims::moved_from(&claims, name, &routes);
            if !tables.is_empty() {
                node.replication.move_tables(tables, Some(name.to_owned())).await?;
            }
        }
    }
    claims.release(name);
    amend_lease(node, &lease, claims, remarks, false).await
}

/// Aborts the evacuation of a region or fails it back, and narrows the claim to the outcome.
async fn fail_back(node: &Node, id: &str, region: &RegionSummary) -> Result<(), AdminError> {
    let name = &region.name;
    let mut remarks = Vec::new();
    let (epoch, state) = if region.state == RegionState::Draining {
        let done = node.replication.abort_evacuation(name).await?;
        (done.epoch, done.state)
    } else {
        let done = node.replication.fail_back(name, false).await?;
        let stranded = done.stranded.iter().filter(|write| !belongs_to(&write.table, id)).count();
        if stranded > 0 && !done.unchanged {
            remarks.push(format!(
                "Application tables had {stranded} stranded writes, which `meridian admin region failback {name}` \
                 lists until the region next leaves service."
            ));
        }
        (done.epoch, done.state)
    };
    let Some(lease) = revoked_lease(&node.context.control.global_state(), id) else {
        return Ok(());
    };
    let mut claims = Claims::clone(&lease.claims);
    let claim = claims.regions.entry(name.clone()).or_default();
    (claim.expected, claim.had_outage) = (vec![(epoch, state.to_string())], false);
    amend_lease(node, &lease, claims, remarks, false).await
}

/// Removes the routes of a drill's tables. A failure is only logged, because deleting the table will then report it.
async fn clear_routes(node: &Node, global: &GlobalState, id: &str) {
    let mut tables = Vec::from_iter(table_routes::list(global).into_iter().map(|it| it.table));
    tables.retain(|table| belongs_to(table, id));
    if tables.is_empty() {
        return;
    }
    let request = ShareReadsRequest { tables: tables.clone(), read_share: None };
    let unshared = table_routes::share_reads(node, request).await.map(drop);
    if let Err(error) = unshared.and(node.replication.move_tables(tables, None).await) {
        tracing::debug!(drill = id, %error, "cannot remove the routes of a drill's tables");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_and_a_lost_majority_restart_the_expiry() {
        let mut silence = RenewalTimer::default();
        let checks = [Some(1), Some(1), Some(1), None, None, Some(1), Some(1), Some(2), Some(2)];
        let expected = [0u32, 1, 2, 0, 0, 0, 1, 0, 1].map(|count| INTERVAL * count);
        assert_eq!(checks.map(|revision| silence.observe(revision)), expected);
    }
}
