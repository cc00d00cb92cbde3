//! The loaded phase of the growth drill, in which the table splits, nodes join, and the region is balanced.
//!
//! Tested by running the drill.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::join_all;
use meridian_admin::calls;
use meridian_admin::types::{NodeRequest, PartitionState, SplitRequest};
use tokio::time::Instant;

use super::layout::Layout;
use super::load::Load;
use super::{GrowthContext, INDEX};
use crate::cluster::admin::{self, Admin};
use crate::restore::cutoff::{self, RestorePoint};
use crate::workload::load::retry;
use crate::workload::record::Nanos;

/// Longest wait for a node that was started to be added.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest wait for a status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(30);
/// Most splits that the drill requests at once in each region of a deployed cluster.
const SPLITS_PARALLEL: usize = 8;

/// What happened while the table grew.
pub struct GrowthLog {
    pub partitions_at_start: usize,
    /// The seconds that passed, as candidates for restore points.
    pub seconds: Vec<RestorePoint>,
    pub marks: Vec<(Nanos, String)>,
    /// The time from the end of the growth until the nodes were balanced, if they were.
    pub balanced_after: Option<Duration>,
    pub last: Layout,
}

/// Polls the table's layout about once a second, until it has enough partitions and the nodes are balanced.
pub async fn run(context: &GrowthContext<'_>, load: &Load) -> anyhow::Result<GrowthLog> {
    let last = layout(context, context.home()).await?;
    let partitions_at_start = last.partitions(&context.table).len();

    let mut log = GrowthLog {
        partitions_at_start,
        seconds: Vec::new(),
        marks: Vec::new(),
        balanced_after: None,
        last,
    };
    grow(context, &mut log).await?;
    load.stop_growing();
    context.progress.step("waiting for the nodes to be balanced");
    let began = Instant::now();
    while began.elapsed() < context.args.recovery_timeout {
        log.observe(context).await?;
        let deviation = log.last.deviation_max();
        context.progress.status(&format!("nodes are within {deviation:.0} % of the mean"));
        if log.last.is_settled() && deviation <= f64::from(context.args.deviation_max) {
            log.balanced_after = Some(began.elapsed());
            log.mark(context, "nodes balanced".to_owned());
            break;
        }
    }
    Ok(log)
}

async fn grow(context: &GrowthContext<'_>, log: &mut GrowthLog) -> anyhow::Result<()> {
    let wanted = usize::from(context.args.until_partitions);
    let mut count = log.partitions_at_start;
    let mut split_at = Instant::now();
    let mut has_added = false;
    loop {
        log.observe(context).await?;
        let now = log.last.partitions(&context.table).len();
        context.progress.status(&format!("{now} of {wanted} partitions"));
        if now > count {
            if now.ilog2() > count.max(1).ilog2() || now >= wanted {
                log.mark(context, format!("{now} partitions"));
            }
            count = now;
            split_at = Instant::now();
        }
        if !has_added && count * 4 >= wanted {
            add_nodes(context, log).await?;
            has_added = true;
        }
        if count >= wanted {
            return Ok(());
        }
        // Partitions of equal size split in waves, between which the table must double.
        let doubling = context.args.split_bytes as f64 * count as f64 / context.bytes_per_s();
        let timeout = context.args.recovery_timeout + Duration::from_secs_f64(doubling);
        ensure!(
            split_at.elapsed() < timeout,
            "the table has stayed at {count} partitions for {timeout:.0?}"
        );
        if !context.is_playground {
            request_splits(context).await?;
        }
    }
}

impl GrowthLog {
    async fn observe(&mut self, context: &GrowthContext<'_>) -> anyhow::Result<()> {
        self.seconds.push(cutoff::next_second(context.clock).await?);
        self.last = layout(context, context.home()).await?;
        Ok(())
    }

    fn mark(&mut self, context: &GrowthContext<'_>, label: String) {
        context.progress.event(&label);
        self.marks.push((context.clock.now(), label));
    }
}

pub async fn layout(context: &GrowthContext<'_>, region: &str) -> anyhow::Result<Layout> {
    retry(STATUS_TIMEOUT, async || Layout::of(&context.cluster()?, region).await).await
}

async fn add_nodes(context: &GrowthContext<'_>, log: &mut GrowthLog) -> anyhow::Result<()> {
    if !context.is_playground {
        context.progress.println(&format!("nodes may be added to {} now", context.home()));
        return Ok(());
    }
    let cluster = context.cluster()?;
    let control = Admin::new(cluster.control.as_deref().context("no playground")?, None)?;
    let members = &cluster.region(context.home())?.nodes;
    let last = members.iter().map(|node| node.id).max().context("the region has no nodes")?;
    let member = Admin::of_node(&cluster, last)?;
    for node in (last + 1..).take(context.args.add_nodes.into()) {
        let body = NodeRequest { node };
        control.send(&calls::start_node(&body)).await?;
        retry(JOIN_TIMEOUT, async || member.send(&calls::add_node(&body)).await).await?;
        log.mark(context, format!("node {node} added"));
    }
    Ok(())
}

/// Splits the large partitions of a deployed cluster, whose own `split_bytes` is larger than the drill's.
async fn request_splits(context: &GrowthContext<'_>) -> anyhow::Result<()> {
    for region in &context.regions {
        let layout = layout(context, region).await?;
        let admins = admin::region_admins(&context.cluster()?, region)?;
        let tables = [context.table.clone(), format!("{}/{INDEX}", context.table)];
        let all = tables.iter().flat_map(|table| layout.partitions(table));
        let large = all.filter(|partition| {
            partition.info.state == PartitionState::Active
                && partition.info.bytes >= Some(context.args.split_bytes)
        });
        let requests = large.take(SPLITS_PARALLEL).zip(admins.iter().cycle()).map(
            async |(partition, admin)| {
                let request = SplitRequest {
                    table: partition.table_name().to_owned(),
                    partition: partition.info.partition,
                };
                admin.send(&calls::split_partition(&request)).await
            },
        );
        // A split is refused while its partition moves, and is requested again in the next round.
        for error in join_all(requests).await.into_iter().filter_map(Result::err) {
            context.progress.event(&format!("{error:#}"));
        }
    }
    Ok(())
}
