//! The background tasks of a node, by the names that `admin tasks` shows.
//!
//! `replica::tasks::supervisor` defines what a critical and a restartable task are.

use crate::admin::drills::{history, tables::DrillTables, undo};
use crate::admin::operations::deadlines::Deadlines;
use crate::auth::identities;
use crate::encryption::rewrite;
use crate::node::Node;
use crate::streams::EnableRollover;
use crate::vault_descriptions::Describer;
use meridian_backup::backups::cleaner::Cleaner;
use meridian_backup::backups::expirer::Expirer;
use meridian_backup::backups::manifests::Manifests;
use meridian_backup::backups::scrubber::Scrubber;
use meridian_backup::bundles::sweeper;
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
use meridian_placement::table_tasks::TableTasks;
use meridian_placement::{log_limit, sleep, splits};
use meridian_replica::sleep::liveness_round;
use meridian_replica::tasks::{notifications, region_tasks};
use meridian_replica::vectors::builder;
use std::sync::Arc;

/// Starts the tasks that do not belong to the startup sequence.
pub fn start(node: &Arc<Node>) {
    start_membership(node);
    start_replicas(node);
    start_monitors(node);
    start_region_tasks(node);
    let (context, archive, keys) = (&node.context, &node.archive, &node.identities);
    node.spawn_restartable("encryption", &node.replicas, |node, _| rewrite::watch(node));
    node.spawn_restartable("identities", keys, |node, _| identities::follow(node));
    node.spawn_restartable("identity upkeep", keys, |node, _| identities::maintain(node));
    node.spawn_restartable("trigger metrics", context, |node, _| {
        meridian_delivery::progress::publish(node)
    });
    node.spawn_restartable("drill lease", node, undo::run);
    node.spawn_restartable("drill metrics", context, |node, _| history::publish(node));
    node.spawn_restartable("bundle cleanup", archive, sweeper::run);
    node.spawn_restartable("vault checks", archive, |node, _| checks::watch(node));
    node.spawn_restartable("backup metrics", context, |node, _| protection::publish(node));
    node.spawn_restartable("restore progress", archive, |node, _| progress::show(node));
    node.spawn_restartable("sleeping watermarks", archive, |node, _| watermarks::run(node));
    meridian_replication::watch::start(&node.replication);
}

fn start_membership(node: &Node) {
    let membership = &node.membership;
    let (guard, book) = (&membership.guard, &membership.addresses);
    node.spawn_restartable("discovery", &node.context, |node, _| survey::announce(node));
    if node.options.auto_join {
        node.spawn_restartable("auto join", membership, |node, _| auto_join::run(node));
    }
    node.spawn_restartable("duplicate check", guard, |node, _| duplicate::watch(node));
    node.spawn_restartable("registration", membership, registrar::run);
    node.spawn_restartable("peer addresses", book, |node, _| addresses::discover_moved_nodes(node));
    node.spawn_restartable("start report", guard, |node, _| rollback::report_periodically(node));
    node.spawn_restartable("finalization", &node.upgrade, |node, _| upgrade::resume(node));
    node.spawn_restartable("operations", &node.regions, |node, _| operations::run(node));
    node.spawn_restartable("global planner", &node.context, passes::run_global);
}

fn start_replicas(node: &Node) {
    let (context, replicas) = (&node.context, &node.replicas);
    node.spawn_critical("admission", context, |node, _| async move {
        node.until_stopped(node.hosting.admission.run()).await;
    });
    node.spawn_critical("state changes", context, |node, _| notifications::follow(node));
    node.spawn_critical("replicas", replicas, partitions::reconcile);
    node.spawn_critical("split children", replicas, |node, _| children::open_pending(node));
    node.spawn_restartable("splits", &node.splits, |node, _| splits::run(node));
    node.spawn_restartable("comparison", &node.comparator, |node, _| coordinator::run(node));
    node.spawn_restartable("vector caches", context, |node, _| builder::run(node));
    node.spawn_restartable("log trimming", context, |node, _| log_limit::watch(node));
    node.spawn_critical("sleep", replicas, |node, _| sleep::put_to_sleep(node));
    node.spawn_critical("wake", replicas, |node, _| sleep::wake(node));
    node.spawn_restartable("scheduled wake", replicas, |node, _| sleep::watch_due(node));
    node.spawn_restartable("liveness rounds", context, |node, _| liveness_round::run(node));
}

fn start_monitors(node: &Node) {
    let (context, hold) = (&node.context, node.faults.clock_hold.clone());
    node.spawn_restartable("disk space", context, disk_watch::watch);
    node.spawn_restartable("performance", context, |node, _| performance::watch(node));
    node.spawn_restartable("eviction", context, |node, _| eviction::watch(node));
    node.spawn_restartable("replica health", context, |node, _| health_watch::watch(node));
    node.spawn_restartable("hot partitions", context, |node, _| hot_partitions::watch(node));
    node.spawn_restartable("clocks", context, move |node, _| clocks::watch(node, hold.clone()));
}

fn start_region_tasks(node: &Arc<Node>) {
    let (context, archive) = (&node.context, &node.archive);
    node.spawn_restartable("region term", context, |node, _| region_tasks::follow_term(node));
    node.spawn_region_task("planner", context, Planner::new);
    node.spawn_region_task("table operations", &node.splits, TableTasks::new);
    node.spawn_region_task("node lifecycles", &node.membership, Lifecycles::new);
    node.spawn_region_task("shard rollover", context, EnableRollover::new);
    node.spawn_region_task("kinesis destinations", &node.delivery, Transitions::new);
    node.spawn_region_task("delivery reports", &node.replication, Reporter::new);
    node.spawn_region_task("drill tables", node, DrillTables);
    node.spawn_region_task("backup cleanup", archive, Cleaner::new);
    node.spawn_region_task("backup manifests", archive, Manifests::new);
    node.spawn_region_task("backup scrub", archive, Scrubber::new);
    node.spawn_region_task("archive expiry", archive, Expirer::new);
    node.spawn_region_task("backup plans", &node.plans, Scheduler::new);
    node.spawn_region_task("restore tests", &node.plans, RestoreTests::new);
    node.spawn_region_task("restore jobs", &node.restores, RestoreJobs::new);
    node.spawn_region_task("vault copies", archive, Copier::new);
    node.spawn_region_task("vault descriptions", archive, Describer::new);
    let steps = JobSteps::default();
    let (watched, of_rewinds) = (steps.clone(), steps.clone());
    node.spawn_region_task("rewinds", node, move |node| {
        Rewinds::new(Arc::clone(&node.archive), node, of_rewinds.clone())
    });
    node.spawn_region_task("exports and imports", node, move |node| {
        Jobs::new(Arc::clone(&node.archive), node, steps.clone())
    });
    node.spawn_region_task("operation deadlines", node, move |node| {
        Deadlines::new(node, watched.clone())
    });
}
