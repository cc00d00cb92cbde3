//! The background tasks of a node, by the names that `admin tasks` shows.
//!
//! `replica::tasks::supervisor` defines what a critical and a restartable task are.

use crate::auth::identities;
use crate::backup_plans::{protection, restore_tests, scheduler};
use crate::encryption::rewrite;
use crate::membership::{addresses, auto_join, discovery, duplicate, lifecycle, registrar};
use crate::monitors::{
    clocks, disk_watch, eviction, health_watch, hot_partitions, log_limit, performance,
};
use crate::node::Node;
use crate::placement::{children, partitions, planner};
use crate::recovery::rollback;
use crate::{sleep, splits};
use meridian_backup::backups::cleaner;
use meridian_backup::jobs;
use meridian_backup::restore::progress;
use meridian_backup::vaults::copier;
use meridian_replica::sleep::liveness_round;
use meridian_replica::tasks::notifications;
use std::sync::Arc;

/// Starts the tasks that do not belong to the startup sequence.
pub fn start(node: &Arc<Node>) {
    let (context, archive) = (&node.context, &node.archive);
    // Membership.
    node.spawn_restartable("discovery", node, |node, _| discovery::announce(node));
    if node.options.auto_join {
        node.spawn_restartable("auto join", node, |node, _| auto_join::run(node));
    }
    node.spawn_restartable("duplicate check", node, |node, _| duplicate::watch(node));
    node.spawn_restartable("registration", node, registrar::run);
    node.spawn_restartable("peer addresses", node, |node, _| addresses::discover_moved_nodes(node));
    node.spawn_restartable("start report", node, |node, _| rollback::report_periodically(node));
    node.spawn_restartable("node lifecycles", node, |node, _| lifecycle::run(node));
    node.spawn_restartable("operations", node, |node, _| crate::operations::run(node));
    // Replicas.
    node.spawn_critical("admission", context, |node, _| async move {
        let mut stop = node.stop.subscribe();
        tokio::select! {
            biased;
            _ = stop.wait_for(|stops| *stops) => {}
            () = node.hosting.admission.run() => {}
        }
    });
    node.spawn_critical("state changes", context, |node, _| notifications::follow(node));
    node.spawn_critical("replicas", node, partitions::reconcile);
    node.spawn_critical("split children", node, |node, _| children::open_pending(node));
    node.spawn_restartable("splits", node, |node, _| splits::run(node));
    node.spawn_restartable("planner", node, |node, _| planner::run(node));
    node.spawn_restartable("comparison", node, |node, _| crate::comparison::coordinator::run(node));
    node.spawn_restartable("vector caches", context, |node, _| {
        meridian_replica::vectors::builder::run(node)
    });
    // Sleeping partitions.
    node.spawn_critical("sleep", node, |node, _| sleep::put_to_sleep(node));
    node.spawn_critical("wake", node, |node, _| sleep::wake(node));
    node.spawn_restartable("scheduled wake", node, |node, _| sleep::watch_due(node));
    node.spawn_restartable("liveness rounds", context, |node, _| liveness_round::run(node));
    // Monitors.
    node.spawn_restartable("disk space", context, disk_watch::watch);
    node.spawn_restartable("performance", context, |node, _| performance::watch(node));
    node.spawn_restartable("eviction", context, |node, _| eviction::watch(node));
    node.spawn_restartable("replica health", context, |node, _| health_watch::watch(node));
    node.spawn_restartable("hot partitions", context, |node, _| hot_partitions::watch(node));
    let hold = node.clock_hold.clone();
    node.spawn_restartable("clocks", context, move |node, _| clocks::watch(node, hold.clone()));
    // Storage and identities.
    node.spawn_restartable("log trimming", node, |node, _| log_limit::watch(node));
    node.spawn_restartable("encryption", node, |node, _| rewrite::watch(node));
    node.spawn_restartable("identities", node, |node, _| identities::follow(node));
    node.spawn_restartable("identity upkeep", node, |node, _| identities::maintain(node));
    // Triggers and Kinesis destinations.
    node.spawn_restartable("trigger metrics", context, |node, _| {
        crate::delivery::progress::publish(node)
    });
    node.spawn_restartable("kinesis destinations", &node.delivery, |delivery, _| {
        crate::delivery::kinesis::complete_transitions(delivery)
    });
    node.spawn_restartable("delivery reports", &node.replication, |node, _| {
        crate::delivery::reporter::run(node)
    });
    // Backup.
    node.spawn_restartable("backup cleanup", archive, cleaner::run);
    node.spawn_restartable("bundle cleanup", archive, meridian_backup::bundles::sweeper::run);
    node.spawn_restartable("backup plans", node, scheduler::run);
    node.spawn_restartable("restore tests", node, restore_tests::run);
    node.spawn_restartable("backup metrics", node, |node, _| protection::publish(node));
    node.spawn_restartable("vault copies", archive, |node, _| copier::run(node));
    node.spawn_restartable("restore progress", archive, |node, _| progress::show(node));
    node.spawn_restartable("exports and imports", node, |node, _| {
        jobs::run(Arc::clone(&node.archive), node)
    });
    node.spawn_restartable("sleeping watermarks", archive, |node, _| {
        meridian_backup::sleep::watermarks::run(node)
    });
    meridian_replication::watch::start(&node.replication);
}
