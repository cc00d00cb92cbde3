//! The environment of the restore drill, and the state that persists between its trials.
//!
//! # Invariants
//!
//! - Every call on an item of the table is recorded in the ledger.
//!
//! Tested by running the drill.

use std::rc::Rc;
use std::sync::Arc;

use meridian_client::cluster_file::Cluster;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::args::RestoreArgs;
use super::bulk::{Action, BatchWriter};
use super::ledger::Ledger;
use crate::cli::progress::Progress;
use crate::safety::operator::Operator;
use crate::safety::session::Session;
use crate::workload::load::{Load, Mix, Profile, Writers};
use crate::workload::record::{Clock, Key, Record};
use crate::workload::table;

/// The percentage of deletes among the writes of the load.
const DELETE_PERCENT: u8 = 10;
/// Batches in flight while the drill fills the table. The faulty application uses only one, because
/// it should damage the data without overloading the nodes.
const FILLING_BATCHES: usize = 8;

/// The state that the trials of the restore drill share.
pub struct RestoreContext {
    /// The clock of everything that is measured.
    pub clock: Clock,
    pub operator: Rc<Operator>,
    /// The command-line options, with the calibrated rate.
    pub args: RestoreArgs,
    /// Name of the table.
    pub table: String,
    /// The region that takes the writes, in which the table is restored.
    pub region: String,
    /// The seed of all random choices.
    pub seed: u64,
    /// Randomness from the seed.
    pub random: StdRng,
    /// The clients' history of every item.
    pub ledger: Ledger,
    pub progress: Progress,
    /// Whether the drill has started the cluster itself, so that the nodes read the same clock.
    pub is_playground: bool,
    writers: Arc<Writers>,
}

impl RestoreContext {
    pub fn new(
        args: &RestoreArgs,
        session: &Session,
        region: String,
        seed: u64,
        progress: Progress,
        is_playground: bool,
    ) -> RestoreContext {
        RestoreContext {
            clock: Clock::start(),
            operator: Rc::clone(&session.operator),
            args: args.clone(),
            table: session.table.clone(),
            region,
            seed,
            random: StdRng::seed_from_u64(seed),
            ledger: Ledger::new(args.items),
            progress,
            is_playground,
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
        let endpoints = self.cluster()?.region(&self.region)?.endpoints.clone();
        anyhow::ensure!(!endpoints.is_empty(), "the region has no endpoint");
        Ok(endpoints)
    }

    /// Creates the table and writes every item.
    pub async fn fill(&mut self) -> anyhow::Result<()> {
        self.progress.println(&format!("table {} in {}", self.table, self.region));
        self.operator.record_table(&self.table)?;
        table::prepare(&self.cluster()?, &self.region, &self.table, 0, &Default::default()).await?;
        self.progress.step("writing the items");
        self.rewrite_items((0..self.args.items).map(Key::Pool)).await
    }

    /// Writes a new content to each of the items. No other call may be in flight.
    pub async fn rewrite_items(&mut self, keys: impl Iterator<Item = Key>) -> anyhow::Result<()> {
        let actions: Vec<(Key, Action)> = keys.map(|key| (key, Action::Put)).collect();
        let records = self
            .batch_writer(self.args.clients)?
            .parallel(FILLING_BATCHES)
            .perform(actions)
            .await?;
        self.record(&records);
        self.ledger.discard_superseded();
        Ok(())
    }

    /// Applies the faulty application's writes to these items. The calls are not in the ledger yet.
    pub async fn damage(&self, keys: &[Key]) -> anyhow::Result<Vec<Record>> {
        let actions = keys.iter().zip([Action::Put, Action::Delete].into_iter().cycle());
        let actions = actions.map(|(key, action)| (*key, action)).collect();
        self.batch_writer(self.args.clients + 1)?.perform(actions).await
    }

    fn batch_writer(&self, client: u16) -> anyhow::Result<BatchWriter> {
        let writers = Arc::clone(&self.writers);
        let table = self.table.clone();
        let item_bytes = self.args.item_bytes;
        BatchWriter::new(&self.endpoints()?, table, item_bytes, writers, client, self.clock)
    }

    /// Records calls in the ledger.
    pub fn record(&mut self, records: &[Record]) {
        records.iter().for_each(|record| self.ledger.record(record));
    }

    /// Starts the load, with a seed derived from the trial's `number`.
    pub fn start_load(&self, number: u32) -> anyhow::Result<Load> {
        let profile = Profile {
            table: self.table.clone(),
            rate: self.args.rate(),
            clients: self.args.clients,
            item_bytes: self.args.item_bytes,
            mix: Mix::PoolWithDeletes { keys: self.args.items, delete_percent: DELETE_PERCENT },
            regions: Vec::new(),
        };
        let seed = self.seed.wrapping_add(u64::from(number) << 32);
        Load::start(self.clock, &profile, &self.cluster()?.router, &self.writers, seed)
    }
}
