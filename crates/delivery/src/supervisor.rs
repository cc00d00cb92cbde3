//! The leader task that runs a worker for each subscription of a partition, and deletes obsolete checkpoints.

use super::destination::Delivery;
use super::subscription::Subscription;
use super::worker::Worker;
use async_trait::async_trait;
use meridian_partition::{CheckpointEntry, CheckpointKey, Consumer, Subscriber};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_replica::tasks::leader_tasks::{LeaderTask, NextTick};
use meridian_replica::tasks::task::Task;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

pub struct DeliverySupervisor {
    delivery: Arc<Delivery>,
    hosted: Arc<HostedPartition>,
    /// The term in which the workers were started.
    term: Option<u64>,
    workers: BTreeMap<CheckpointKey, (Task, watch::Sender<Arc<Subscription>>)>,
}

impl DeliverySupervisor {
    pub fn new(delivery: &Arc<Delivery>, hosted: &Arc<HostedPartition>) -> Self {
        let delivery = Arc::clone(delivery);
        let hosted = Arc::clone(hosted);
        DeliverySupervisor { delivery, hosted, term: None, workers: BTreeMap::new() }
    }

    fn adjust_workers(&mut self, wanted: Vec<Subscription>) {
        self.workers.retain(|key, _| wanted.iter().any(|it| it.key == *key));
        for subscription in wanted.into_iter().map(Arc::new) {
            let (_, sender) = self.workers.entry(subscription.key).or_insert_with(|| {
                let (sender, updates) = watch::channel(Arc::clone(&subscription));
                (Task::start(Worker::new(&self.delivery, &self.hosted, updates).run()), sender)
            });
            if *sender.borrow() != subscription {
                sender.send_replace(subscription);
            }
        }
    }
}

#[async_trait]
impl LeaderTask for DeliverySupervisor {
    fn name(&self) -> &'static str {
        "triggers"
    }

    async fn tick(&mut self, term: Option<u64>) -> Result<NextTick, String> {
        if std::mem::replace(&mut self.term, term) != term {
            self.workers.clear();
        }
        if term.is_none() {
            return Ok(None);
        }
        let control = &self.delivery.node.control;
        let global = control.global_state();
        let state = control.region_state();
        let marks = self.hosted.replica.marks();
        self.adjust_workers(Subscription::of_partition(&global, &state, &self.hosted.spec, &marks));
        let table = self.hosted.spec.table;
        let is_wanted = |it| state.keeps_changes(it, self.delivery.node.options.clock.now_ms());
        if self.hosted.strong.is_some()
            && !marks.cursors.contains_key(&Consumer::Stream)
            && state.table_by_id(table).is_none_or(is_wanted)
        {
            // A rebuilt region's stream is about to resume from the checkpoints of its previous incarnation.
            return Ok(None);
        }
        let kinesis = state.table_by_id(table).and_then(|it| it.enabled_kinesis_destination());
        let kinesis = [kinesis, state.backlogs().get(&table).and_then(|it| it.kinesis.as_ref())];
        for key in marks.checkpoints.keys().filter(|it| it.region == self.hosted.spec.region.number)
        {
            // A missing subscriber has been deleted only if this node's state has already applied its creation.
            let is_deleted = match key.subscriber {
                Subscriber::Trigger(id) => {
                    global.revision() > id && global.triggers().values().all(|it| it.id != id)
                }
                Subscriber::Kinesis(id) => {
                    state.applied().0 > id && kinesis.iter().flatten().all(|it| it.id != id)
                }
            };
            if is_deleted || !marks.cursors.contains_key(&Consumer::Stream) {
                let delete = InternalRequest::Checkpoint(CheckpointEntry(*key, None));
                self.hosted
                    .execute_internal(delete)
                    .await
                    .map_err(|refused| refused.to_string())?;
            }
        }
        Ok(None)
    }
}
