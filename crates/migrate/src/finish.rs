//! Proves that the targets have every change of their sources, and then applies the remaining settings.
//!
//! # Invariants
//!
//! - No table is finished before all tables are proven complete and have their settings. Until then, every attempt
//!   repeats the proofs.
//! - Nothing is written to a target during or after the comparison that ends the migration.
//! - No proof counts while an earlier write may still take effect.
//! - A quiet stream only suggests that the writers have stopped. Both kinds of proof require a quiet stream, but it
//!   proves nothing by itself.
//!
//! Tested by `tests/operations/migration/`.

use crate::activity::Activity;
use crate::compare::{Comparer, Comparison};
use crate::migration::{LOCK_POLL_INTERVAL, Migration};
use crate::pair::TablePair;
use crate::state::{Lock, Phase};
use crate::writer::Writer;
use crate::{indexes, settings, tables};
use anyhow::{Context, bail, ensure};
use futures_util::future::{join_all, try_join, try_join_all};
use meridian_client::now_ms;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the stream must show no write before a proof, and after a comparison.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// How long to wait for a delayed record when the tables differ.
const DELAYED_RECORD_WAIT: Duration = Duration::from_secs(5);
const COMPARISONS_MAX: u32 = 3;
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
const STILL_WRITTEN_MESSAGE: &str = "the source is still being written, or the migration has not caught up; \
                             stop the writers and run the command again";

/// How `finish` proves that a target has every change of its source.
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

/// The result of finishing one table's migration.
#[derive(Debug, Default)]
pub struct Finished {
    /// None unless this run compared the table.
    pub compared_items: Option<u64>,
    pub comparison_time: Duration,
    /// The settings that this run applied to the target.
    pub settings: Vec<&'static str>,
    /// The source's indexes that the target lacks or defines differently.
    pub missing_indexes: Vec<String>,
    /// True if the stream that the migration enabled at the source is still enabled.
    pub has_left_stream: bool,
}

/// The error for a write to the source during a comparison. It holds the name of the target table.
#[derive(Debug, thiserror::Error)]
#[error("{STILL_WRITTEN_MESSAGE}")]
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
    let earlier =
        Vec::from_iter(all.iter().filter(|it| it.migration.state().phase == Phase::Finished));
    for_all(&earlier, async |table| table.migration.confirm_finished(&table.pair).await).await?;
    let unfinished =
        Vec::from_iter(all.iter().filter(|it| it.migration.state().phase == Phase::Following));
    let began_ms = now_ms();
    // Until a killed process's writes have settled, a backlog blocks the readers, and would exhaust the timeout.
    for_all(&unfinished, async |table| table.writer.settle().await).await?;
    for_all(&unfinished, async |table| table.drain(Drain::UntilQuiet).await).await?;
    let drained = Instant::now();
    for_all(&unfinished, async |table| table.complete_target().await).await?;
    if drained.elapsed() > QUIET_PERIOD {
        for_all(&unfinished, async |table| table.drain(Drain::UntilQuiet).await).await?;
    }
    let mut compared =
        ComparisonResults { progress, comparisons: BTreeMap::new(), time: Duration::ZERO };
    match options.proof {
        Proof::Comparison => compared.compare(&unfinished).await?,
        Proof::EndOfStream => {
            for_all(&unfinished, async |table| table.check_stream().await).await?;
            compared.compare_where_needed(&unfinished).await?;
            if compared.differences(&unfinished).is_empty() {
                for_all(&unfinished, async |table| table.read_to_end(began_ms).await).await?;
                compared.compare_where_needed(&unfinished).await?;
            }
        }
    }
    let differences = compared.differences(&unfinished);
    if !differences.is_empty() {
        return Ok(Outcome::Different(differences));
    }
    let mut applied =
        for_all(&unfinished, async |table| table.apply_settings().await).await?.into_iter();
    let mut finished = Vec::new();
    for Takeover { migration, pair, .. } in &all {
        let state = migration.state().clone();
        let has_left_stream = state.enabled_stream && !state.disabled_stream;
        let comparison_time = compared.time;
        let mut result = Finished { has_left_stream, comparison_time, ..Finished::default() };
        if state.phase == Phase::Following {
            result.compared_items = compared.comparisons.get(&pair.target.name).map(|it| it.items);
            (result.settings, result.missing_indexes) = applied.next().unwrap_or_default();
            migration.store.update(|state| state.phase = Phase::Finished)?;
        }
        finished.push(result);
    }
    Ok(Outcome::Finished(finished))
}

/// The comparisons of one attempt to finish.
struct ComparisonResults<'a> {
    progress: &'a AtomicU64,
    /// By the name of the target.
    comparisons: BTreeMap<String, Comparison>,
    time: Duration,
}

impl ComparisonResults<'_> {
    async fn compare(&mut self, tables: &[&Takeover<'_>]) -> anyhow::Result<()> {
        let began_ms = now_ms();
        let comparisons = compare(tables, self.progress, &mut self.time).await?;
        for (table, comparison) in tables.iter().zip(comparisons) {
            if comparison.different_items == 0 {
                table.migration.store.update(|state| {
                    state.needs_comparison = false;
                    state.shards.record_complete(began_ms);
                })?;
            }
            self.comparisons.insert(table.pair.target.name.clone(), comparison);
        }
        Ok(())
    }

    /// Compares the tables whose streams may have lost records.
    async fn compare_where_needed(&mut self, tables: &[&Takeover<'_>]) -> anyhow::Result<()> {
        let needed = tables.iter().copied().filter(|it| it.migration.state().needs_comparison);
        self.compare(&Vec::from_iter(needed)).await
    }

    fn differences(&self, tables: &[&Takeover<'_>]) -> Vec<(String, Comparison)> {
        let named = tables.iter().filter_map(|table| {
            let comparison = self.comparisons.get(&table.pair.target.name)?;
            (comparison.different_items > 0)
                .then(|| (table.pair.source.name.clone(), comparison.clone()))
        });
        named.collect()
    }
}

/// Runs a step for all tables concurrently. A failure interrupts no other table's writes.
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
        for_all(tables, async |table| table.writer.settle().await).await?;
        let began = Instant::now();
        let watch_until = OnceLock::new();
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
        for_all(tables, async |table| {
            let is_written = table.pair.target.name == written;
            table
                .drain(if is_written { Drain::UntilQuietAfterWrite } else { Drain::UntilQuiet })
                .await
        })
        .await?;
    }
    bail!(STILL_WRITTEN_MESSAGE)
}

/// When draining a stream ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Drain {
    UntilQuiet,
    /// The stream is known to contain a write, which must be read before the stream counts as quiet.
    UntilQuietAfterWrite,
}

/// A migration that this process has taken over from `meridian migrate`.
struct Takeover<'a> {
    migration: &'a Migration,
    pair: Arc<TablePair>,
    writer: Arc<Writer>,
    options: FinishOptions,
    _locks: [Lock; 2],
}

impl<'a> Takeover<'a> {
    async fn take(migration: &'a Migration, options: FinishOptions) -> anyhow::Result<Self> {
        let dir = &migration.store.dir;
        let saved = dir.load()?.with_context(|| {
            format!(
                "{} contains no migration; check --state-dir, and name a renamed table as SOURCE=TARGET",
                dir.path()
            )
        })?;
        ensure!(
            !matches!(saved.phase, Phase::Preparing | Phase::Copying),
            "the copy is not complete; let `meridian migrate` run until it follows the stream"
        );
        let announced = wait_for(|| dir.try_lock_finish(), "another `migrate finish`").await?;
        let owner = wait_for(|| dir.try_lock_owner(), "the running migration").await?;
        *migration.state() = dir.load()?.unwrap_or(saved);
        let writer = migration.resume().await?;
        let pair = Arc::clone(&writer.pair);
        Ok(Takeover { migration, pair, writer, options, _locks: [owner, announced] })
    }

    /// Applies the stream's changes until it is quiet.
    async fn drain(&self, until: Drain) -> anyhow::Result<()> {
        let began = Instant::now();
        let mut has_timed_out = false;
        let should_stop = |activity: &Activity| {
            has_timed_out = began.elapsed() >= self.options.timeout + QUIET_PERIOD;
            let last_write = activity.last_write.filter(|last| *last > began);
            let since = last_write.or((until == Drain::UntilQuiet).then_some(began));
            let is_quiet = since.is_some_and(|since| since.elapsed() >= QUIET_PERIOD);
            Ok(has_timed_out || (activity.is_idle() && is_quiet))
        };
        self.writer
            .with_write_tracking(self.migration.follower(&self.writer).run(should_stop))
            .await?;
        ensure!(!has_timed_out, STILL_WRITTEN_MESSAGE);
        Ok(())
    }

    /// Repairs the items that a delayed write may have overwritten, and then builds the remaining indexes.
    async fn complete_target(&self) -> anyhow::Result<()> {
        self.writer.settle().await?;
        self.writer.indexes.build_all().await
    }

    /// Reads ahead until the given time, without applying anything or moving the checkpoints.
    async fn watch(&self, until: &OnceLock<Instant>) -> anyhow::Result<()> {
        let reader = self.migration.read_ahead(&self.pair);
        let should_stop = |activity: &Activity| {
            let overtime =
                until.get().and_then(|until| Instant::now().checked_duration_since(*until));
            ensure!(overtime.is_none_or(|it| it < self.options.timeout), STILL_WRITTEN_MESSAGE);
            Ok(activity.last_write.is_some() || (activity.is_idle() && overtime.is_some()))
        };
        reader.run(should_stop).await?;
        let has_write = reader.activity().last_write.is_some();
        ensure!(!has_write, UnappliedWrite(self.pair.target.name.clone()));
        Ok(())
    }

    /// Fails unless the stream is the migration's. If an earlier attempt has disabled it, the source may have been
    /// written since, so the tables must be compared.
    async fn check_stream(&self) -> anyhow::Result<()> {
        let source = tables::describe(&self.pair.source.service, &self.pair.source.name).await?;
        let mut state = self.migration.state();
        ensure!(
            source.stream().map_or(state.disabled_stream, |(arn, _)| arn == state.stream),
            "the source may have been written since its stream was disabled, so the stream may be \
             incomplete; run the command again without --disable-stream"
        );
        state.needs_comparison |= source.stream().is_none();
        Ok(())
    }

    /// Disables the stream and applies all of it. The writers must have stopped by `stopped_ms`.
    async fn read_to_end(&self, stopped_ms: u64) -> anyhow::Result<()> {
        let migration = self.migration;
        let source = &self.pair.source;
        let follower = migration.follower(&self.writer);
        let quiet = Instant::now();
        migration.store.update(|state| state.disabled_stream = true)?;
        if let Err(error) = tables::set_stream(&source.service, &source.name, None).await {
            migration.store.update(|state| state.disabled_stream = false)?;
            return Err(error.context(
                "cannot disable the stream; run the command again without --disable-stream",
            ));
        }
        self.writer.with_write_tracking(follower.run(|_| Ok(false))).await?;
        let (last_write, created_ms) = {
            let activity = follower.activity();
            (activity.last_write, activity.newest_write_ms)
        };
        if last_write.is_some_and(|last| last > quiet) && created_ms > stopped_ms {
            migration.store.update(|state| state.disabled_stream = false)?;
            bail!(
                "the source was written while its stream was being disabled; stop the writers and \
                 run the command again without --disable-stream"
            );
        }
        self.writer.settle().await
    }

    /// Returns the settings that the target received, and the indexes that it lacks.
    async fn apply_settings(&self) -> anyhow::Result<(Vec<&'static str>, Vec<String>)> {
        self.writer.indexes.build_all().await?;
        let state = self.migration.state().clone();
        let settings = settings::apply(&self.pair, &state, self.options.copies_recovery).await?;
        let TablePair { source, target, .. } = &*self.pair;
        let source = tables::describe(&source.service, &source.name).await?;
        let target = tables::describe(&target.service, &target.name).await?;
        Ok((settings, indexes::missing_indexes(&source, &target)))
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
        ensure!(
            began.elapsed() < LOCK_TIMEOUT,
            "timed out waiting for {holder} to release the state directory"
        );
        sleep(LOCK_POLL_INTERVAL).await;
    }
}
