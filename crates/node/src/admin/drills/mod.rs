//! The admin calls on the lease of a drill. The modules `undo` and `tables` undo a drill whose lease is revoked.
//!
//! # Invariants
//!
//! - A response says that a lease is lost only if that is final, never because this node's state is stale.
//!
//! Tested by `cluster_tests/regions/drills.rs`.

pub(crate) mod history;
pub(crate) mod tables;
pub(crate) mod undo;

use crate::node::Node;
use meridian_admin::backend::{AdminBackend, AdminError, DrillCall};
use meridian_admin::types::{AcquireLeaseRequest, DrillLease, LeaseHolder, ReleaseLeaseRequest};
use meridian_admin::{Body, Empty};
use meridian_control::drills::lease::{Terms, is_drill_id};
use meridian_control::global::{Command, DrillCommand, Refusal};
use meridian_replica::context::NodeContext;
use meridian_replica::errors::admin_result;
use serde_json::Value;
use std::ops::RangeInclusive;

const DURATION_MS: RangeInclusive<u64> = 1_000..=3_600_000;

pub(super) async fn call(node: &Node, call: DrillCall) -> Result<Value, AdminError> {
    // An empty state would show no lease and no runs.
    if node.context.control.global_state().cluster().is_none() {
        return Err(AdminError::Unavailable("this node has not joined a cluster yet".to_owned()));
    }
    let is_granted = match call {
        DrillCall::Runs(query) => {
            node.replication.confirm_global().await;
            return Ok(history::runs(&node.context.control.global_state(), &query).to_json());
        }
        DrillCall::Measurements => {
            return Ok(history::measurements(&node.context.control.global_state()).to_json());
        }
        DrillCall::Record(run) => {
            history::record(node, run).await?;
            return Ok(Empty {}.to_json());
        }
        DrillCall::Fenced { drill, call } => {
            if node.context.control.global_state().drills().lease_held_by(&drill).is_none() {
                return Err(AdminError::Refused(format!("{drill} does not hold the lease")));
            }
            return AdminBackend::call(node, *call).await;
        }
        DrillCall::Lease => {
            node.replication.confirmed_state().await?;
            false
        }
        DrillCall::Acquire(request) => acquire(&node.context, request).await?,
        // This needs no majority, so that a drill learns of its revocation even during an outage.
        DrillCall::Renew(request)
            if node.context.control.global_state().drills().has_lease_ended(&request.id) =>
        {
            false
        }
        DrillCall::Renew(request) => {
            let id = request.id;
            let version = request.version;
            let claims = request.journal;
            propose(&node.context, vec![DrillCommand::Renew { id, version, claims }]).await?
        }
        DrillCall::Release(request) => release(&node.context, request).await?,
    };
    let global = node.context.control.global_state();
    let holder = global.drills().lease.as_ref().map(|lease| LeaseHolder {
        id: lease.terms.id.clone(),
        scenario: lease.terms.scenario.clone(),
        duration_ms: lease.terms.duration_ms,
        revision: lease.revision,
        is_undoing: lease.undo.is_some(),
        disrupted_regions: lease.claims.disrupted_regions(),
    });
    Ok(DrillLease { is_supported: true, is_granted, holder }.to_json())
}

/// Applies all commands or none. Returns false if the lease is not in the phase that they expect.
async fn propose(node: &NodeContext, commands: Vec<DrillCommand>) -> Result<bool, AdminError> {
    let commands = Vec::from_iter(commands.into_iter().map(Box::new).map(Command::Drill));
    match node.control.global(&Command::If { expected: Vec::new(), commands }).await {
        Ok(Err(Refusal::StaleOperation)) => Ok(false),
        result => admin_result(result).map(|_| true),
    }
}

async fn acquire(node: &NodeContext, request: AcquireLeaseRequest) -> Result<bool, AdminError> {
    let AcquireLeaseRequest { id, scenario, is_unattended, duration_ms } = request;
    if !is_drill_id(&id) {
        return Err(AdminError::Invalid("`id` must be `drill-` and 16 hexadecimal digits".into()));
    }
    if !DURATION_MS.contains(&duration_ms) {
        return Err(AdminError::Invalid("`duration_ms` must be between 1 s and 1 h".into()));
    }
    let terms = Terms {
        id,
        scenario: history::truncate_text(scenario, history::NAME_CHARACTERS_MAX),
        is_unattended,
        began_ms: node.options.clock.now_ms(),
        duration_ms,
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    propose(node, vec![DrillCommand::Acquire(terms)]).await
}

async fn release(node: &NodeContext, request: ReleaseLeaseRequest) -> Result<bool, AdminError> {
    let ReleaseLeaseRequest { id, is_incomplete, was_killed } = request;
    let commands = match (is_incomplete, was_killed) {
        (false, false) => vec![DrillCommand::Release { id }],
        (false, true) => vec![
            revocation(node, &id, None, "The drill was killed, and a later command undid it."),
            DrillCommand::Finish { id, abandoned: None },
        ],
        (true, _) => {
            let cause = "The drill left changes that it could not undo to the cluster.";
            vec![revocation(node, &id, None, cause)]
        }
    };
    propose(node, commands).await
}

fn revocation(node: &NodeContext, id: &str, revision: Option<u64>, cause: &str) -> DrillCommand {
    let id = id.to_owned();
    let cause = cause.to_owned();
    let at_ms = node.options.clock.now_ms();
    DrillCommand::Revoke { id, revision, cause, at_ms }
}

/// The command with which an operator cancels a running drill, which the cluster then undoes.
pub(super) fn cancellation(node: &NodeContext, id: &str) -> Command {
    Command::Drill(Box::new(revocation(node, id, None, "An operator cancelled the drill.")))
}
