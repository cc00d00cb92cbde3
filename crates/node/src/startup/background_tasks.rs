//! The background tasks of a node, by the names that `admin tasks` shows.
//!
//! `replica::tasks::supervisor` defines what a critical and a restartable task are.

use crate::admin::drills::{history, tables::DrillTables, undo};
use crate::admin::operations::deadlines::Deadlines;
use crate::admin::outages::recorder;
use crate::auth::identities;
use crate::encryption::rewrite;
use crate::node::Node;
use crate::streams::EnableRollover;
use crate::vault_descriptions::Describer;
use meridian_backup::audit::Auditor;
use meridian_backup::backups::cleaner::Cleaner;
use meridian_backup::backups::expirer::Expirer;
use meridian_backup::backups::manifests::Manifests;
use meridian_backup::backups::scrubber::Scrubber;
use meridian_backup::bundles::sweeper;
use meridian_backup::catalog::expiry::EarlierExpirer;
use meridian_backup::completeness::recorder::ReceiptRecorder;
use meridian_backup::completeness::waits::BackupWaits;
use meridian_backup::jobs::rewind::Rewinds;
use meridian_backup::jobs::{JobSteps, Jobs};
use meridian_backup::plans::protection;
use meridian_backup::plans::restore_tests::RestoreTests;
use meridian_backup::plans::scheduler::Scheduler;
use meridian_backup::restore::jobs::executor::RestoreJobs;
use meridian_backup::restore::progress;
use meridian_backup::sleep::watermarks;
use meridian_backup::vaults::{checks, copier::Copier};
use meridian_comparison::coordinator;
use meridian_delivery::kinesis::Transitions;
use meridian_delivery::reporter::Reporter;
use meridian_membership::discovery::{addresses, survey};
use meridian_membership::nodes::lifecycle::Lifecycles;
use meridian_membership::nodes::{auto_join, registrar};
use meridian_membership::recovery::{duplicate, rollback};
use meridian_membership::regions::operations;
use meridian_membership::upgrade;
use meridian_monitors::{clocks, disk_watch, eviction, health_watch, hot_partitions, performance};
use meridian_placement::planner::passes::{self, Planner};
use meridian_placement::replicas::{children, partitions};
use meridian_placement::splits::catalogs::StrongSplits;
use meridian_placement::table_tasks::TableTasks;
use meridian_placement::{log_limit, sleep, splits};
use meridian_replica::sleep::liveness_round;
use meridian_replica::tasks::{notifications, region_tasks};
use meridian_replica::vectors::builder;
use std::sync::Arc;

/// Starts the tasks that do not belong to the startup sequence. Most of them wait while the node's gate is closed.
pub fn start(node: &Arc<Node>) {
    start_membership(node);
    start_control_support(node);
    if !node.membership.gate.is_closed() {
        return start_behind_gate(node);
    }
    node.context.spawn_critical("feature level", node, |node, _| async move {
        if node.context.until_stopped(node.membership.gate.pass()).await.is_some() {
            start_behind_gate(&node);
        }
    });
}

/// Starts what the control groups and the admin API need, besides membership.
fn start_control_support(node: &Node) {
    let context = &node.context;
    let hold = node.faults.clock_hold.clone();
    context.spawn_critical("admission", context, |node, _| async move {
        node.until_stopped(node.hosting.admission.run()).await;
    });
    context.spawn_restartable("disk space", context, disk_watch::watch);
    // A removed node never passes the gate, and learns of its removal only from this task.
    context.spawn_restartable("replica health", context, |node, _| health_watch::watch(node));
    context.spawn_restartable("performance", context, |node, _| performance::watch(node));
    context.spawn_restartable("clocks", context, move |node, _| clocks::watch(node, hold.clone()));
    context.spawn_restartable("identities", &node.identities, |node, _| identities::follow(node));
}

fn start_behind_gate(node: &Arc<Node>) {
    start_replicas(node);
    start_monitors(node);
    start_region_tasks(node);
    let context = &node.context;
    let archive = &node.archive;
    let keys = &node.identities;
    context.spawn_restartable("operations", &node.regions, |node, _| operations::run(node));
    context.spawn_restartable("global planner", context, passes::run_global);
    context.spawn_restartable("encryption", &node.replicas, |node, _| rewrite::watch(node));
    context.spawn_restartable("identity upkeep", keys, |node, _| identities::maintain(node));
    context.spawn_restartable("trigger metrics", context, |node, _| {
        meridian_delivery::progress::export_lag_metrics(node)
    });
    context.spawn_restartable("drill lease", node, undo::run);
    context.spawn_restartable("outage records", node, recorder::run);
    context.spawn_restartable("drill metrics", context, |node, _| history::publish(node));
    context.spawn_restartable("bundle cleanup", archive, sweeper::run);
    context.spawn_restartable("vault checks", archive, |node, _| checks::watch(node));
    context.spawn_restartable("backup metrics", context, |node, _| protection::publish(node));
    context
        .spawn_restartable("restore progress", archive, |node, _| progress::publish_metrics(node));
    context.spawn_restartable("sleeping watermarks", archive, |node, _| watermarks::run(node));
    meridian_replication::watch::start(&node.replication);
}

fn start_membership(node: &Node) {
    let membership = &node.membership;
    let guard = &membership.guard;
    let address_book = &membership.addresses;
    node.context.spawn_restartable("discovery", &node.context, |node, _| survey::announce(node));
    if node.context.options.auto_join {
        node.context.spawn_restartable("auto join", membership, |node, _| auto_join::run(node));
    }
    node.context.spawn_restartable("duplicate check", guard, |node, _| duplicate::watch(node));
    node.context.spawn_restartable("registration", membership, registrar::run);
    node.context.spawn_restartable("peer addresses", address_book, |node, _| {
        addresses::discover_moved_nodes(node)
    });
    node.context
        .spawn_restartable("start report", guard, |node, _| rollback::report_periodically(node));
    node.context.spawn_restartable("finalization", &node.upgrade, |node, _| upgrade::resume(node));
}

fn start_replicas(node: &Node) {
    let context = &node.context;
    let replicas = &node.replicas;
    context.spawn_critical("state changes", context, |node, _| notifications::follow(node));
    context.spawn_critical("replicas", replicas, partitions::reconcile);
    context.spawn_critical("split children", replicas, |node, _| children::open_pending(node));
    context.spawn_restartable("splits", &node.splits, |node, _| splits::run(node));
    context.spawn_restartable("comparison", &node.comparator, |node, _| coordinator::run(node));
    context.spawn_restartable("vector caches", context, |node, _| builder::run(node));
    context.spawn_restartable("log trimming", context, |node, _| log_limit::watch(node));
    context.spawn_critical("sleep", replicas, |node, _| sleep::put_to_sleep(node));
    context.spawn_critical("wake", replicas, |node, _| sleep::wake(node));
    context.spawn_restartable("scheduled wake", replicas, |node, _| sleep::watch_due(node));
    context.spawn_restartable("liveness rounds", context, |node, _| liveness_round::run(node));
}

fn start_monitors(node: &Node) {
    let context = &node.context;
    context.spawn_restartable("eviction", context, |node, _| eviction::watch(node));
    context.spawn_restartable("hot partitions", context, |node, _| hot_partitions::watch(node));
}

fn start_region_tasks(node: &Arc<Node>) {
    let context = &node.context;
    let archive = &node.archive;
    context.spawn_restartable("region term", context, |node, _| region_tasks::follow_term(node));
    context.spawn_region_task("planner", context, Planner::new);
    context.spawn_region_task("table operations", &node.splits, TableTasks::new);
    context.spawn_region_task("strong splits", &node.splits, StrongSplits::new);
    context.spawn_region_task("node lifecycles", &node.membership, Lifecycles::new);
    context.spawn_region_task("shard rollover", context, EnableRollover::new);
    context.spawn_region_task("kinesis destinations", &node.delivery, Transitions::new);
    context.spawn_region_task("delivery reports", &node.replication, Reporter::new);
    context.spawn_region_task("drill tables", node, DrillTables);
    context.spawn_region_task("backup cleanup", archive, Cleaner::new);
    context.spawn_region_task("backup manifests", archive, Manifests::new);
    context.spawn_region_task("backup scrub", archive, Scrubber::new);
    context.spawn_region_task("archive audit", archive, Auditor::new);
    context.spawn_region_task("archive expiry", archive, Expirer::new);
    context.spawn_region_task("earlier archives", &node.plans, EarlierExpirer::new);
    context.spawn_region_task("archive receipts", &node.plans, ReceiptRecorder::new);
    context.spawn_region_task("backup waits", &node.plans, BackupWaits::new);
    context.spawn_region_task("backup plans", &node.plans, Scheduler::new);
    context.spawn_region_task("restore tests", &node.plans, RestoreTests::new);
    context.spawn_region_task("restore jobs", &node.restores, RestoreJobs::new);
    context.spawn_region_task("vault copies", archive, Copier::new);
    context.spawn_region_task("vault descriptions", archive, Describer::new);
    let steps = JobSteps::default();
    let deadline_steps = steps.clone();
    let rewind_steps = steps.clone();
    context.spawn_region_task("rewinds", node, move |node| {
        Rewinds::new(Arc::clone(&node.archive), node, rewind_steps.clone())
    });
    context.spawn_region_task("exports and imports", node, move |node| {
        Jobs::new(Arc::clone(&node.archive), node, steps.clone())
    });
    context.spawn_region_task("operation deadlines", node, move |node| {
        Deadlines::new(node, deadline_steps.clone())
    });
}
