//! Chooses the leader tasks of each replica.

use crate::expiry::Expiry;
use crate::indexes::{Indexes, Indexing};
use crate::streams::retention::StreamConsumer;
use meridian_backup::archive::Archive;
use meridian_backup::supervisor::ArchiveSupervisor;
use meridian_delivery::destination::Delivery;
use meridian_delivery::supervisor::DeliverySupervisor;
use meridian_placement::strong::leader::StrongLeader;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::tasks::leader_tasks::{self, factory};
use meridian_replica::tasks::steward_tasks;
use meridian_replication::context::Replication;
use meridian_replication::source::Source;
use meridian_transactions::Recovery;
use std::sync::Arc;

pub(super) struct LeaderTasks {
    pub replication: Arc<Replication>,
    pub archive: Arc<Archive>,
    pub indexes: Arc<Indexes>,
    pub delivery: Arc<Delivery>,
}

impl LeaderTasks {
    pub(super) fn start(&self, hosted: &Arc<HostedPartition>) {
        let node = &self.replication.node;
        let indexes = factory(&self.indexes, Indexing::new);
        let stream = factory(node, StreamConsumer::new);
        let archive = factory(&self.archive, ArchiveSupervisor::new);
        let triggers = factory(&self.delivery, DeliverySupervisor::new);
        let source = factory(&self.replication, Source::new);
        let expiry = factory(&self.replication, Expiry::new);
        let recovery = factory(node, Recovery::new);
        let mut tasks = if hosted.strong.is_some() {
            steward_tasks::start(node, hosted, vec![indexes, stream, triggers, archive]);
            // The replication source has no regions to send to, and only trims the change log.
            vec![source, expiry, recovery]
        } else {
            vec![source, indexes, expiry, stream, triggers, archive, recovery]
        };
        if hosted.spec.partition.is_cluster_wide() {
            tasks.push(factory(node, StrongLeader::new));
        }
        leader_tasks::start(node, hosted, tasks);
    }
}
