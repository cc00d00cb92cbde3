//! Reads, while a trial runs, which acknowledged writes the other regions lack. That is the evidence for the RPO.
//!
//! When the router leaves a disrupted region, the writes that the region acknowledged are read once through the
//! router, which is what clients find in their new region. While a region serves clients and cannot replicate, its
//! writes are read continuously in another region, so that the RPO is known even if clients never leave.
//!
//! A load balancer or DNS can move the clients one by one. The writes are then read directly in the new region, and so
//! are those that the old region acknowledges after the first client has left it.
//!
//! Tested by `rehearsal.rs`.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use meridian_client::cluster_file::Cluster;

use crate::faults::timeline::{Event, EventKind, Timeline};
use crate::measure::rpo_rto::{Contents, MS, ReplicationCheck, SECOND};
use crate::trials::context::TrialContext;
use crate::workload::items;
use crate::workload::load::Load;
use crate::workload::record::{Key, Nanos, Record, Write};
use meridian_client::dynamo::{CALL_TIMEOUT, Client};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time between two reads while replication is cut.
const CUT_READ_INTERVAL: Nanos = 100 * MS;
const CUT_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of missing writes that are read again, oldest first. They may only have been in flight.
const REREAD_MAX: usize = 100;
/// A router's move is attributed to a fault that ended at most this long before it.
const CAUSE_AGE_MAX: Nanos = 3 * SECOND;

#[derive(Debug, Default)]
pub struct FailoverObservations {
    pub exposures: Vec<ReplicationCheck>,
    /// Keys with a write that the clients' new region lacked and a surviving region had.
    pub elsewhere: BTreeSet<Key>,
    /// From T0 until the first response from another region, for the slowest failover.
    pub failover: Option<Nanos>,
    /// Why the exposure of a failover lacks some keys, so that the RPO is only a lower bound.
    pub rpo_gap: Option<String>,
}

/// A region that may still serve some clients of a load balancer.
#[derive(Clone, Copy)]
struct PreviousRegion {
    region: u8,
    /// The index of its exposure, if a step caused the move.
    exposure: Option<usize>,
}

pub struct Observer<'a, 'context> {
    context: &'a TrialContext,
    cluster: Cluster,
    load: &'a Load,
    timeline: &'a Timeline<'context>,
    /// The index of the region that serves the clients, and the time at which it began to serve them.
    serving: (u8, Nanos),
    /// The region that a load balancer last moved clients away from.
    previous: Option<PreviousRegion>,
    /// The writes that were missing at the last read of a cut, by the time of their acknowledgement.
    missing: BTreeMap<Nanos, (Key, Write)>,
    /// A client of each node, by region. They keep their connections between reads.
    node_clients: Vec<Vec<Arc<Client>>>,
    /// Each failed read makes the next one use another node.
    failed_reads: Cell<usize>,
    observed: FailoverObservations,
}

impl<'a, 'context> Observer<'a, 'context> {
    pub fn new(
        context: &'a TrialContext,
        load: &'a Load,
        timeline: &'a Timeline<'context>,
    ) -> anyhow::Result<Self> {
        let cluster = context.cluster()?;
        let routed = context.survey.routed.as_ref();
        let listed = cluster.regions.iter().position(|region| Some(&region.name) == routed);
        let seen = load
            .ended_since(0)
            .iter()
            .max_by_key(|call| (call.region.is_some(), call.ended))
            .and_then(|call| call.region);
        let serving = (seen.unwrap_or(u8::try_from(listed.unwrap_or(0))?), 0);
        let mut node_clients = Vec::new();
        for region in &cluster.regions {
            let clients = region.endpoints.iter().map(|url| Client::new(url).map(Arc::new));
            node_clients.push(clients.collect::<anyhow::Result<_>>()?);
        }
        Ok(Observer {
            context,
            cluster,
            load,
            timeline,
            serving,
            previous: None,
            missing: BTreeMap::new(),
            node_clients,
            failed_reads: Cell::new(0),
            observed: FailoverObservations::default(),
        })
    }

    /// Observes until `steps` has ended. A read that has begun is completed, or abandoned at its deadline.
    pub async fn during<T>(
        mut self,
        steps: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<(T, FailoverObservations)> {
        let is_over = Cell::new(false);
        let steps = async { steps.await.inspect(|_| is_over.set(true)) };
        let (result, ()) = tokio::try_join!(steps, self.watch(&is_over))?;
        Ok((result, self.observed))
    }

    async fn watch(&mut self, is_over: &Cell<bool>) -> anyhow::Result<()> {
        let mut polled = self.context.clock.now();
        while !is_over.get() {
            tokio::time::sleep(POLL_INTERVAL).await;
            let from = std::mem::replace(&mut polled, self.context.clock.now());
            if let Some((to, time, until)) = self.detect_move(from) {
                self.record_failover(to, time, until).await?;
            } else if let Some(cut) =
                self.find_event(|event| event.cuts_replication && event.ended.is_none())
            {
                self.read_during_cut(&cut).await?;
            } else if let Some(exposure) = self.previous.and_then(|previous| previous.exposure) {
                self.read_late_writes(exposure).await?;
            }
        }
        Ok(())
    }

    fn region_name(&self, region: u8) -> &str {
        &self.cluster.regions[usize::from(region)].name
    }

    /// The first event in the serving region that satisfies `wanted`.
    fn find_event(&self, wanted: impl Fn(&Event) -> bool) -> Option<Event> {
        let log = self.timeline.log();
        log.events
            .iter()
            .find(|event| event.region == self.region_name(self.serving.0) && wanted(event))
            .cloned()
    }

    /// Detects a move of the clients. Returns the new region, the time of its first response, and the latest time at
    /// which the old region can have acknowledged a write.
    fn detect_move(&self, mut from: Nanos) -> Option<(u8, Nanos, Nanos)> {
        let (serving, since) = self.serving;
        let served = |from| self.load.ended_since(from).into_iter().filter(Record::is_served);
        // The clients have returned to the previous region only when all have left the present one.
        let mut lingering = None;
        if let Some(previous) = self.previous {
            let recently = self.context.clock.now().saturating_sub(self.context.move_quiet_time());
            if served(recently).any(|call| call.region == Some(serving)) {
                lingering = Some(previous.region);
            } else {
                from = from.min(recently);
            }
        }
        // Neither a late response from the previous region nor a resent write indicates a move.
        let may_resend = self.context.args.consistency.limit().is_some();
        let elsewhere =
            served(from).filter(|call| !may_resend || call.write().is_none()).filter(|call| {
                call.started >= since && call.region.is_some_and(|region| region != serving)
            });
        let elsewhere = elsewhere.filter(|call| call.region != lingering);
        let first = elsewhere.min_by_key(|call| call.ended)?;
        Some((first.region?, first.ended, self.context.clock.now()))
    }

    async fn record_failover(&mut self, to: u8, time: Nanos, until: Nanos) -> anyhow::Result<()> {
        let is_balanced = self.context.ingress.is_balanced();
        let moved = if is_balanced { "clients" } else { "router" };
        self.timeline.mark(time, format!("{moved} moved to {}", self.region_name(to)));
        let is_recent =
            |event: &Event| event.ended.is_none_or(|ended| ended + CAUSE_AGE_MAX >= time);
        let cause = self.find_event(|event| {
            is_recent(event) && (event.kind == EventKind::Fault || event.is_outage)
        });
        let (region, since) = std::mem::replace(&mut self.serving, (to, time));
        if is_balanced {
            let exposure = cause.as_ref().map(|_| self.observed.exposures.len());
            self.previous = Some(PreviousRegion { region, exposure });
        }
        let Some(Event { began, .. }) = cause else { return Ok(()) };
        self.observed.failover = self.observed.failover.max(Some(time.saturating_sub(began)));
        let acknowledged = (since, until);
        let mut exposure = ReplicationCheck {
            region,
            began,
            acknowledged,
            failed_over: true,
            ..ReplicationCheck::default()
        };
        let calls = self.load.ended_since(since);
        // A load balancer may still send some requests to the old region, which has all of its own writes.
        let client = Arc::new(if is_balanced {
            let endpoints = &self.cluster.regions[usize::from(to)].endpoints;
            Client::of_any(endpoints, Arc::default(), CALL_TIMEOUT)?
        } else {
            Client::new(&self.cluster.router)?
        });
        let read_time = self.context.args.recovery_timeout.max(CUT_READ_TIMEOUT);
        let deadline = tokio::time::Instant::now() + read_time;
        // The newest writes are the likeliest to be missing, and survivors soon relay to each other what they have.
        for is_recent in [true, false] {
            let covered = calls.iter().filter(|call| {
                exposure.includes_write(call) && (call.ended + SECOND >= began) == is_recent
            });
            let unread: BTreeSet<Key> = covered
                .map(|call| call.key)
                .filter(|key| !exposure.visible.contains_key(key))
                .collect();
            let read = items::read(&client, &self.context.table, &unread);
            let failure = match tokio::time::timeout_at(deadline, read).await {
                Ok(Ok(visible)) => {
                    exposure.visible.extend(visible);
                    continue;
                }
                Ok(Err(error)) => format!("({error:#})"),
                Err(_) => format!("within {read_time:?}"),
            };
            self.observed.rpo_gap = Some(format!(
                "the writes of {} could not be read in {} {failure}",
                self.region_name(region),
                self.region_name(to)
            ));
            break;
        }
        let outdated = exposure.outdated_keys(&calls);
        for other in (0..self.cluster.regions.len()).filter(|other| *other != usize::from(region)) {
            if let Some(contents) = self.read_in_region(other, &outdated).await? {
                self.observed.elsewhere.extend(exposure.keys_newer_in(&contents));
            }
        }
        self.observed.exposures.push(exposure);
        Ok(())
    }

    /// Extends the exposure of a failover by the writes that the old region has acknowledged since the last read, for as
    /// long as the step that caused the failover lasts.
    async fn read_late_writes(&mut self, index: usize) -> anyhow::Result<()> {
        let ReplicationCheck { region, began, acknowledged, .. } = self.observed.exposures[index];
        let timeline = self.timeline;
        let lasts =
            || timeline.log().events.iter().any(|it| it.began == began && it.ended.is_none());
        let now = self.context.clock.now();
        if now < acknowledged.1 + CUT_READ_INTERVAL || !lasts() {
            return Ok(());
        }
        let period = ReplicationCheck {
            region,
            acknowledged: (acknowledged.1, now),
            ..ReplicationCheck::default()
        };
        let calls = self.load.ended_since(acknowledged.1);
        let late = calls.iter().filter(|call| period.includes_write(call));
        let keys = late.map(|call| call.key).collect();
        let visible = self.read_in_region(usize::from(self.serving.0), &keys).await?;
        if let Some(visible) = visible.filter(|_| lasts()) {
            let exposure = &mut self.observed.exposures[index];
            exposure.visible.extend(visible);
            exposure.acknowledged.1 = now;
        }
        Ok(())
    }

    /// Reads, in another region, what the serving region has acknowledged since the last read.
    async fn read_during_cut(&mut self, cut: &Event) -> anyhow::Result<()> {
        let (region, since) = self.serving;
        let now = self.context.clock.now();
        let peer = self.timeline.peer_region(cut);
        let Some(other) = (0..self.cluster.regions.len()).find(|other| match &peer {
            Some(peer) => self.cluster.regions[*other].name == *peer,
            None => *other != usize::from(region),
        }) else {
            return Ok(());
        };
        let exposures = &mut self.observed.exposures;
        if exposures.last().is_none_or(|last| last.failed_over || last.began != cut.began) {
            exposures.push(ReplicationCheck {
                region,
                began: cut.began,
                acknowledged: (since, since),
                ..ReplicationCheck::default()
            });
            self.missing.clear();
        }
        let last = exposures.len() - 1;
        let read_until = exposures[last].acknowledged.1;
        if now < read_until + CUT_READ_INTERVAL {
            return Ok(());
        }
        let period = ReplicationCheck {
            region,
            acknowledged: (read_until, now),
            ..ReplicationCheck::default()
        };
        let new = self
            .load
            .ended_since(read_until)
            .into_iter()
            .filter(|call| period.includes_write(call));
        let new = new.filter_map(|call| Some((call.ended, (call.key, call.write()?))));
        let oldest = self.missing.iter().take(REREAD_MAX).map(|(time, write)| (*time, *write));
        let writes: BTreeMap<Nanos, (Key, Write)> = oldest.chain(new).collect();
        let visible =
            self.read_in_region(other, &writes.values().map(|(key, _)| *key).collect()).await?;
        // A read that overlaps the end of the fault shows the recovery, not the exposure.
        let lasts =
            self.find_event(|event| event.began == cut.began && event.ended.is_none()).is_some();
        let Some(visible) = visible.filter(|_| lasts) else { return Ok(()) };
        for (time, (key, write)) in writes {
            match visible.get(&key).copied().flatten() {
                Some(content) if content >= write => self.missing.remove(&time),
                _ => self.missing.insert(time, (key, write)),
            };
        }
        let exposure = &mut self.observed.exposures[last];
        exposure.visible.extend(visible);
        exposure.acknowledged.1 = now;
        Ok(())
    }

    /// `None` if the region does not respond in time, as under another fault.
    async fn read_in_region(
        &self,
        region: usize,
        keys: &BTreeSet<Key>,
    ) -> anyhow::Result<Option<Contents>> {
        let clients = &self.node_clients[region];
        let client = clients.get(self.failed_reads.get() % clients.len().max(1));
        let client = client.context("the region has no endpoint")?;
        let read = items::read(client, &self.context.table, keys);
        let visible = tokio::time::timeout(CUT_READ_TIMEOUT, read).await.ok().and_then(Result::ok);
        self.failed_reads.update(|count| count + usize::from(visible.is_none()));
        Ok(visible)
    }
}
