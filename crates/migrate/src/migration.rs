//! The phases of one table's migration, from its preparation to following the stream.
//!
//! # Invariants
//!
//! - The target is written only if it was empty when the migration began, and is still the same table.
//! - Every refusal that can be foreseen comes before the first change to either side.
//! - A migration that an earlier command has finished counts as finished only while the target lacks no later write.
//!
//! Tested by `tests/operations/migration/`.

use crate::activity::Activity;
use crate::compare::Comparer;
use crate::copy::{copy, first_checkpoints};
use crate::follow::{FollowEnd, Follower};
use crate::indexes::IndexPlan;
use crate::pair::{Sides, TableNames, TablePair};
use crate::read_limit::UNIT_BYTES;
use crate::service::{Backoff, error_code_of};
use crate::state::{Lock, Phase, SegmentState, State, StateDir, Store};
use crate::streams::Gap;
use crate::tables::{self, Description, describe};
use crate::writer::Writer;
use anyhow::{Context, anyhow, bail, ensure};
use futures_util::future::try_join;
use meridian_client::dynamo::Operation;
use meridian_client::{now_ms, stderr};
use serde::Serialize;
use serde_json::json;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A copy that the read limit makes longer than this causes a warning.
const LONG_COPY_HOURS: u64 = 6;
/// Indexes are created only below this lag, because the remaining changes may be invalid for them.
const INDEX_LAG_MS_MAX: u64 = 60_000;
/// How long the stream of a finished migration is searched for a later write, before the tables are compared instead.
const LATER_WRITE_TIMEOUT: Duration = Duration::from_secs(120);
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
    /// The age of the oldest change that the target may be missing, by this machine's clock. None if it is unknown, and
    /// during the copy.
    pub lag_ms: Option<u64>,
    /// The lag of the stream alone, which is also reported during the copy.
    pub stream_lag_ms: Option<u64>,
    /// The sides that have recently throttled a request: `source` and `target`.
    pub throttled_by: Vec<&'static str>,
    /// The indexes that the target has yet to create or backfill.
    pub pending_indexes: Vec<String>,
    /// True if the source may have trimmed unread changes, which the lag cannot show.
    pub needs_comparison: bool,
}

pub struct Migration {
    pub(crate) sides: Arc<Sides>,
    pub(crate) names: TableNames,
    pub(crate) store: Arc<Store>,
    pair: Mutex<Option<Arc<TablePair>>>,
    activity: Arc<Mutex<Activity>>,
    estimated_bytes: AtomicU64,
}

impl Migration {
    pub fn new(sides: &Arc<Sides>, names: &TableNames) -> Migration {
        Migration {
            sides: Arc::clone(sides),
            names: names.clone(),
            store: Arc::new(Store::new(StateDir::new(&sides.options.state_dir, &names.target))),
            pair: Mutex::default(),
            activity: Arc::default(),
            estimated_bytes: AtomicU64::new(0),
        }
    }

    pub fn names(&self) -> &TableNames {
        &self.names
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.store.lock()
    }

    pub fn progress(&self) -> Progress {
        let pair = self.pair.lock().expect("the lock is not poisoned").clone();
        let tables = pair.iter().flat_map(|pair| [&pair.source, &pair.target]);
        let throttled_by =
            tables.filter(|it| it.is_throttled()).map(|it| it.service.side).collect();
        let state = self.state();
        let now_ms = now_ms();
        let stream_lag_ms = self.activity.lock().expect("the lock is not poisoned").lag_ms(now_ms);
        let suspect_ms = state.suspects.values().min().map(|ms| now_ms.saturating_sub(*ms).max(1));
        let lag_ms = stream_lag_ms.map(|lag_ms| lag_ms.max(suspect_ms.unwrap_or(0)));
        Progress {
            table: self.names.source.clone(),
            phase: state.phase,
            copied_items: state.copied_items,
            copied_bytes: state.copied_bytes,
            estimated_bytes: self.estimated_bytes.load(Ordering::Relaxed),
            applied_changes: state.applied_changes,
            lag_ms: lag_ms.filter(|_| state.phase == Phase::Following),
            stream_lag_ms,
            throttled_by,
            pending_indexes: state.indexes.pending_creations(),
            needs_comparison: state.needs_comparison,
        }
    }

    pub(crate) fn follower(&self, writer: &Arc<Writer>) -> Follower {
        Follower {
            pair: Arc::clone(&writer.pair),
            state: Arc::clone(&self.store.state),
            activity: Arc::clone(&self.activity),
            writer: Some(Arc::clone(writer)),
        }
    }

    /// A follower that applies nothing, and does not move the checkpoints.
    pub(crate) fn read_ahead(&self, pair: &Arc<TablePair>) -> Follower {
        let state = Arc::new(Mutex::new(self.state().clone()));
        Follower { pair: Arc::clone(pair), state, activity: Arc::default(), writer: None }
    }

    /// Makes all checks that precede the migration, and changes nothing.
    pub async fn check(&self, may_enable_stream: bool) -> anyhow::Result<()> {
        if self.store.dir.load()?.is_some_and(|state| state.phase != Phase::Preparing) {
            return Ok(());
        }
        let sides = &self.sides;
        let names = &self.names;
        let source = describe(&sides.source, &names.source).await?;
        ensure!(
            source.stream().is_some() || may_enable_stream,
            "the source has no stream; enable one, or add --enable-stream"
        );
        let units_per_s = sides.read_capacity(&source);
        let bytes_per_hour = u64::from(units_per_s) * UNIT_BYTES as u64 * 3600;
        if let Some(hours @ LONG_COPY_HOURS..) = source.bytes().checked_div(bytes_per_hour) {
            stderr::line(format_args!(
                "warning: {}: at {units_per_s} read units per second, the copy will take about {hours} \
                 hours; raise --read-capacity to shorten it",
                names.source
            ));
        }
        if tables::find(&sides.target, &names.target).await?.is_some() {
            self.require_empty_target(&source).await?;
        }
        Ok(())
    }

    async fn require_empty_target(
        &self,
        source: &Description,
    ) -> anyhow::Result<(TablePair, Description)> {
        let service = &self.sides.target;
        let TableNames { source: source_name, target: name } = &self.names;
        let target = tables::wait_until(service, name, |_| true).await?;
        let pair = TablePair::new(&self.sides, &self.names, source, &target)?;
        ensure!(
            pair.target.is_empty().await?,
            "table {name} of the target contains items, but {} contains no migration for it; \
             check --state-dir, delete that table, or choose another name with {source_name}=NAME",
            self.store.dir.path()
        );
        ensure!(
            tables::expiry_attribute(service, name).await?.is_none(),
            "table {name} of the target has time to live enabled, which could delete an item whose expiry the \
             source has postponed; disable it (`migrate finish` copies the source's setting)"
        );
        ensure!(
            target.stream().is_none(),
            "table {name} of the target has a stream, whose consumers would receive the whole copy; \
             disable it (`migrate finish` copies the source's setting)"
        );
        Ok((pair, target))
    }

    /// Copies the table and follows its stream, until `migrate finish` has ended the migration.
    pub async fn run(&self, may_enable_stream: bool) -> anyhow::Result<()> {
        let mut is_first = true;
        loop {
            let _owner = self.acquire_state_dir(is_first).await?;
            *self.state() = self.store.dir.load()?.unwrap_or_default();
            if self.state().phase == Phase::Preparing {
                self.prepare(may_enable_stream).await?;
            }
            let writer = self.resume().await?;
            if self.state().phase == Phase::Finished {
                if is_first {
                    self.confirm_finished(&writer.pair).await?;
                }
                return Ok(());
            }
            is_first = false;
            if writer.with_write_tracking(self.copy_and_follow(&writer)).await?
                == FollowEnd::StreamEnded
            {
                bail!(
                    "the source's stream was disabled, so later changes cannot be followed; if the source \
                     has not been written since, run `migrate finish`; otherwise delete the target table \
                     and {}, and start the migration again",
                    self.store.dir.path()
                );
            }
        }
    }

    /// Fails if the target may lack writes that the source has received since an earlier command finished the
    /// migration, for example in a rehearsal.
    pub(crate) async fn confirm_finished(&self, pair: &Arc<TablePair>) -> anyhow::Result<()> {
        let name = &self.names.source;
        stderr::line(format_args!(
            "{name}: an earlier command has finished the migration; checking the source for later writes"
        ));
        let problem = match self.has_later_write(pair).await? {
            Some(false) => return Ok(()),
            Some(true) => "the source has been written since, and those writes are not migrated",
            None => {
                let comparison = Comparer::new(pair).await?.compare(&AtomicU64::new(0)).await?;
                if comparison.different_items == 0 {
                    return Ok(());
                }
                "the tables differ now, and the source's stream cannot show which of them was written"
            }
        };
        bail!(
            "an earlier command has finished the migration, but {problem}; `migrate verify` lists the \
             differences. If the application still uses the source, delete the target table and {}, and \
             start the migration again",
            self.store.dir.path()
        )
    }

    /// Whether the stream has a client's write after the checkpoints. `None` if it is disabled or has a gap.
    async fn has_later_write(&self, pair: &Arc<TablePair>) -> anyhow::Result<Option<bool>> {
        let reader = self.read_ahead(pair);
        let began = Instant::now();
        let mut is_at_end = false;
        let should_stop = |activity: &Activity| {
            is_at_end = activity.is_idle() && activity.lag_ms(now_ms()) == Some(0);
            Ok(is_at_end || activity.last_write.is_some() || began.elapsed() > LATER_WRITE_TIMEOUT)
        };
        let ended = reader.run(should_stop).await;
        let has_write = reader.activity().last_write.is_some();
        match ended {
            _ if has_write => Ok(Some(true)),
            Ok(_) => Ok(is_at_end.then_some(false)),
            Err(error) if error.is::<Gap>() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns when the copy is complete, and either the stream has ended or `finish` is waiting.
    async fn copy_and_follow(&self, writer: &Arc<Writer>) -> anyhow::Result<FollowEnd> {
        let is_copied = AtomicBool::new(false);
        let copying = async {
            copy(writer).await?;
            self.store.update(|state| state.phase = Phase::Following)?;
            is_copied.store(true, Ordering::Relaxed);
            anyhow::Ok(())
        };
        let is_finishing = |_: &Activity| {
            Ok(is_copied.load(Ordering::Relaxed) && self.store.dir.try_lock_finish()?.is_none())
        };
        let has_caught_up = || self.progress().lag_ms.is_some_and(|ms| ms < INDEX_LAG_MS_MAX);
        let follower = self.follower(writer);
        tokio::select! {
            biased;
            ended = try_join(copying, follower.run(is_finishing)) => ended.map(|((), end)| end),
            Err(error) = writer.keep_repairing() => Err(error),
            never = writer.indexes.keep_building(has_caught_up) => never,
        }
    }

    /// Waits until no `finish` is running, and takes the state directory.
    async fn acquire_state_dir(&self, is_first: bool) -> anyhow::Result<Lock> {
        loop {
            if let Some(_no_finish) = self.store.dir.try_lock_finish()? {
                return self.store.dir.try_lock_owner()?.with_context(|| {
                    let verb = if is_first { "is using" } else { "has taken over" };
                    format!("another `meridian migrate` {verb} {}", self.store.dir.path())
                });
            }
            sleep(LOCK_POLL_INTERVAL).await;
        }
    }

    async fn prepare(&self, may_enable_stream: bool) -> anyhow::Result<()> {
        let sides = &self.sides;
        let names = &self.names;
        let mut source = describe(&sides.source, &names.source).await?;
        if tables::find(&sides.target, &names.target).await?.is_none() {
            self.create_target(&source).await?;
        }
        let (pair, target) = self.require_empty_target(&source).await?;
        for feature in source.omitted_features() {
            stderr::line(format_args!("warning: {}: not copied: {feature}", names.source));
        }
        if source.stream().is_none() && may_enable_stream {
            self.store.update(|state| state.enabled_stream = true)?;
            source = tables::set_stream(&sides.source, &names.source, Some("NEW_IMAGE")).await?;
        }
        let (stream, view_type) = source.stream().context("the source's stream was disabled")?;
        // A stream that is still being enabled may miss a write that the scan also misses.
        let request = json!({ "StreamArn": stream, "Limit": 1 });
        let mut backoff = Backoff::default();
        while sides.source.call(Operation::DescribeStream, request.clone()).await?["StreamDescription"]
            ["StreamStatus"]
            != "ENABLED"
        {
            backoff.wait(anyhow!("the source's stream is not enabled yet")).await?;
        }
        let shards = first_checkpoints(&pair, stream).await?;
        self.store.update(|state| {
            *state = State {
                phase: Phase::Copying,
                source: source.identity(),
                target: target.identity(),
                stream: stream.to_owned(),
                view_type: Some(view_type.to_owned()).filter(|_| !state.enabled_stream),
                segments: vec![SegmentState::default(); sides.options.segments],
                shards,
                ..state.clone()
            };
        })
    }

    async fn create_target(&self, source: &Description) -> anyhow::Result<()> {
        let sides = &self.sides;
        let name = &self.names.target;
        self.store.update(|state| {
            state.created_target = true;
            state.indexes = IndexPlan::new(source);
        })?;
        let created = tables::create_like(&sides.source, source, &sides.target, name).await;
        // After a refusal, the user may create the table instead.
        if created.as_ref().is_err_and(|error| error_code_of(error).is_some()) {
            self.store.update(|state| state.created_target = false)?;
        }
        created
    }

    /// Checks that both tables are those of the saved state.
    pub(crate) async fn resume(&self) -> anyhow::Result<Arc<Writer>> {
        let sides = &self.sides;
        let names = &self.names;
        let source = describe(&sides.source, &names.source).await?;
        let target = tables::find(&sides.target, &names.target).await?;
        let state = self.state().clone();
        let stale = |side: &str| {
            format!(
                "{} belongs to another {side} table; check --from and --to, or delete that directory \
                 to start the migration again",
                self.store.dir.path()
            )
        };
        ensure!(source.identity() == state.source, stale("source"));
        let target =
            target.filter(|it| it.identity() == state.target).with_context(|| stale("target"))?;
        self.estimated_bytes.store(source.bytes(), Ordering::Relaxed);
        let pair = Arc::new(TablePair::new(sides, names, &source, &target)?);
        *self.pair.lock().expect("the lock is not poisoned") = Some(Arc::clone(&pair));
        Ok(Arc::new(Writer::new(pair, Arc::clone(&self.store))))
    }
}
