//! Proves that the targets have every change of their sources, and then applies the remaining settings.
//!
//! # Invariants
//!
//! - No table is finished before all are proven and have their settings. Until then every attempt proves them again.
//! - Nothing is written to a target during or after the comparison that ends the migration.
//! - A quiet stream only suggests that the writers have stopped. Either proof requires one, but it is no proof.
//!
//! Tested by `tests/operations/migration/test_migrate.py`.

use crate::compare::{Comparer, Comparison};
use crate::follow::{Activity, Follower};
use crate::migration::{LOCK_POLL_INTERVAL, Migration};
use crate::pair::Pair;
use crate::state::{Lock, Phase};
use crate::tables;
use anyhow::{Context, bail, ensure};
use futures_util::future::{join_all, try_join, try_join_all};
use meridian_client::now_ms;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the stream must show no write before a proof, and after a comparison.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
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

#[derive(Debug, Clone, Copy)]
pub struct FinishOptions {
    pub proof: Proof,
    /// Limits each wait for a quiet stream.
    pub timeout: Duration,
    pub copies_recovery: bool,
}

pub enum Outcome {
    /// One entry for each migration, in order.
    Finished(Vec<Finished>),
    /// The tables that differ. All migrations continue.
    Different(Vec<(String, Comparison)>),
}

#[derive(Debug, Default)]
pub struct Finished {
    /// None unless this run compared the table.
    pub compared_items: Option<u64>,
    pub comparison_time: Duration,
    /// The settings that this run gave the target.
    pub settings: Vec<&'static str>,
    /// True if the stream that the migration enabled at the source is still enabled.
    pub has_left_stream: bool,
}

/// A write to the table with this target that was found during a comparison.
#[derive(Debug, thiserror::Error)]
#[error("{STILL_WRITTEN}")]
struct UnappliedWrite(String);

/// Ends migrations whose writers have stopped. `progress` counts the compared items.
pub async fn finish(
    migrations: &[Migration],
    options: FinishOptions,
    progress: &AtomicU64,
) -> anyhow::Result<Outcome> {
    let taken = migrations.iter().map(async |migration| {
        Takeover::take(migration, options).await.with_context(|| migration.names.source.clone())
    });
    let all = try_join_all(taken).await?;
    let open =
        Vec::from_iter(all.iter().filter(|it| it.migration.state().phase == Phase::Following));
    let began_ms = now_ms();
    for_all(&open, async |table| table.drain(false).await).await?;
    let (mut comparisons, mut comparison_time) = (Vec::new(), Duration::ZERO);
    match options.proof {
        Proof::Comparison => comparisons = compare(&open, progress, &mut comparison_time).await?,
        Proof::EndOfStream => {
            for_all(&open, async |table| table.check_stream().await).await?;
            for_all(&open, async |table| table.read_to_end(began_ms).await).await?;
        }
    }
    if comparisons.iter().any(|comparison| comparison.different_items > 0) {
        let named = open.iter().map(|table| table.pair.source.name.clone()).zip(comparisons);
        return Ok(Outcome::Different(named.filter(|(_, it)| it.different_items > 0).collect()));
    }
    let mut settings =
        for_all(&open, async |table| table.apply_settings().await).await?.into_iter();
    let (mut comparisons, mut finished) = (comparisons.into_iter(), Vec::new());
    for Takeover { migration, .. } in &all {
        let state = migration.state().clone();
        let has_left_stream = state.enabled_stream && !state.disabled_stream;
        let mut one = Finished { has_left_stream, comparison_time, ..Finished::default() };
        if state.phase == Phase::Following {
            one.compared_items = comparisons.next().map(|comparison| comparison.items);
            one.settings = settings.next().unwrap_or_default();
            migration.update(|state| state.phase = Phase::Finished)?;
        }
        finished.push(one);
    }
    Ok(Outcome::Finished(finished))
}

/// Runs a step for all tables at once. A failure interrupts no other table's writes.
async fn for_all<T>(
    tables: &[&Takeover<'_>],
    step: impl AsyncFn(&Takeover<'_>) -> anyhow::Result<T>,
) -> anyhow::Result<Vec<T>> {
    let results = join_all(tables.iter().map(|table| step(table))).await.into_iter().zip(tables);
    results.map(|(result, table)| result.with_context(|| table.pair.source.name.clone())).collect()
}

/// Compares the tables while watching their streams, and starts again if one shows a write.
async fn compare(
    tables: &[&Takeover<'_>],
    progress: &AtomicU64,
    time: &mut Duration,
) -> anyhow::Result<Vec<Comparison>> {
    for _ in 0..COMPARISONS_MAX {
        let (began, watch_until) = (Instant::now(), OnceLock::new());
        let comparing = async {
            let compare = async |table: &Takeover<'_>| {
                Comparer::new(&table.pair).await?.compare(progress).await
            };
            let comparisons = for_all(tables, compare).await?;
            *time += began.elapsed();
            let is_equal = comparisons.iter().all(|it| it.different_items == 0);
            let wait = if is_equal { QUIET_PERIOD } else { DELAYED_RECORD_WAIT };
            watch_until.get_or_init(|| Instant::now() + wait);
            Ok(comparisons)
        };
        let watching = try_join_all(tables.iter().map(|table| table.watch(&watch_until)));
        let UnappliedWrite(written) = match try_join(comparing, watching).await {
            Ok((comparisons, _)) => return Ok(comparisons),
            Err(error) => error.downcast()?,
        };
        for_all(tables, async |table| table.drain(table.pair.target.name == written).await).await?;
    }
    bail!(STILL_WRITTEN)
}

/// A migration that this process has taken over from `meridian migrate`.
struct Takeover<'a> {
    migration: &'a Migration,
    pair: Arc<Pair>,
    options: FinishOptions,
    _locks: [Lock; 2],
}

impl<'a> Takeover<'a> {
    async fn take(migration: &'a Migration, options: FinishOptions) -> anyhow::Result<Self> {
        let dir = &migration.dir;
        let saved = dir.load()?.with_context(|| {
            format!("{} holds no migration; check --state-dir and the table's name", dir.path())
        })?;
        ensure!(
            !matches!(saved.phase, Phase::Preparing | Phase::Copying),
            "the copy is not complete; let `meridian migrate` run until it follows the stream"
        );
        let announced = wait_for(|| dir.try_announce_finish(), "another `migrate finish`").await?;
        let owner = wait_for(|| dir.try_own(), "the running migration").await?;
        *migration.state() = dir.load()?.unwrap_or(saved);
        let pair = migration.resume().await?;
        Ok(Takeover { migration, pair, options, _locks: [owner, announced] })
    }

    /// Follows the stream until it is quiet, and has shown a write if `expects_write`.
    async fn drain(&self, expects_write: bool) -> anyhow::Result<()> {
        let began = Instant::now();
        let is_quiet = |activity: &Activity| {
            ensure!(began.elapsed() < self.options.timeout + QUIET_PERIOD, STILL_WRITTEN);
            let last_write = activity.last_write.filter(|last| *last > began);
            let since = last_write.or((!expects_write).then_some(began));
            Ok(activity.is_idle() && since.is_some_and(|since| since.elapsed() >= QUIET_PERIOD))
        };
        self.migration.saving(self.migration.follower(&self.pair).run(is_quiet)).await.map(drop)
    }

    /// Reads ahead until the given time, without applying anything or moving the checkpoints.
    async fn watch(&self, until: &OnceLock<Instant>) -> anyhow::Result<()> {
        let state = Arc::new(Mutex::new(self.migration.state().clone()));
        let pair = Arc::clone(&self.pair);
        let reader = Follower { pair, state, activity: Arc::default(), applies: false };
        let should_stop = |activity: &Activity| {
            let overtime =
                until.get().and_then(|until| Instant::now().checked_duration_since(*until));
            ensure!(overtime.is_none_or(|it| it < self.options.timeout), STILL_WRITTEN);
            Ok(activity.last_write.is_some() || (activity.is_idle() && overtime.is_some()))
        };
        reader.run(should_stop).await?;
        let has_write = reader.activity().last_write.is_some();
        ensure!(!has_write, UnappliedWrite(self.pair.target.name.clone()));
        Ok(())
    }

    async fn check_stream(&self) -> anyhow::Result<()> {
        let source = tables::describe(&self.pair.source.service, &self.pair.source.name).await?;
        let state = self.migration.state();
        ensure!(
            source.stream().map_or(state.disabled_stream, |(arn, _)| arn == state.stream),
            "the source may have been written since its stream was disabled, so the stream's end \
             proves nothing; repeat the command without --disable-stream"
        );
        Ok(())
    }

    /// Disables the stream and applies all of it. The writers must have stopped by `stopped_ms`.
    async fn read_to_end(&self, stopped_ms: u64) -> anyhow::Result<()> {
        let (migration, source) = (self.migration, &self.pair.source);
        let (follower, quiet) = (migration.follower(&self.pair), Instant::now());
        migration.update(|state| state.disabled_stream = true)?;
        if let Err(error) = tables::set_stream(&source.service, &source.name, None).await {
            migration.update(|state| state.disabled_stream = false)?;
            return Err(error.context("cannot disable the stream; finish without --disable-stream"));
        }
        migration.saving(follower.run(|_| Ok(false))).await?;
        let (last_write, created_ms) = {
            let activity = follower.activity();
            (activity.last_write, activity.newest_write_ms)
        };
        if last_write.is_some_and(|last| last > quiet) && created_ms > stopped_ms {
            migration.update(|state| state.disabled_stream = false)?;
            bail!(
                "the source was written while its stream was being disabled; stop the writers and \
                 repeat the command without --disable-stream"
            );
        }
        Ok(())
    }

    async fn apply_settings(&self) -> anyhow::Result<Vec<&'static str>> {
        let Pair { source, target, .. } = &*self.pair;
        let view_type = self.migration.state().view_type.clone();
        tables::apply_final_settings(
            (&source.service, &source.name),
            (&target.service, &target.name),
            view_type.as_deref(),
            self.options.copies_recovery,
        )
        .await
    }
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
