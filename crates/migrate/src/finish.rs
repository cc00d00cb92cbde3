//! Proves that the target has every change of the source, and then applies the remaining settings.
//!
//! # Invariants
//!
//! - Nothing is written to the target during or after the comparison that ends the migration.
//! - A quiet stream only suggests that the writers have stopped. It is required before either proof, but is none.
//! - A failed attempt leaves the migration where it was, unless it has disabled the stream on request.
//!
//! Tested by `tests/operations/migration/test_migrate.py`.

use crate::compare::{Comparer, Comparison};
use crate::follow::{Activity, End, Follower};
use crate::migration::{LOCK_POLL_INTERVAL, Migration};
use crate::pair::Pair;
use crate::state::{Lock, Phase};
use crate::tables;
use anyhow::{Context, bail, ensure};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the stream must show no write before the writers are assumed to have stopped.
const QUIET_PERIOD: Duration = Duration::from_millis(1500);
/// How long to wait for a delayed record when the tables differ.
const DELAYED_RECORD_WAIT: Duration = Duration::from_secs(5);
const COMPARISONS_MAX: u32 = 3;
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
const STILL_WRITTEN: &str = "the source is still being written, or the migration has not caught up; \
                             stop the writers and repeat the command";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proof {
    Comparison,
    /// Disables the source's stream, and reads every shard to its end.
    EndOfStream,
}

#[derive(Debug)]
pub struct Finished {
    /// The comparison of this run, if it made one. The migration goes on if it found differences.
    pub comparison: Option<Comparison>,
    pub comparison_time: Duration,
    /// The settings that the target received.
    pub settings: Vec<&'static str>,
    /// True if the stream that the migration enabled at the source is still enabled.
    pub has_left_stream: bool,
}

/// Ends a migration whose writers have stopped. `timeout` limits each wait for a quiet stream.
pub async fn finish(
    migration: &Migration,
    proof: Proof,
    timeout: Duration,
    copies_recovery: bool,
    progress: &AtomicU64,
) -> anyhow::Result<Finished> {
    let dir = &migration.dir;
    let saved = dir.load()?.with_context(|| {
        format!("{} holds no migration; check --state-dir and the table's name", dir.path())
    })?;
    ensure!(
        !matches!(saved.phase, Phase::Preparing | Phase::Copying),
        "the copy is not complete; let `meridian migrate` run until it follows the stream"
    );
    let _announced = wait_for(|| dir.try_announce_finish(), "another `migrate finish`").await?;
    let _owner = wait_for(|| dir.try_own(), "the running migration").await?;
    *migration.state() = dir.load()?.unwrap_or(saved);
    let pair = migration.resume().await?;
    let mut finished = Finished {
        comparison: None,
        comparison_time: Duration::ZERO,
        settings: Vec::new(),
        has_left_stream: false,
    };
    if migration.state().phase == Phase::Following {
        match proof {
            Proof::EndOfStream => read_to_end(migration, &pair, timeout).await?,
            Proof::Comparison => {
                compare(migration, &pair, timeout, progress, &mut finished).await?
            }
        }
        if finished.comparison.as_ref().is_some_and(|it| it.different_items > 0) {
            return Ok(finished);
        }
        migration.update(|state| state.phase = Phase::Finishing)?;
    }
    let state = migration.state().clone();
    if state.phase == Phase::Finishing {
        let Pair { source, target, .. } = &*pair;
        finished.settings = tables::apply_final_settings(
            (&source.service, &source.name),
            (&target.service, &target.name),
            state.view_type.as_deref(),
            copies_recovery,
        )
        .await?;
        migration.update(|state| state.phase = Phase::Finished)?;
    }
    finished.has_left_stream = state.enabled_stream && !state.disabled_stream;
    Ok(finished)
}

async fn wait_for(
    try_lock: impl Fn() -> anyhow::Result<Option<Lock>>,
    holder: &str,
) -> anyhow::Result<Lock> {
    let began = Instant::now();
    loop {
        if let Some(lock) = try_lock()? {
            return Ok(lock);
        }
        ensure!(began.elapsed() < LOCK_TIMEOUT, "{holder} does not release the state directory");
        sleep(LOCK_POLL_INTERVAL).await;
    }
}

/// Follows the stream until it has shown no write for `period`.
async fn drain(
    migration: &Migration,
    pair: &Arc<Pair>,
    period: Duration,
    timeout: Duration,
) -> anyhow::Result<End> {
    let began = Instant::now();
    let is_quiet = |activity: &Activity| {
        let since = activity.last_write.map_or(began, |last| last.max(began));
        ensure!(began.elapsed() < timeout + period, STILL_WRITTEN);
        Ok(activity.is_idle() && since.elapsed() >= period)
    };
    migration.saving(migration.follower(pair).run(is_quiet)).await
}

async fn read_to_end(
    migration: &Migration,
    pair: &Arc<Pair>,
    timeout: Duration,
) -> anyhow::Result<()> {
    let source = &pair.source;
    let stream = migration.state().stream.clone();
    let current = tables::describe(&source.service, &source.name).await?;
    let current = current.stream().map(|(arn, _)| arn);
    ensure!(
        current.map_or(migration.state().disabled_stream, |arn| arn == stream),
        "something else has disabled the source's stream, so its end proves nothing; \
         repeat the command without --disable-stream"
    );
    if current.is_some() {
        drain(migration, pair, QUIET_PERIOD, timeout).await?;
        migration.update(|state| state.disabled_stream = true)?;
        if let Err(error) = tables::set_stream(&source.service, &source.name, None).await {
            migration.update(|state| state.disabled_stream = false)?;
            return Err(error.context("cannot disable the stream; finish without --disable-stream"));
        }
    }
    migration.saving(migration.follower(pair).run(|_| Ok(false))).await.map(drop)
}

async fn compare(
    migration: &Migration,
    pair: &Arc<Pair>,
    timeout: Duration,
    progress: &AtomicU64,
    finished: &mut Finished,
) -> anyhow::Result<()> {
    let comparer = Comparer::new(pair).await?;
    drain(migration, pair, QUIET_PERIOD, timeout).await?;
    for _ in 0..COMPARISONS_MAX {
        let began = Instant::now();
        let comparison = comparer.compare(progress).await?;
        finished.comparison_time += began.elapsed();
        let is_equal = comparison.different_items == 0;
        let wait = if is_equal { Duration::ZERO } else { DELAYED_RECORD_WAIT };
        if !has_unread_writes(migration, pair, wait, timeout).await? {
            finished.comparison = Some(comparison);
            return Ok(());
        }
        drain(migration, pair, QUIET_PERIOD, timeout).await?;
    }
    bail!(STILL_WRITTEN)
}

/// Reads ahead for at least `wait`, without applying anything or moving the checkpoints.
async fn has_unread_writes(
    migration: &Migration,
    pair: &Arc<Pair>,
    wait: Duration,
    timeout: Duration,
) -> anyhow::Result<bool> {
    let state = Arc::new(Mutex::new(migration.state().clone()));
    let reader =
        Follower { pair: Arc::clone(pair), state, activity: Arc::default(), applies: false };
    let began = Instant::now();
    let is_known = |activity: &Activity| {
        ensure!(began.elapsed() < timeout + wait, STILL_WRITTEN);
        Ok(activity.last_write.is_some() || (activity.is_idle() && began.elapsed() >= wait))
    };
    reader.run(is_known).await?;
    Ok(reader.activity().last_write.is_some())
}
