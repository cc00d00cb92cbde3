//! The phases of one table's migration, from its preparation to following the stream.
//!
//! # Invariants
//!
//! - The target is written only if it was empty when the migration began, and is still the same table.
//! - Every refusal that can be foreseen comes before the first change to either side.
//!
//! Tested by `tests/operations/migration/test_migrate.py`.

use crate::copy::{copy, first_checkpoints};
use crate::follow::{Activity, End, Follower};
use crate::pair::{Pair, Sides, TableNames};
use crate::read_limit::UNIT_BYTES;
use crate::service::Backoff;
use crate::state::{Lock, Phase, SegmentState, State, StateDir};
use crate::tables::{self, Description, describe};
use anyhow::{Context, anyhow, bail, ensure};
use meridian_client::dynamo::Operation;
use meridian_client::stderr;
use serde::Serialize;
use serde_json::json;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::sleep;

/// The stream keeps records for 24 hours, and DynamoDB's first checkpoint can be four hours old.
const COPY_S_MAX: u64 = 19 * 60 * 60;
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
pub const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Serialize)]
pub struct Progress {
    pub table: String,
    pub phase: Phase,
    pub copied_items: u64,
    pub copied_bytes: u64,
    /// The source's own estimate of its size.
    pub estimated_bytes: u64,
    pub applied_changes: u64,
    /// The age of the oldest change that is being applied, by this machine's clock.
    pub lag_ms: Option<u64>,
}

pub struct Migration {
    pub(crate) sides: Arc<Sides>,
    pub(crate) names: TableNames,
    pub(crate) dir: StateDir,
    pub(crate) state: Arc<Mutex<State>>,
    activity: Arc<Mutex<Activity>>,
    estimated_bytes: AtomicU64,
}

impl Migration {
    pub fn new(sides: &Arc<Sides>, names: &TableNames) -> Migration {
        Migration {
            sides: Arc::clone(sides),
            names: names.clone(),
            dir: StateDir::new(&sides.options.state_dir, &names.target),
            state: Arc::default(),
            activity: Arc::default(),
            estimated_bytes: AtomicU64::new(0),
        }
    }

    pub fn names(&self) -> &TableNames {
        &self.names
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    pub fn progress(&self) -> Progress {
        let state = self.state();
        Progress {
            table: self.names.source.clone(),
            phase: state.phase,
            copied_items: state.copied_items,
            copied_bytes: state.copied_bytes,
            estimated_bytes: self.estimated_bytes.load(Ordering::Relaxed),
            applied_changes: state.applied_changes,
            lag_ms: self.activity.lock().expect("no holder panics").lag_ms(),
        }
    }

    /// Changes the state and saves it.
    pub(crate) fn update(&self, change: impl FnOnce(&mut State)) -> anyhow::Result<()> {
        let state = {
            let mut state = self.state();
            change(&mut state);
            state.clone()
        };
        tokio::task::block_in_place(|| self.dir.save(&state))
    }

    /// Saves the state periodically while `work` runs, and when it ends.
    pub(crate) async fn saving<T>(
        &self,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let mut work = std::pin::pin!(work);
        loop {
            let ended = tokio::time::timeout(SAVE_INTERVAL, &mut work).await;
            let saved = self.update(|_| ());
            match ended {
                Ok(result) => return result.and_then(|value| saved.map(|()| value)),
                Err(_) => saved?,
            }
        }
    }

    pub(crate) fn follower(&self, pair: &Arc<Pair>) -> Follower {
        let (state, activity) = (Arc::clone(&self.state), Arc::clone(&self.activity));
        Follower { pair: Arc::clone(pair), state, activity, applies: true }
    }

    /// Makes all checks that precede the migration, and changes nothing.
    pub async fn check(&self, may_enable_stream: bool) -> anyhow::Result<()> {
        if self.dir.load()?.is_some_and(|state| state.phase != Phase::Preparing) {
            return Ok(());
        }
        let (sides, names) = (&self.sides, &self.names);
        let source = describe(&sides.source, &names.source).await?;
        ensure!(
            source.stream().is_some() || may_enable_stream,
            "the source has no stream; enable one, or add --enable-stream"
        );
        let bytes_per_s = u64::from(sides.read_capacity(&source)) * UNIT_BYTES as u64;
        let copy_s = source.bytes().checked_div(bytes_per_s).unwrap_or(0);
        ensure!(
            copy_s < COPY_S_MAX,
            "the copy would take {} hours, but the stream keeps changes for 24; raise --read-capacity",
            copy_s / 3600
        );
        if tables::find(&sides.target, &names.target).await?.is_some() {
            self.empty_target(&source).await?;
        }
        Ok(())
    }

    async fn empty_target(&self, source: &Description) -> anyhow::Result<(Pair, Description)> {
        let (service, TableNames { source: source_name, target: name }) =
            (&self.sides.target, &self.names);
        let target = tables::wait_until(service, name, |_| true).await?;
        let pair = Pair::new(&self.sides, &self.names, (source, &target))?;
        ensure!(
            pair.target.is_empty().await?,
            "table {name} of the target contains items, and {} holds no migration that wrote them; \
             check --state-dir, delete that table, or choose another name with {source_name}=NAME",
            self.dir.path()
        );
        ensure!(
            tables::expiry_attribute(service, name).await?.is_none(),
            "table {name} of the target has time to live, which could delete an item whose expiry the \
             source has postponed; disable it, and `migrate finish` enables it again"
        );
        ensure!(
            target.stream().is_none(),
            "table {name} of the target has a stream, whose consumers would receive the whole copy; \
             disable it, and `migrate finish` enables it if the source has one"
        );
        Ok((pair, target))
    }

    /// Copies the table and follows its stream, until `migrate finish` has ended the migration.
    pub async fn run(&self, may_enable_stream: bool) -> anyhow::Result<()> {
        let mut is_first = true;
        loop {
            let _owner = self.own(std::mem::take(&mut is_first)).await?;
            *self.state() = self.dir.load()?.unwrap_or_default();
            if self.state().phase == Phase::Preparing {
                self.prepare(may_enable_stream).await?;
            }
            let pair = self.resume().await?;
            if self.state().phase == Phase::Copying {
                self.saving(copy(&pair, &self.state)).await?;
                self.update(|state| state.phase = Phase::Following)?;
            }
            if self.state().phase != Phase::Following {
                return Ok(());
            }
            let is_finishing = |_: &Activity| Ok(self.dir.try_announce_finish()?.is_none());
            if self.saving(self.follower(&pair).run(is_finishing)).await? == End::StreamEnded {
                bail!(
                    "the source's stream was disabled, so later changes cannot be followed; if there are \
                     none, run `migrate finish`, and otherwise delete the target table and {}, and \
                     migrate again",
                    self.dir.path()
                );
            }
        }
    }

    /// Waits until no `finish` is running, and takes the state directory.
    async fn own(&self, is_first: bool) -> anyhow::Result<Lock> {
        loop {
            if let Some(_no_finish) = self.dir.try_announce_finish()? {
                return self.dir.try_own()?.with_context(|| {
                    let verb = if is_first { "is using" } else { "has taken over" };
                    format!("another `meridian migrate` {verb} {}", self.dir.path())
                });
            }
            sleep(LOCK_POLL_INTERVAL).await;
        }
    }

    async fn prepare(&self, may_enable_stream: bool) -> anyhow::Result<()> {
        let (sides, names) = (&self.sides, &self.names);
        let mut source = describe(&sides.source, &names.source).await?;
        if tables::find(&sides.target, &names.target).await?.is_none() {
            tables::create_like((&sides.source, &source), &sides.target, &names.target).await?;
        }
        let (pair, target) = self.empty_target(&source).await?;
        for feature in source.not_copied() {
            stderr::line(format_args!("warning: {}: not copied: {feature}", names.source));
        }
        if source.stream().is_none() && may_enable_stream {
            self.update(|state| state.enabled_stream = true)?;
            source = tables::set_stream(&sides.source, &names.source, Some("NEW_IMAGE")).await?;
        }
        let (stream, view_type) = source.stream().context("the source's stream was disabled")?;
        // A stream that is still being enabled may miss a write that the scan also misses.
        let (request, mut backoff) =
            (json!({ "StreamArn": stream, "Limit": 1 }), Backoff::default());
        while sides.source.call(Operation::DescribeStream, request.clone()).await?["StreamDescription"]
            ["StreamStatus"]
            != "ENABLED"
        {
            backoff.wait(anyhow!("the source's stream is not enabled yet")).await?;
        }
        let shards = first_checkpoints(&pair, stream).await?;
        self.update(|state| {
            *state = State {
                phase: Phase::Copying,
                source: source.identity(),
                target: target.identity(),
                stream: stream.to_owned(),
                view_type: Some(view_type.to_owned()).filter(|_| !state.enabled_stream),
                enabled_stream: state.enabled_stream,
                segments: vec![SegmentState::default(); sides.options.segments],
                shards,
                ..State::default()
            };
        })
    }

    /// Checks that both tables are those of the saved state.
    pub(crate) async fn resume(&self) -> anyhow::Result<Arc<Pair>> {
        let (sides, names) = (&self.sides, &self.names);
        let source = describe(&sides.source, &names.source).await?;
        let target = tables::find(&sides.target, &names.target).await?;
        let state = self.state();
        let stale = |side: &str| {
            format!(
                "{} belongs to another {side} table; check --from and --to, or delete that directory \
                 to start again",
                self.dir.path()
            )
        };
        ensure!(source.identity() == state.source, stale("source"));
        let target =
            target.filter(|it| it.identity() == state.target).with_context(|| stale("target"))?;
        self.estimated_bytes.store(source.bytes(), Ordering::Relaxed);
        Pair::new(sides, names, (&source, &target)).map(Arc::new)
    }
}
