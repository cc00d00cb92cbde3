//! Reads, while a trial runs, which acknowledged writes the other regions lack. That is the evidence for the RPO.
//!
//! When the router leaves a disrupted region, the writes that the region acknowledged are read once through the
//! router, which is what clients find in their new region. While a region serves clients and cannot replicate, its
//! writes are read continuously in another region, so that the RPO is known even if clients never leave.
//!
//! Tested by `rehearsal.rs`.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use meridian_client::cluster_file::Cluster;

use crate::faults::timeline::{Event, EventKind, Timeline};
use crate::measure::rpo_rto::{Contents, Exposure, MS, SECOND};
use crate::trials::stage::Stage;
use crate::workload::items;
use crate::workload::load::Load;
use crate::workload::record::{Key, Nanos, Record, Write};
use meridian_client::dynamo::Client;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time between two reads while replication is cut.
const CUT_READ_INTERVAL: Nanos = 100 * MS;
const CUT_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Of the writes that were missing at the last read, the oldest are read again: they may only have been in flight.
const REREAD_MAX: usize = 100;
/// A router that leaves a region this long after a fault there has ended still leaves because of it.
const CAUSE_AGE_MAX: Nanos = 3 * SECOND;
/// Where responses name no region, this many served calls prove that the router has left a region that is down.
const TAKEOVER_CALLS: usize = 8;

#[derive(Debug, Default)]
pub struct Observed {
    pub exposures: Vec<Exposure>,
    /// Keys that the clients' new region lacked and another surviving region had.
    pub elsewhere: BTreeSet<Key>,
    /// From T0 until the first response from another region, for the slowest failover.
    pub failover: Option<Nanos>,
}

pub struct Observer<'a, 'stage> {
    stage: &'a Stage,
    cluster: Cluster,
    load: &'a Load,
    timeline: &'a Timeline<'stage>,
    /// Position of the region that serves the clients, and since when it does.
    serving: (u8, Nanos),
    /// The writes that were missing at the last read of a cut, by the time of their acknowledgement.
    missing: BTreeMap<Nanos, (Key, Write)>,
    /// Each failed read makes the next one use another node.
    failed_reads: Cell<usize>,
    observed: Observed,
}

impl<'a, 'stage> Observer<'a, 'stage> {
    pub fn new(
        stage: &'a Stage,
        load: &'a Load,
        timeline: &'a Timeline<'stage>,
    ) -> anyhow::Result<Self> {
        let cluster = stage.cluster()?;
        let routed = stage.survey.routed.as_ref();
        let listed = cluster.regions.iter().position(|region| Some(&region.name) == routed);
        let seen = load
            .ended_since(0)
            .iter()
            .max_by_key(|call| (call.region.is_some(), call.ended))
            .and_then(|call| call.region);
        let serving = (seen.unwrap_or(u8::try_from(listed.unwrap_or(0))?), 0);
        Ok(Observer {
            stage,
            cluster,
            load,
            timeline,
            serving,
            missing: BTreeMap::new(),
            failed_reads: Cell::new(0),
            observed: Observed::default(),
        })
    }

    /// Observes until `steps` has ended. A read that has begun is completed.
    pub async fn during(
        mut self,
        steps: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<Observed> {
        let is_over = Cell::new(false);
        let steps = async { steps.await.map(|()| is_over.set(true)) };
        tokio::try_join!(steps, self.watch(&is_over))?;
        Ok(self.observed)
    }

    async fn watch(&mut self, is_over: &Cell<bool>) -> anyhow::Result<()> {
        let mut polled = self.stage.clock.now();
        while !is_over.get() {
            tokio::time::sleep(POLL_INTERVAL).await;
            let from = std::mem::replace(&mut polled, self.stage.clock.now());
            if let Some((to, at, until)) = self.moved(from) {
                self.follow(to, at, until).await?;
            } else if let Some(cut) =
                self.cause(|event| event.cuts_replication && event.ended.is_none())
            {
                self.read_during(&cut).await?;
            }
        }
        Ok(())
    }

    fn name(&self, region: u8) -> &str {
        &self.cluster.regions[usize::from(region)].name
    }

    /// The first of the wanted events in the serving region.
    fn cause(&self, wanted: impl Fn(&Event) -> bool) -> Option<Event> {
        let course = self.timeline.course();
        course
            .events
            .iter()
            .find(|event| event.region == self.name(self.serving.0) && wanted(event))
            .cloned()
    }

    /// The region that the router has moved to, when it first responded, and until when the old one acknowledged.
    fn moved(&self, from: Nanos) -> Option<(u8, Nanos, Nanos)> {
        let (serving, since) = self.serving;
        let served = |from| self.load.ended_since(from).into_iter().filter(Record::served);
        // A late response from the previous region is no move back, and neither is a write that was resent.
        let may_resend = self.stage.common.consistency.limit().is_some();
        let elsewhere = served(from)
            .filter(|call| !may_resend || call.write().is_none())
            .filter(|call| call.started >= since && call.region.is_some_and(|at| at != serving));
        if let Some(first) = elsewhere.min_by_key(|call| call.ended) {
            return Some((first.region?, first.ended, self.stage.clock.now()));
        }
        // Routers of earlier versions name no region.
        let done = self.cause(|event| event.is_outage && event.ended.is_none())?.done?;
        let after: Vec<Record> =
            served(done).filter(|call| call.started >= done && call.region.is_none()).collect();
        let first =
            after.iter().map(|call| call.ended).min().filter(|_| after.len() >= TAKEOVER_CALLS)?;
        let next = (0..self.cluster.regions.len()).find(|at| *at != usize::from(serving))?;
        Some((u8::try_from(next).ok()?, first, done))
    }

    async fn follow(&mut self, to: u8, at: Nanos, until: Nanos) -> anyhow::Result<()> {
        self.timeline.mark(at, format!("router moved to {}", self.name(to)));
        let is_recent = |event: &Event| event.ended.is_none_or(|ended| ended + CAUSE_AGE_MAX >= at);
        let cause = self
            .cause(|event| is_recent(event) && (event.kind == EventKind::Fault || event.is_outage));
        let (region, since) = std::mem::replace(&mut self.serving, (to, at));
        let Some(Event { began, .. }) = cause else { return Ok(()) };
        self.observed.failover = self.observed.failover.max(Some(at.saturating_sub(began)));
        let acknowledged = (since, until);
        let mut exposure =
            Exposure { region, began, acknowledged, failed_over: true, ..Exposure::default() };
        let calls = self.load.ended_since(since);
        // The newest writes are the likeliest to be missing, and survivors soon relay to each other what they have.
        for is_recent in [true, false] {
            let covered = calls.iter().filter(|call| {
                exposure.covers(call) && (call.ended + SECOND >= began) == is_recent
            });
            let unread: BTreeSet<Key> = covered
                .map(|call| call.key)
                .filter(|key| !exposure.shown.contains_key(key))
                .collect();
            let router = Arc::new(Client::new(&self.cluster.router)?);
            exposure.shown.extend(items::read(&router, &self.stage.table, &unread).await?);
        }
        let absent: BTreeSet<Key> =
            exposure.shown.iter().filter(|one| one.1.is_none()).map(|one| *one.0).collect();
        self.observed.exposures.push(exposure);
        for other in (0..self.cluster.regions.len()).filter(|other| *other != usize::from(region)) {
            let shown = self.read_in(other, &absent).await?.into_iter().flatten();
            self.observed.elsewhere.extend(shown.filter(|one| one.1.is_some()).map(|one| one.0));
        }
        Ok(())
    }

    /// Reads, in another region, what the serving region has acknowledged since the last read.
    async fn read_during(&mut self, cut: &Event) -> anyhow::Result<()> {
        let ((region, since), now) = (self.serving, self.stage.clock.now());
        let peer = self.timeline.peer_region(cut);
        let Some(other) = (0..self.cluster.regions.len()).find(|other| match &peer {
            Some(peer) => self.cluster.regions[*other].name == *peer,
            None => *other != usize::from(region),
        }) else {
            return Ok(());
        };
        let exposures = &mut self.observed.exposures;
        if exposures.last().is_none_or(|last| last.failed_over || last.began != cut.began) {
            exposures.push(Exposure {
                region,
                began: cut.began,
                acknowledged: (since, since),
                ..Exposure::default()
            });
            self.missing.clear();
        }
        let last = exposures.len() - 1;
        let read_until = exposures[last].acknowledged.1;
        if now < read_until + CUT_READ_INTERVAL {
            return Ok(());
        }
        let period = Exposure { region, acknowledged: (read_until, now), ..Exposure::default() };
        let new = self.load.ended_since(read_until).into_iter().filter(|call| period.covers(call));
        let new = new.filter_map(|call| Some((call.ended, (call.key, call.write()?))));
        let oldest = self.missing.iter().take(REREAD_MAX).map(|(at, write)| (*at, *write));
        let writes: BTreeMap<Nanos, (Key, Write)> = oldest.chain(new).collect();
        let shown = self.read_in(other, &writes.values().map(|(key, _)| *key).collect()).await?;
        // A read that overlaps the end of the fault shows the recovery, not the exposure.
        let lasts = self.cause(|event| event.began == cut.began && event.ended.is_none()).is_some();
        let Some(shown) = shown.filter(|_| lasts) else { return Ok(()) };
        for (at, (key, write)) in writes {
            match shown.get(&key).copied().flatten() {
                Some(content) if content >= write => self.missing.remove(&at),
                _ => self.missing.insert(at, (key, write)),
            };
        }
        let exposure = &mut self.observed.exposures[last];
        exposure.shown.extend(shown);
        exposure.acknowledged.1 = now;
        Ok(())
    }

    /// `None` if the region does not respond in time, as under another fault.
    async fn read_in(
        &self,
        region: usize,
        keys: &BTreeSet<Key>,
    ) -> anyhow::Result<Option<Contents>> {
        let endpoints = &self.cluster.regions[region].endpoints;
        let url = endpoints.get(self.failed_reads.get() % endpoints.len().max(1));
        let client = Arc::new(Client::new(url.context("the region has no endpoint")?)?);
        let read = items::read(&client, &self.stage.table, keys);
        let shown = tokio::time::timeout(CUT_READ_TIMEOUT, read).await.ok().and_then(Result::ok);
        self.failed_reads.update(|count| count + usize::from(shown.is_none()));
        Ok(shown)
    }
}
