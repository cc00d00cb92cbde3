//! Carries out the [plan](crate::indexes) for the target's indexes.
//!
//! # Invariants
//!
//! - The plan changes only while `plan_lock` is held, and only from descriptions that were read under that lock.
//! - Only a target that the migration created follows the changes of the source's indexes.
//!
//! Tested by `tests/operations/migration/test_definition.py`.

use crate::indexes::Step;
use crate::items::Key;
use crate::pair::TablePair;
use crate::service::error_code_of;
use crate::state::Store;
use crate::tables::{Description, describe};
use meridian_client::dynamo::Operation;
use meridian_client::stderr;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const NOTICE_INTERVAL: Duration = Duration::from_secs(30);
/// An index that has been deleted more often than this is created only by `finish`.
const REBUILDS_MAX: u32 = 2;

pub struct IndexBuilder {
    pair: Arc<TablePair>,
    store: Arc<Store>,
    /// Serializes changes of the plan, and counts how often this process has deleted each index.
    plan_lock: Mutex<BTreeMap<String, u32>>,
}

/// Which indexes a step may create.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CreationPolicy {
    Nothing,
    /// Those that are unlikely to be deleted again.
    Stable,
    All,
}

impl IndexBuilder {
    pub fn new(pair: Arc<TablePair>, store: Arc<Store>) -> Self {
        IndexBuilder { pair, store, plan_lock: Mutex::default() }
    }

    async fn describe_source(&self) -> anyhow::Result<Description> {
        let source = describe(&self.pair.source.service, &self.pair.source.name).await?;
        let mut state = self.store.lock();
        if state.created_target {
            state.indexes.follow(&source);
        }
        Ok(source)
    }

    async fn describe_target(&self) -> anyhow::Result<Description> {
        describe(&self.pair.target.service, &self.pair.target.name).await
    }

    /// Deletes the index for which the target rejected an item. Returns false if that cannot help.
    pub async fn delete_violated(&self, key: &Key, error: &anyhow::Error) -> anyhow::Result<bool> {
        let message = error.to_string();
        let Some(name) = violated_index(&message) else { return Ok(false) };
        {
            let _guard = self.plan_lock.lock().await;
            let source = self.describe_source().await?;
            let target = self.describe_target().await?;
            let mut state = self.store.lock();
            let before = state.indexes.pending_creations();
            if !state.indexes.defer(name, &source, &target) {
                return Ok(false);
            }
            if state.indexes.pending_creations() != before {
                stderr::line(format_args!(
                    "warning: {}: the item with the key {key} is not valid for index {name}; the index \
                     will be created after the copy and, as at the source, will omit such items",
                    self.pair.source.name
                ));
            }
        }
        self.complete(CreationPolicy::Nothing).await.map(|()| true)
    }

    /// Returns when the target has all planned indexes, and they are active.
    pub async fn build_all(&self) -> anyhow::Result<()> {
        self.complete(CreationPolicy::All).await
    }

    /// Changes the indexes in the background, so that `finish` rarely has to wait for a backfill.
    pub async fn keep_building(&self, has_caught_up: impl Fn() -> bool) -> ! {
        let mut reported = String::new();
        loop {
            sleep(CHECK_INTERVAL).await;
            if has_caught_up()
                && let Err(error) = self.step(CreationPolicy::Stable).await
                && reported != format!("{error:#}")
            {
                reported = format!("{error:#}");
                stderr::line(format_args!(
                    "warning: {}: {reported}; retrying",
                    self.pair.source.name
                ));
            }
        }
    }

    async fn complete(&self, policy: CreationPolicy) -> anyhow::Result<()> {
        let mut last_notice = Instant::now();
        while !self.step(policy).await? {
            if last_notice.elapsed() >= NOTICE_INTERVAL {
                let table = &self.pair.source.name;
                stderr::line(format_args!("{table}: waiting for a change of the target's indexes"));
                last_notice = Instant::now();
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Starts the next change. Returns true if none remains.
    async fn step(&self, policy: CreationPolicy) -> anyhow::Result<bool> {
        let mut deletions = self.plan_lock.lock().await;
        if self.store.lock().created_target {
            self.describe_source().await?;
        }
        if self.store.lock().indexes.is_empty() {
            return Ok(true);
        }
        let may_create = |name: &str| match policy {
            CreationPolicy::Nothing => false,
            CreationPolicy::Stable => {
                deletions.get(name).is_none_or(|count| *count <= REBUILDS_MAX)
            }
            CreationPolicy::All => true,
        };
        let next = |target: Description| self.store.lock().indexes.next(&target, may_create);
        let step = next(self.describe_target().await?);
        let (verb, name, mut request) = match &step {
            Step::Done | Step::Wait => return Ok(step == Step::Done),
            Step::Delete(name, request) => ("delete", name, request.clone()),
            Step::Create(name, request) => ("create", name, request.clone()),
        };
        self.store.update(|_| ())?;
        request["TableName"] = self.pair.target.name.as_str().into();
        if let Err(error) = self.pair.target.service.call(Operation::UpdateTable, request).await {
            if error_code_of(&error) == Some("ResourceInUseException") {
                return Ok(false);
            }
            // A repeated request fails if the first one succeeded.
            if next(self.describe_target().await?) == step {
                return Err(error.context(format!("cannot {verb} index {name} of the target")));
            }
        }
        if matches!(step, Step::Delete(..)) {
            *deletions.entry(name.clone()).or_default() += 1;
        }
        Ok(false)
    }
}

/// The API identifies the index only in the error's message.
fn violated_index(message: &str) -> Option<&str> {
    let (_, rest) = message.rsplit_once("IndexName: ")?;
    rest.split([',', ' ']).next()
}
