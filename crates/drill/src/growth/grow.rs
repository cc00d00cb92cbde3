//! The course of the growth drill under load: the table splits, nodes join, and the region is balanced.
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
use super::{INDEX, Site};
use crate::cluster::admin::{self, Admin};
use crate::restore::moment::{self, Chosen};
use crate::workload::load::retry;
use crate::workload::record::Nanos;

/// Longest wait for a node that was started to be added.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest wait for a status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(30);
/// Most splits that the drill requests at once in each region of a deployed cluster.
const SPLITS_PARALLEL: usize = 8;

/// What happened while the table grew.
pub struct Course {
    pub partitions_at_start: usize,
    /// The seconds that passed, as candidates for restore points.
    pub seconds: Vec<Chosen>,
    pub marks: Vec<(Nanos, String)>,
    /// From the end of the growth until the nodes were balanced; none if they never were.
    pub balanced_after: Option<Duration>,
    pub last: Layout,
}

/// Follows the table about once a second, until it has enough partitions and the nodes are balanced.
pub async fn run(site: &Site<'_>, load: &Load) -> anyhow::Result<Course> {
    let last = layout(site, site.home()).await?;
    let partitions_at_start = last.partitions(&site.table).len();
    let (seconds, marks) = (Vec::new(), Vec::new());
    let mut course = Course { partitions_at_start, seconds, marks, balanced_after: None, last };
    grow(site, &mut course).await?;
    load.stop_growing();
    site.progress.step("waiting for the nodes to be balanced");
    let began = Instant::now();
    while began.elapsed() < site.args.recovery_timeout {
        course.observe(site).await?;
        let deviation = course.last.deviation_max();
        site.progress.status(&format!("nodes are within {deviation:.0} % of the mean"));
        if course.last.is_settled() && deviation <= f64::from(site.args.deviation_max) {
            course.balanced_after = Some(began.elapsed());
            course.mark(site, "nodes balanced".to_owned());
            break;
        }
    }
    Ok(course)
}

async fn grow(site: &Site<'_>, course: &mut Course) -> anyhow::Result<()> {
    let wanted = usize::from(site.args.until_partitions);
    let (mut count, mut split_at, mut has_added) =
        (course.partitions_at_start, Instant::now(), false);
    loop {
        course.observe(site).await?;
        let now = course.last.partitions(&site.table).len();
        site.progress.status(&format!("{now} of {wanted} partitions"));
        if now > count {
            if now.ilog2() > count.max(1).ilog2() || now >= wanted {
                course.mark(site, format!("{now} partitions"));
            }
            (count, split_at) = (now, Instant::now());
        }
        if !has_added && count * 4 >= wanted {
            add_nodes(site, course).await?;
            has_added = true;
        }
        if count >= wanted {
            return Ok(());
        }
        // Partitions of equal size split in waves, between which the table must double.
        let doubling = site.args.split_bytes as f64 * count as f64 / site.bytes_per_s();
        let timeout = site.args.recovery_timeout + Duration::from_secs_f64(doubling);
        ensure!(
            split_at.elapsed() < timeout,
            "the table has stayed at {count} partitions for {timeout:.0?}"
        );
        if !site.is_playground {
            request_splits(site).await?;
        }
    }
}

impl Course {
    async fn observe(&mut self, site: &Site<'_>) -> anyhow::Result<()> {
        self.seconds.push(moment::next_second(site.clock).await?);
        self.last = layout(site, site.home()).await?;
        Ok(())
    }

    fn mark(&mut self, site: &Site<'_>, what: String) {
        site.progress.event(&what);
        self.marks.push((site.clock.now(), what));
    }
}

pub async fn layout(site: &Site<'_>, region: &str) -> anyhow::Result<Layout> {
    retry(STATUS_TIMEOUT, async || Layout::of(&site.cluster()?, region).await).await
}

async fn add_nodes(site: &Site<'_>, course: &mut Course) -> anyhow::Result<()> {
    if !site.is_playground {
        site.progress.say(&format!("nodes may be added to {} now", site.home()));
        return Ok(());
    }
    let cluster = site.cluster()?;
    let control = Admin::new(cluster.control.as_deref().context("no playground")?, None)?;
    let members = &cluster.region(site.home())?.nodes;
    let last = members.iter().map(|node| node.id).max().context("the region has no nodes")?;
    let member = Admin::of_node(&cluster, last)?;
    for node in (last + 1..).take(site.args.add_nodes.into()) {
        let body = NodeRequest { node };
        control.send(&calls::start_node(&body)).await?;
        retry(JOIN_TIMEOUT, async || member.send(&calls::add_node(&body)).await).await?;
        course.mark(site, format!("node {node} added"));
    }
    Ok(())
}

/// A deployed cluster has its own `split_bytes`, so the drill applies the smaller one itself.
async fn request_splits(site: &Site<'_>) -> anyhow::Result<()> {
    for region in &site.regions {
        let (layout, admins) =
            (layout(site, region).await?, admin::of_region(&site.cluster()?, region)?);
        let tables = [site.table.clone(), format!("{}/{INDEX}", site.table)];
        let all = tables.iter().flat_map(|table| layout.partitions(table));
        let large = all.filter(|one| {
            one.info.state == PartitionState::Active
                && one.info.bytes >= Some(site.args.split_bytes)
        });
        let requests =
            large.take(SPLITS_PARALLEL).zip(admins.iter().cycle()).map(async |(one, admin)| {
                let request = SplitRequest {
                    table: one.table_name().to_owned(),
                    partition: one.info.partition,
                };
                admin.send(&calls::split_partition(&request)).await
            });
        // A split is refused while its partition moves, and is requested again in the next round.
        for error in join_all(requests).await.into_iter().filter_map(Result::err) {
            site.progress.event(&format!("{error:#}"));
        }
    }
    Ok(())
}
