//! The rule that decides whether a region is current. It reads no clock: times are durations since the node started.
//!
//! An *origin* is another region that shares a replicated table with this one. A *gap* opens when this region may
//! miss an origin's writes, and only a proof by log positions closes it.
//!
//! # Invariants
//!
//! - After an interruption of the region, every origin has a gap until it is proven, here or on another node of the region.
//! - A region that learns of a loss before it is current awaits the survivors' relay of that origin's writes.
//! - A node that may have lost the record of an origin's writes reports that the origin wrote. The same holds for
//!   the writes of its own region.
//! - A region that has kept serving during a gap does not stop when the origin returns.
//! - A region stops waiting after at most twice the configured time, unless a reachable region serves in its place or
//!   the configuration requires an operator.
//!
//! Size: the transitions of one state machine, which must be read together.
//!
//! Tested by `rule/tests.rs`, and by the simulation's `stale-regions` and `liveness`.

#[cfg(test)]
mod tests;

use super::assumed_writes::AssumedWrites;
use meridian_control::health::{Currency, ProbeCurrency};
use meridian_replica::currency::{ABSENCE, Assessment};
use meridian_replica::messages::regions::{CurrencyReport, GapReport};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// If the region's last request is older than this when an origin returns, its clients are assumed to have left.
const IDLE_AFTER: Duration = Duration::from_secs(10);
/// How long after its last gap a region can still learn that it was marked Lost during that gap.
const LATE_MARK_MAX: Duration = Duration::from_secs(10);

/// Another region that shares a replicated table with this one.
#[derive(Debug, Clone, Default)]
pub struct Origin {
    pub number: u16,
    /// None of its nodes has responded for [`ABSENCE`].
    pub is_absent: bool,
    /// At least half of its nodes have not responded for [`ABSENCE`], so it may be missing writes.
    pub is_mostly_absent: bool,
    /// One of its nodes is connected and responds.
    pub is_reachable: bool,
    pub is_lost: bool,
    /// The global state shows that the origin accepts no writes, so this region need not wait for it.
    pub is_excused: bool,
    /// The other origins that have every table which this origin shares with this region.
    pub covered_by: BTreeSet<String>,
    /// When this node last received one of its changes.
    pub last_change: Option<Duration>,
}

/// What a node knows without asking another.
#[derive(Debug, Clone, Default)]
pub struct View {
    pub now: Duration,
    pub name: String,
    pub number: u16,
    /// Whether the node reaches a majority of its region's voters.
    pub has_majority: bool,
    /// How many other nodes of its region it reaches.
    pub reachable_peers: usize,
    pub takes_traffic: bool,
    pub is_lost: bool,
    pub last_request: Option<Duration>,
    pub last_write: Option<Duration>,
    pub origins: BTreeMap<String, Origin>,
}

/// The responses to one round of requests.
#[derive(Debug, Clone, Default)]
pub struct Reports {
    pub asked_at: Duration,
    /// The reports of the other nodes of this region.
    pub peers: Vec<CurrencyReport>,
    /// The reports of the nodes of each origin.
    pub origins: BTreeMap<String, Vec<CurrencyReport>>,
}

#[derive(Debug, Clone, Copy)]
struct Gap {
    opened_at: Duration,
    /// The last time at which a write could be missed. An earlier proof does not close the gap.
    renewed_at: Duration,
    /// The last request that the region served during the gap.
    last_request: Option<Duration>,
    /// The region does not serve until the gap is closed.
    is_required: bool,
    /// The proof must include what the origin relays for Lost regions.
    needs_relays: bool,
}

impl Gap {
    fn new(now: Duration) -> Gap {
        Gap {
            opened_at: now,
            renewed_at: now,
            last_request: None,
            is_required: false,
            needs_relays: false,
        }
    }

    fn has_kept_serving(&self) -> bool {
        self.last_request.is_some_and(|at| at + IDLE_AFTER >= self.renewed_at)
    }
}

/// A proof that would close a gap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedProof {
    pub origin: String,
    pub needs_relays: bool,
}

#[derive(Debug, Clone)]
pub struct Tracker {
    /// How long the region waits for a current one before it serves anyway; `None` waits for an operator.
    stale_wait: Option<Duration>,
    view: View,
    currency: Currency,
    /// Whether the node has started, paused or lost its majority, and has not served since.
    is_interrupted: bool,
    interrupted_at: Duration,
    gaps: BTreeMap<String, Gap>,
    /// The Lost origins that this node has seen excused.
    known_losses: BTreeSet<String>,
    /// Since when each origin has been missing this region's writes.
    absences: BTreeMap<String, Duration>,
    assumed_writes: AssumedWrites,
    /// The origins whose responding nodes lack a majority, so that no proof can succeed.
    without_majority: BTreeSet<String>,
    /// Since when the region has been catching up without a reachable region that serves.
    unserved_since: Option<Duration>,
    /// When the region was last known to have kept serving while it was cut off or out of service.
    kept_serving_at: Option<Duration>,
    /// When the region's record last showed that it takes traffic.
    in_service_at: Duration,
}

impl Tracker {
    /// The state of a node that has just started.
    pub fn new(stale_wait: Option<Duration>, view: View) -> Tracker {
        let mut tracker = Tracker {
            stale_wait,
            currency: Currency::CatchingUp,
            is_interrupted: true,
            interrupted_at: view.now,
            gaps: BTreeMap::new(),
            known_losses: BTreeSet::new(),
            absences: BTreeMap::new(),
            assumed_writes: AssumedWrites::default(),
            without_majority: BTreeSet::new(),
            unserved_since: None,
            kept_serving_at: None,
            in_service_at: view.now,
            view: view.clone(),
        };
        tracker.interrupt();
        tracker.observe(view);
        tracker
    }

    pub fn interrupted_at(&self) -> Duration {
        self.interrupted_at
    }

    pub fn origins(&self) -> Vec<String> {
        self.view.origins.keys().cloned().collect()
    }

    fn interrupt(&mut self) {
        let now = self.view.now;
        self.is_interrupted = true;
        self.interrupted_at = now;
        self.unserved_since = None;
        self.stop_serving();
        for name in self.view.origins.keys() {
            let gap = self.gaps.entry(name.clone()).or_insert(Gap::new(now));
            gap.renewed_at = now;
            gap.last_request = None;
        }
    }

    /// Whether clients use the region. One that has kept serving has traffic regardless of its recorded status.
    fn takes_traffic(&self) -> bool {
        self.view.takes_traffic || self.kept_serving_at.is_some()
    }

    fn stop_serving(&mut self) {
        self.is_interrupted |= self.currency == Currency::MayBeStale;
        self.currency = Currency::CatchingUp;
        self.kept_serving_at = None;
    }

    /// Whether the node has been paused since its last view.
    pub fn is_expired(&self, now: Duration) -> bool {
        now > self.view.now + ABSENCE
    }

    /// Updates the state with the node's latest view. Calls must be less than [`ABSENCE`] apart.
    pub fn observe(&mut self, view: View) {
        debug_assert!(view.now >= self.view.now, "the view is older than the previous one");
        let was_paused = self.is_expired(view.now);
        let has_lost_peer = view.reachable_peers < self.view.reachable_peers;
        self.view = view;
        self.gaps.retain(|name, _| self.view.origins.contains_key(name));
        for name in self.absences.keys().filter(|name| !self.view.origins.contains_key(*name)) {
            self.assumed_writes.end_absence(name);
        }
        self.absences.retain(|name, _| self.view.origins.contains_key(name));
        if was_paused || !self.view.has_majority {
            self.interrupt();
        }
        self.open_gaps();
        for (name, _) in self.view.origins.iter().filter(|(_, origin)| origin.is_reachable) {
            self.assumed_writes.record_contact(name, self.view.now);
        }
        if self.view.has_majority {
            self.assumed_writes.record_contact(&self.view.name, self.view.now);
        }
        self.assumed_writes.observe(&self.absences, has_lost_peer);
        self.replace_lost_origins();
        self.await_relays_of_new_losses();
        if self.view.origins.is_empty() {
            self.serve(Currency::Current);
        } else if self.currency == Currency::MayBeStale && self.open_gap_names().next().is_none() {
            self.currency = Currency::Current;
        }
        self.record_service();
    }

    fn open_gaps(&mut self) {
        let now = self.view.now;
        for (name, _) in self.view.origins.iter().filter(|(_, origin)| origin.is_mostly_absent) {
            self.absences.entry(name.clone()).or_insert(now);
        }
        for (name, _) in self.view.origins.iter().filter(|(_, origin)| origin.is_absent) {
            let gap = self.gaps.entry(name.clone()).or_insert(Gap::new(now));
            gap.renewed_at = now;
            if self.currency.serves() {
                let during_gap = self.view.last_request.filter(|at| *at >= gap.opened_at);
                gap.last_request = gap.last_request.max(during_gap);
            }
        }
    }

    /// The writes of a Lost origin arrive from the survivors, which relay them to every region that is not Lost.
    fn replace_lost_origins(&mut self) {
        let mut is_replaced = false;
        for (name, gap) in &mut self.gaps {
            let origin = &self.view.origins[name];
            if gap.is_required && origin.is_excused && !origin.is_reachable && !self.view.is_lost {
                gap.is_required = false;
                is_replaced |= origin.is_lost;
            }
        }
        if !is_replaced {
            return;
        }
        let origins = self.view.origins.iter();
        for (name, _) in origins.filter(|(_, origin)| origin.is_reachable && !origin.is_lost) {
            let gap = Gap { is_required: true, needs_relays: true, ..Gap::new(self.view.now) };
            self.gaps.insert(name.clone(), gap);
        }
    }

    /// A survivor that has restarted no longer reports that an origin wrote while this region was away. A region that is
    /// not current must therefore assume that a Lost origin did.
    fn await_relays_of_new_losses(&mut self) {
        let origins = &self.view.origins;
        self.known_losses.retain(|name| origins.get(name).is_some_and(|origin| origin.is_lost));
        let mut may_lack_writes = false;
        for (name, origin) in origins {
            if origin.is_lost && origin.is_excused && self.known_losses.insert(name.clone()) {
                may_lack_writes |= self.gaps.contains_key(name);
            }
        }
        if !may_lack_writes || self.currency == Currency::Current || self.view.is_lost {
            return;
        }
        let now = self.view.now;
        for (name, _) in origins.iter().filter(|(_, origin)| !origin.is_lost) {
            self.gaps.entry(name.clone()).or_insert(Gap::new(now)).needs_relays = true;
        }
    }

    fn record_service(&mut self) {
        let now = self.view.now;
        if self.view.takes_traffic {
            self.in_service_at = now;
        }
        let in_service = self.view.origins.iter().filter(|(_, origin)| !origin.is_excused);
        let served_without = |(name, origin): &(&String, &Origin)| {
            origin.is_absent && self.gaps.get(*name).is_some_and(|gap| gap.last_request.is_some())
        };
        let is_cut_off = 2 * in_service.clone().filter(served_without).count() > in_service.count();
        let may_be_marked = !self.view.takes_traffic || self.open_gap_names().next().is_some();
        let is_renewed = match self.kept_serving_at {
            Some(_) => may_be_marked,
            None => is_cut_off && self.view.takes_traffic && self.currency.serves(),
        };
        if is_renewed {
            self.kept_serving_at = Some(now);
        }
        self.kept_serving_at.take_if(|at| now > *at + LATE_MARK_MAX);
    }

    /// Whether a round of requests could change the assessment.
    pub fn needs_reports(&self) -> bool {
        let is_unsettled = |(name, origin): (&String, &Origin)| {
            origin.is_reachable
                && (self.gaps.contains_key(name) || self.absences.contains_key(name))
        };
        // Only the nodes that received requests know that the region has kept serving.
        let may_have_served =
            self.view.is_lost && self.in_service_at + LATE_MARK_MAX > self.view.now;
        self.view.has_majority
            && (!self.currency.serves()
                || may_have_served
                || self.view.origins.iter().any(is_unsettled))
    }

    /// Updates the state with the reports of the other nodes.
    pub fn receive(&mut self, reports: &Reports) {
        if reports.asked_at < self.interrupted_at || !self.view.has_majority {
            return;
        }
        let origins = reports.origins.iter();
        let lacking = origins.filter(|(_, reports)| !reports.iter().any(|it| it.has_majority));
        self.without_majority = lacking.map(|(name, _)| name.clone()).collect();
        let was_interrupted = self.is_interrupted;
        if was_interrupted {
            reports.peers.iter().for_each(|peer| self.adopt_absences(peer, reports.asked_at));
        }
        reports.peers.iter().for_each(|peer| self.adopt(peer, reports.asked_at));
        for (name, of_origin) in &reports.origins {
            of_origin
                .iter()
                .for_each(|report| self.require_missed_writes(name, report, reports.asked_at));
            self.end_absence(name, of_origin, reports.asked_at);
        }
        if !self.currency.serves() {
            self.decide(reports);
        }
        if was_interrupted && self.currency.serves() {
            self.record_unobserved_absences(reports);
        }
    }

    /// An origin that is still catching up when this node's interruption ends may have been away during it. One that still
    /// has a gap with this region may have been away before it, and this node may have forgotten the writes of that time.
    fn record_unobserved_absences(&mut self, reports: &Reports) {
        for (name, of_origin) in &reports.origins {
            let is_settled = of_origin.iter().any(|report| {
                report.currency.serves() && !report.gaps.contains_key(&self.view.name)
            });
            if !is_settled && self.view.origins.contains_key(name) {
                self.absences.entry(name.clone()).or_insert(reports.asked_at);
                self.assumed_writes.assume(name, self.interrupted_at, &self.without_majority);
            }
        }
    }

    /// Learns from a peer which writes this node may have received for absent regions before it restarted.
    fn adopt_absences(&mut self, peer: &CurrencyReport, asked_at: Duration) {
        for (absentee, ages_ms) in &peer.possibly_missed_age_ms {
            if !ages_ms.is_empty() && self.view.origins.contains_key(absentee) {
                self.absences.entry(absentee.clone()).or_insert(asked_at);
                self.assumed_writes.adopt(absentee, ages_ms, asked_at);
            }
        }
    }

    /// Adopts a peer's results. The nodes of a region share its data, so a proof by one of them holds for all.
    fn adopt(&mut self, peer: &CurrencyReport, asked_at: Duration) {
        self.gaps.retain(|name, gap| {
            let is_proven =
                !peer.gaps.contains_key(name) && (!gap.needs_relays || peer.currency.serves());
            !is_proven || asked_at < gap.renewed_at || self.view.origins[name].is_absent
        });
        let mut must_stop = false;
        for (name, gap) in &mut self.gaps {
            let Some(peer_gap) = peer.gaps.get(name) else { continue };
            let age = peer_gap.request_age_ms.map(Duration::from_millis);
            gap.last_request = gap.last_request.max(age.map(|age| asked_at.saturating_sub(age)));
            let origin = &self.view.origins[name];
            let can_close = origin.is_reachable || !origin.is_excused;
            if peer_gap.is_required && can_close && self.currency == Currency::Current {
                gap.is_required = true;
                must_stop = true;
            }
        }
        match peer.currency {
            Currency::Current if self.is_interrupted => self.serve(Currency::Current),
            Currency::MayBeStale if !self.currency.serves() => self.serve(Currency::MayBeStale),
            Currency::CatchingUp if must_stop => self.stop_serving(),
            Currency::Current | Currency::MayBeStale | Currency::CatchingUp => {}
        }
        if peer.has_kept_serving && self.currency.serves() && !self.view.takes_traffic {
            self.kept_serving_at = Some(self.view.now);
        }
    }

    /// Stops the region if `reporter` has writes that were accepted after this region's traffic had left.
    fn require_missed_writes(
        &mut self,
        reporter: &str,
        report: &CurrencyReport,
        asked_at: Duration,
    ) {
        // A region never stops serving in favor of a region that cannot replace it.
        if self.currency.serves() && !report.is_serving() {
            return;
        }
        for (name, age_ms) in &report.missed_age_ms {
            let Some(gap) = self.gaps.get(name) else { continue };
            let written_at = asked_at.saturating_sub(Duration::from_millis(*age_ms));
            if gap.has_kept_serving() || gap.last_request.is_some_and(|at| at > written_at) {
                continue;
            }
            let origin = &self.view.origins[name];
            let is_relayed = origin.is_excused && !origin.is_reachable && !self.view.is_lost;
            let source = if is_relayed { reporter } else { name };
            let Some(gap) = self.gaps.get_mut(source) else { continue };
            gap.is_required = true;
            gap.needs_relays |= is_relayed;
            self.stop_serving();
        }
    }

    fn end_absence(&mut self, name: &str, reports: &[CurrencyReport], asked_at: Duration) {
        let origin = self.view.origins.get(name);
        let is_back = origin.is_some_and(|origin| origin.is_reachable && !origin.is_mostly_absent);
        let is_recent = self.gaps.get(name).is_none_or(|gap| asked_at >= gap.renewed_at);
        let missed = self.missed_ages_ms(name, asked_at);
        let has_caught_up = |report: &CurrencyReport| {
            report.currency.serves() && missed.keys().all(|it| !report.gaps.contains_key(it))
        };
        if is_back && is_recent && reports.iter().any(has_caught_up) {
            self.absences.remove(name);
            self.assumed_writes.end_absence(name);
        }
    }

    /// Resumes service if no origin is awaited, or if no reachable region has served for too long.
    fn decide(&mut self, reports: &Reports) {
        let best = |name: &String| reports.origins.get(name)?.iter().map(|it| it.currency).min();
        let is_covered = |name: &String| {
            let mut covering = self.view.origins[name].covered_by.iter();
            covering.any(|other| {
                !self.gaps.contains_key(other) && best(other) == Some(Currency::Current)
            })
        };
        // Once this node has confirmed such a loss, it awaits the relay.
        let is_lost_elsewhere = |name: &String| {
            let mut serving = reports.origins.values().flatten().filter(|it| it.is_serving());
            serving.any(|it| it.gaps.get(name).is_some_and(|gap| gap.is_confirmed_lost))
        };
        let must_confirm = self.is_interrupted && self.open_gap_names().any(is_lost_elsewhere);
        let is_complete = self.awaited_origins().is_empty() && !must_confirm;
        if is_complete && (!self.is_interrupted || self.open_gap_names().all(is_covered)) {
            return self.serve(Currency::Current);
        }
        let mut all = reports.origins.values().flatten();
        let is_replaced = all.any(CurrencyReport::is_serving);
        let Some(stale_wait) = self.stale_wait else { return };
        if is_replaced {
            self.unserved_since = None;
            if is_complete {
                self.serve(Currency::MayBeStale);
            }
            return;
        }
        let waited = self.view.now - *self.unserved_since.get_or_insert(self.view.now);
        // Regions can disagree about their ranks, so none waits for another indefinitely.
        if waited >= stale_wait && self.is_first_choice(reports) || waited >= 2 * stale_wait {
            self.serve(Currency::MayBeStale);
        }
    }

    /// Whether this region ranks first to serve stale data. The order prefers a region in service, then one that awaits
    /// no reachable region, then the oldest.
    fn is_first_choice(&self, reports: &Reports) -> bool {
        let own = (!self.takes_traffic(), !self.awaited_origins().is_empty(), self.view.number);
        reports.origins.iter().all(|(name, of_origin)| {
            let Some(origin) = self.view.origins.get(name) else { return true };
            let mut candidates = of_origin.iter().filter(|report| report.has_majority);
            candidates.all(|it| own < (!it.takes_traffic, it.is_awaiting, origin.number))
        })
    }

    fn serve(&mut self, currency: Currency) {
        self.currency = currency;
        self.is_interrupted = false;
        self.unserved_since = None;
        self.gaps.values_mut().for_each(|gap| gap.is_required = false);
    }

    fn open_gap_names(&self) -> impl Iterator<Item = &String> {
        self.gaps.keys().filter(|name| !self.view.origins[*name].is_excused)
    }

    /// The origins whose writes the region needs before it serves.
    fn awaited_origins(&self) -> BTreeSet<String> {
        let awaited = self.gaps.iter().filter(|(name, gap)| {
            let origin = &self.view.origins[*name];
            let is_provable = origin.is_reachable && !self.without_majority.contains(*name);
            gap.is_required || self.is_interrupted && is_provable && !origin.is_excused
        });
        awaited.map(|(name, _)| name.clone()).collect()
    }

    /// The proofs that could close a gap now.
    pub fn wanted_proofs(&self) -> Vec<WantedProof> {
        let provable = self.gaps.iter().filter(|(name, _)| {
            self.view.origins[*name].is_reachable && !self.without_majority.contains(*name)
        });
        let wanted = provable.map(|(name, gap)| WantedProof {
            origin: name.clone(),
            needs_relays: gap.needs_relays && !self.view.is_lost,
        });
        wanted.filter(|_| self.view.has_majority).collect()
    }

    /// Records that this region has merged every write that an origin had accepted at `began`.
    pub fn record_proof(&mut self, proof: &WantedProof, began: Duration) {
        let is_wanted = self.wanted_proofs().contains(proof);
        if is_wanted && self.gaps.get(&proof.origin).is_some_and(|gap| began >= gap.renewed_at) {
            self.gaps.remove(&proof.origin);
        }
    }

    /// The age of the last write of each region, among those that this node has seen or assumes while `absentee` was away.
    fn missed_ages_ms(&self, absentee: &str, now: Duration) -> BTreeMap<String, u64> {
        let Some(since) = self.absences.get(absentee) else { return BTreeMap::new() };
        let others = self.view.origins.iter().filter(|(name, _)| *name != absentee);
        let received = others.map(|(name, origin)| (name, origin.last_change));
        let mut ages = self.assumed_writes.ages_ms(absentee, now);
        for (name, at) in received.chain([(&self.view.name, self.view.last_write)]) {
            let Some(at) = at.filter(|at| at >= since) else { continue };
            let known = ages.entry(name.clone()).or_insert(u64::MAX);
            *known = elapsed_ms(at, now).min(*known);
        }
        ages
    }

    /// The response to a node of the region `requester`.
    pub fn report(&self, requester: &str, now: Duration) -> CurrencyReport {
        let gaps = self.gaps.iter().map(|(name, gap)| {
            let origin = &self.view.origins[name];
            let report = GapReport {
                request_age_ms: gap.last_request.map(|at| elapsed_ms(at, now)),
                is_required: gap.is_required,
                is_reachable: origin.is_reachable,
                is_confirmed_lost: origin.is_lost && origin.is_excused,
            };
            (name.clone(), report)
        });
        let possibly_missed = self.absences.iter().map(|(name, since)| {
            (name.clone(), self.assumed_writes.possible_ages_ms(name, *since, now))
        });
        CurrencyReport {
            currency: self.currency,
            has_majority: self.view.has_majority,
            takes_traffic: self.takes_traffic(),
            is_awaiting: !self.awaited_origins().is_empty(),
            has_kept_serving: self.kept_serving_at.is_some(),
            gaps: gaps.collect(),
            missed_age_ms: self.missed_ages_ms(requester, now),
            possibly_missed_age_ms: possibly_missed.collect(),
        }
    }

    /// Whether the region's clients have left during a gap. Such a region must not attract the clients of a router that
    /// starts later.
    fn has_lost_its_clients(&self) -> bool {
        let mut open_gaps = self.open_gap_names().map(|name| &self.gaps[name]).peekable();
        open_gaps.peek().is_some() && !open_gaps.any(Gap::has_kept_serving)
    }

    pub fn assessment(&self) -> Assessment {
        debug_assert!(
            !(self.is_interrupted && self.currency.serves()),
            "an interrupted region serves"
        );
        let excused = self.view.origins.iter().filter(|(_, origin)| origin.is_excused);
        let lacks_own_writes =
            |name: &&String| self.missed_ages_ms(name, self.view.now).contains_key(&self.view.name);
        let opened_at = self.open_gap_names().map(|name| self.gaps[name].opened_at).min();
        let mut awaited = self.awaited_origins();
        if !self.currency.serves() && awaited.is_empty() {
            awaited.extend(self.open_gap_names().cloned());
        }
        Assessment {
            reported: ProbeCurrency {
                currency: self.currency,
                gaps: self.gaps.keys().cloned().collect(),
                has_kept_serving: self.kept_serving_at.is_some() && !self.has_lost_its_clients(),
            },
            awaited,
            excused: excused.map(|(name, _)| name.clone()).collect(),
            lagging: self.absences.keys().filter(lacks_own_writes).cloned().collect(),
            gap_age: opened_at.map_or(Duration::ZERO, |at| self.view.now.saturating_sub(at)),
        }
    }
}

fn elapsed_ms(since: Duration, now: Duration) -> u64 {
    u64::try_from(now.saturating_sub(since).as_millis()).unwrap_or(u64::MAX)
}
