//! The environment of the restore drill, and the state that persists between its trials.
//!
//! # Invariants
//!
//! - No call on an item of the table is left out of the ledger.
//!
//! Tested by running the drill.

use std::rc::Rc;
use std::sync::Arc;

use anyhow::Context as _;
use meridian_client::cluster_file::Cluster;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::args::RestoreArgs;
use super::bulk::{Action, Bulk};
use super::ledger::Ledger;
use crate::cli::progress::Progress;
use crate::safety::operator::Operator;
use crate::safety::session::Session;
use crate::workload::load::{Load, Mix, Profile, Writers};
use crate::workload::record::{Clock, Key, Record};
use crate::workload::table;

/// Share of deletes among the writes of the load, in hundredths.
const DELETE_PERCENT: u8 = 10;
/// Batches in flight while the drill fills the table. The faulty application uses only one, because
/// it should damage the data without overloading the nodes.
const FILLING_BATCHES: usize = 8;
/// Steps of the progress bar that a trial, or a pair, has at most.
pub const STEPS_PER_TRIAL: u64 = 8;
/// Steps before the first trial.
pub const STEPS_BEFORE: u64 = 3;

/// Where the drill takes place.
pub struct Site {
    /// The clock of everything that is measured.
    pub clock: Clock,
    pub operator: Rc<Operator>,
    /// What was asked for.
    pub args: RestoreArgs,
    /// Name of the table.
    pub table: String,
    /// The seed of everything random here.
    pub seed: u64,
    /// Randomness from the seed.
    pub random: StdRng,
    /// What the clients know of every item.
    pub ledger: Ledger,
    pub progress: Progress,
    writers: Arc<Writers>,
}

impl Site {
    pub fn new(args: &RestoreArgs, session: &Session, seed: u64, progress: Progress) -> Site {
        Site {
            clock: Clock::start(),
            operator: Rc::clone(&session.operator),
            args: args.clone(),
            table: session.table.clone(),
            seed,
            random: StdRng::seed_from_u64(seed),
            ledger: Ledger::new(args.items),
            progress,
            // The drill itself and the faulty application are two additional clients.
            writers: Arc::new(Writers::new(args.clients + 2, 0)),
        }
    }

    /// The cluster as its file describes it now.
    pub fn cluster(&self) -> anyhow::Result<Cluster> {
        self.operator.access.cluster()
    }

    /// The client URLs of the nodes of the region.
    pub fn endpoints(&self) -> anyhow::Result<Vec<String>> {
        let region = self.cluster()?.regions.into_iter().next().context("no region")?;
        anyhow::ensure!(!region.endpoints.is_empty(), "the region has no endpoint");
        Ok(region.endpoints)
    }

    /// Makes the table and gives every item its first content.
    pub async fn fill(&mut self) -> anyhow::Result<()> {
        let region = self.cluster()?.regions.into_iter().next().context("no region")?.name;
        self.progress.say(&format!("table {} in {region}", self.table));
        self.operator.record_table(&self.table)?;
        table::prepare(&self.cluster()?, &region, &self.table, 0, &Default::default()).await?;
        self.progress.step("writing the items");
        self.repair((0..self.args.items).map(Key::Pool)).await
    }

    /// Gives these items contents of the drill's; no other call may be under way.
    pub async fn repair(&mut self, keys: impl Iterator<Item = Key>) -> anyhow::Result<()> {
        let deeds: Vec<(Key, Action)> = keys.map(|key| (key, Action::Put)).collect();
        let records =
            self.bulk(self.args.clients)?.parallel(FILLING_BATCHES).perform(deeds).await?;
        self.note(&records);
        self.ledger.settle();
        Ok(())
    }

    /// Applies the faulty application's writes to these items. The calls are not in the ledger yet.
    pub async fn damage(&self, keys: &[Key]) -> anyhow::Result<Vec<Record>> {
        let deeds = keys.iter().zip([Action::Put, Action::Delete].into_iter().cycle());
        let deeds = deeds.map(|(key, action)| (*key, action)).collect();
        self.bulk(self.args.clients + 1)?.perform(deeds).await
    }

    fn bulk(&self, client: u16) -> anyhow::Result<Bulk> {
        let writers = Arc::clone(&self.writers);
        let (table, item_bytes) = (self.table.clone(), self.args.item_bytes);
        Bulk::new(&self.endpoints()?, table, item_bytes, writers, (client, self.clock))
    }

    /// Notes calls in the ledger.
    pub fn note(&mut self, records: &[Record]) {
        records.iter().for_each(|record| self.ledger.note(record));
    }

    /// Starts the load, of which `number` makes the seed.
    pub fn load(&self, number: u32) -> anyhow::Result<Load> {
        let profile = Profile {
            table: self.table.clone(),
            rate: self.args.rate(),
            clients: self.args.clients,
            item_bytes: self.args.item_bytes,
            mix: Mix::Items { keys: self.args.items, delete_percent: DELETE_PERCENT },
            regions: Vec::new(),
        };
        let seed = self.seed.wrapping_add(u64::from(number) << 32);
        Load::start(self.clock, &profile, &self.cluster()?.router, &self.writers, seed)
    }
}
