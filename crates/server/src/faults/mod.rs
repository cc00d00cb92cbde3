//! The injected faults of one node: which are active, and when each ends.
//!
//! The registry belongs to the process, not to the node, because it also runs while the node is crashed. It sets the
//! black-hole switch and slows the disk itself, and leaves the other kinds to a [`FaultHost`]. See
//! `docs/internals/faults.md`.
//!
//! # Invariants
//!
//! - A fault ends at its deadline on the monotonic clock, whatever the rest of the cluster does.
//! - A fault is stored before it takes effect, and ends even if that cannot be stored.
//! - Effects are computed from all active faults after every change, so overlapping faults compose.
//!
//! Tested by `tests.rs`, and with real processes by `crates/meridian/tests/faults.rs`.

mod lease;
mod state;
mod store;
#[cfg(test)]
mod tests;
mod validate;

use crate::audit::{AuditLog, Call, Entry, Source};
use async_trait::async_trait;
use meridian_admin::backend::AdminError;
use meridian_admin::fault::{
    ActiveFault, Fault, FaultKind, Location, Member, NodeFaults, StartFault, Target,
};
use meridian_control::drills::lease::is_drill_id;
use meridian_transport::Switch;
use serde_json::json;
use state::State;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use store::TimedFault;
use tokio::sync::watch;
use tokio::time::Instant;

/// The registry's interface to the running node.
#[async_trait]
pub trait FaultHost: Send + Sync {
    /// Makes exactly these faults effective. Idempotent; must not block or call the registry.
    fn apply(&self, faults: &[Fault]);

    /// Refuses a fault that does not fit the cluster or would harm it.
    async fn check(&self, fault: &Fault) -> Result<(), AdminError>;

    /// All nodes of the cluster.
    fn members(&self) -> Vec<Member>;
}

/// Loads the configuration as a new process would, and returns the error if that fails.
pub type ConfigCheck = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;

/// What the registry knows about its node.
#[derive(Clone)]
pub struct FaultOptions {
    pub location: Location,
    /// None if the configuration does not state it.
    pub allow_faults: Option<bool>,
    pub is_playground: bool,
    /// None for a node that keeps its data in memory.
    pub data_dir: Option<PathBuf>,
    /// None for a node without a configuration file.
    pub check_config: Option<ConfigCheck>,
}

impl FaultOptions {
    /// Without the setting, a drill may start a blackhole. The same caller could start one without a deadline through
    /// `/admin/blackhole`.
    fn allows(&self, fault: &Fault) -> bool {
        let is_of_drill = fault.id.rsplit_once('-').is_some_and(|(drill, _)| is_drill_id(drill));
        self.allow_faults.unwrap_or(is_of_drill && fault.kind == FaultKind::Blackhole)
    }
}

/// The fault registry of a node.
pub struct Faults {
    options: FaultOptions,
    switch: Switch,
    audit: Option<AuditLog>,
    state: Mutex<State>,
    /// Notified after every change of `state`.
    changed: watch::Sender<()>,
    /// Held while a clock fault is checked against the other nodes.
    clock_admission: tokio::sync::Mutex<()>,
    /// Ends the faults of a drill that stops renewing them.
    lease_timer: Mutex<Option<tokio::task::JoinHandle<()>>>,
}

impl Faults {
    /// Restores the stored faults that have not expired. No further fault expires unless [`Faults::expire`] runs.
    pub fn open(options: FaultOptions, switch: Switch, audit: Option<AuditLog>) -> Self {
        let stored = options.data_dir.as_deref().map(store::read).unwrap_or_default();
        let faults = Faults {
            options,
            switch,
            audit,
            state: Mutex::default(),
            changed: watch::Sender::new(()),
            clock_admission: tokio::sync::Mutex::default(),
            lease_timer: Mutex::default(),
        };
        let mut state = faults.state();
        state.members = stored.members;
        for timed in stored.faults {
            let fault = &timed.fault;
            if timed.deadline <= Instant::now() {
                faults.record_end(fault, "fault expired");
            } else if !faults.options.allows(fault) || !fault.involves(&faults.options.location) {
                faults.record_end(fault, "fault dropped");
            } else {
                tracing::warn!(id = fault.id, kind = %fault.kind, "fault restored after a restart");
                // A crash may have lost the audit line of the request that started the fault.
                faults.audit(fault, "fault restored");
                state.timed.push(timed);
            }
        }
        faults.apply_and_store(&mut state);
        drop(state);
        faults
    }

    /// Applies the faults to a node that has started, now and after every change.
    pub fn attach(&self, host: Arc<dyn FaultHost>) {
        let mut state = self.state();
        state.host = Some(host);
        self.apply(&mut state);
    }

    pub fn list(&self) -> NodeFaults {
        NodeFaults {
            location: self.options.location.clone(),
            pid: std::process::id(),
            allow_faults: self.options.allow_faults == Some(true),
            is_allow_faults_set: self.options.allow_faults.is_some(),
            faults: self.state().active(),
        }
    }

    /// The nodes of the cluster; while the node is crashed, those at the time of the crash.
    pub fn members(&self) -> Vec<Member> {
        self.state().members()
    }

    /// The active fault of this kind that ends last.
    pub fn find(&self, kind: &FaultKind) -> Option<ActiveFault> {
        let active = self.state().active().into_iter();
        active.filter(|one| one.fault.kind == *kind).max_by_key(|one| one.remaining_ms)
    }

    /// Whether a full-disk fault with a deadline is active, or was within `period`.
    pub fn had_full_disk(&self, period: Duration) -> bool {
        self.state().had_full_disk(period)
    }

    /// Waits until the registry satisfies a condition.
    pub async fn wait_until(&self, condition: impl Fn(&Faults) -> bool) {
        let mut changed = self.changed.subscribe();
        // The sender lives as long as `self`.
        while !condition(self) && changed.changed().await.is_ok() {}
    }

    /// Starts a fault, or with `dry_run` only checks it. Nothing is awaited after the fault has taken effect, so that
    /// the response to a crash is written before the process re-executes itself.
    pub async fn start(&self, request: &StartFault) -> Result<(), AdminError> {
        validate::check_request(request, &self.options)?;
        let fault = &request.fault;
        let is_guarded =
            matches!(fault.kind, FaultKind::Clock { .. }) && !self.options.is_playground;
        let _admission = if is_guarded { Some(self.clock_admission.lock().await) } else { None };
        if !self.is_new(&self.state(), fault)? {
            return Ok(());
        }
        let host = self.state().host.clone();
        match &host {
            Some(host) => host.check(fault).await?,
            None if is_guarded => {
                let text = "the node is not running, so it cannot check that a clock fault is safe";
                return Err(AdminError::Unavailable(text.to_owned()));
            }
            None => {}
        }
        if request.dry_run {
            return Ok(());
        }
        // Two concurrent clock faults may both have passed the check. Each becomes visible and checks again, so at
        // least one sees the other.
        let _claim = is_guarded.then(|| ClockClaim::new(self, fault));
        if let Some(host) = host.filter(|_| is_guarded) {
            host.check(fault).await?;
        }
        self.insert(fault, Duration::from_millis(request.duration_ms))
    }

    /// Ends one fault, or all.
    pub fn stop(&self, id: Option<&str>) {
        let mut state = self.state();
        let ended = state.remove(|fault, _| id.is_none_or(|id| id == fault.id));
        for fault in &ended {
            tracing::info!(id = fault.id, kind = %fault.kind, "fault stopped");
        }
        if !ended.is_empty() {
            self.apply_and_store(&mut state);
        }
    }

    /// Starts or ends a fault of `/admin/blackhole` or `/admin/fault`. It has no deadline, does not survive a restart,
    /// and replaces the previous one of its kind.
    pub fn set_untimed(&self, kind: FaultKind, is_on: bool) {
        let id = format!("{}{}", validate::UNTIMED_PREFIX, kind.name());
        let mut state = self.state();
        state.untimed.retain(|fault| fault.id != id);
        let needs_disk = kind == FaultKind::FullDisk;
        if is_on && (!needs_disk || self.options.data_dir.is_some()) {
            let target = Target::Node { node: self.options.location.node };
            state.untimed.push(Fault { id, kind, target });
        }
        self.apply(&mut state);
    }

    /// Ends each fault at its deadline. Never returns.
    pub async fn expire(self: Arc<Self>) {
        let mut changed = self.changed.subscribe();
        loop {
            let next = self.state().timed.iter().map(|timed| timed.deadline).min();
            tokio::select! {
                _ = changed.changed() => {}
                () = tokio::time::sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {
                    let mut state = self.state();
                    let now = Instant::now();
                    let ended = state.remove(|_, deadline| deadline.is_some_and(|time| time <= now));
                    ended.iter().for_each(|fault| self.record_end(fault, "fault expired"));
                    self.apply_and_store(&mut state);
                }
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// False for a repeated request; an error for a fault that cannot be added to the active ones.
    fn is_new(&self, state: &State, fault: &Fault) -> Result<bool, AdminError> {
        let active = state.faults();
        if active.contains(fault) {
            return Ok(false);
        }
        validate::check_combination(fault, &active, &self.options).map(|()| true)
    }

    fn insert(&self, fault: &Fault, duration: Duration) -> Result<(), AdminError> {
        let mut state = self.state();
        if !self.is_new(&state, fault)? {
            return Ok(());
        }
        state.timed.push(TimedFault { fault: fault.clone(), deadline: Instant::now() + duration });
        if let Err(error) = self.store(&state) {
            state.timed.pop();
            let text = format!("the fault cannot be stored in the data directory: {error}");
            return Err(AdminError::Unavailable(text));
        }
        tracing::warn!(id = fault.id, kind = %fault.kind, target = %fault.target, ?duration, "fault started");
        self.apply(&mut state);
        Ok(())
    }

    fn apply(&self, state: &mut State) {
        let faults = state.effects();
        self.switch.set(faults.iter().any(|fault| fault.kind == FaultKind::Blackhole));
        if let Some(host) = &state.host {
            host.apply(&faults);
            if let Some(dir) = &self.options.data_dir {
                meridian_storage::fault::set_slow(dir, state.slowdowns());
            }
        }
        state.publish_metrics();
        self.changed.send_replace(());
    }

    /// Applies and stores the state after faults have ended. If the file cannot be replaced, it is deleted, so that a
    /// restart does not restore the ended faults.
    fn apply_and_store(&self, state: &mut State) {
        self.apply(state);
        if let (Err(error), Some(dir)) = (self.store(state), &self.options.data_dir) {
            let is_deleted = store::delete(dir).is_ok();
            tracing::warn!(%error, is_deleted, "the file of active faults cannot be updated");
        }
    }

    fn store(&self, state: &State) -> std::io::Result<()> {
        match &self.options.data_dir {
            Some(dir) if state.timed.is_empty() => store::delete(dir),
            Some(dir) => store::write(dir, &state.timed, state.members()),
            None => Ok(()),
        }
    }

    /// Logs and audits the end of a fault that no request caused.
    fn record_end(&self, fault: &Fault, event: &str) {
        tracing::info!(id = fault.id, kind = %fault.kind, "{event}");
        self.audit(fault, event);
    }

    fn audit(&self, fault: &Fault, event: &str) {
        let Some(log) = &self.audit else { return };
        let mut entry = Entry::new(Source::Admin, &fault.id, Ipv4Addr::UNSPECIFIED.into(), false);
        entry.operation = Some(event.to_owned());
        entry.parameters = Some(json!(fault));
        entry.result = "ok";
        Call::begin(log, entry).is_logged = true;
    }
}

/// Offsets the wall clock by the smallest amount that other nodes detect, until it is dropped.
struct ClockClaim<'f>(&'f Faults);

impl<'f> ClockClaim<'f> {
    fn new(faults: &'f Faults, fault: &Fault) -> Self {
        let kind = FaultKind::Clock { offset_ms: validate::CLOCK_OFFSET_MS_MIN };
        let mut state = faults.state();
        state.clock_claim = Some(Fault { kind, ..fault.clone() });
        faults.apply(&mut state);
        ClockClaim(faults)
    }
}

impl Drop for ClockClaim<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.clock_claim = None;
        self.0.apply(&mut state);
    }
}
