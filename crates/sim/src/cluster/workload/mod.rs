//! The tables of a run with their clients, which send DynamoDB requests to the nodes and check what they get back.

pub mod accounts;
pub mod basic;
pub mod client;
pub mod cold_items;
pub mod counters;
pub mod expiry;
pub mod fixed;
pub mod global;
pub mod moves;
mod orders;
pub mod registers;
mod routed;
pub mod stream;
pub mod tables;
pub mod vectors;

use crate::cluster::operator::procedures::swaps;
use crate::cluster::operator::returns;
use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use futures_util::future::{BoxFuture, join_all};
use meridian_runtime::JoinHandle;
use std::sync::Arc;

/// The final checks of a workload. They begin when the cluster is healthy again.
pub type Checks = BoxFuture<'static, ()>;

/// A table, its clients and the operator's actions on it.
pub struct Workload {
    /// The workload's name in plans and reports.
    pub event: Event,
    pub table: &'static str,
    /// The relative probability that a seed selects the workload.
    pub weight: usize,
    /// Creates the table. Faults may interrupt any step.
    pub set_up: fn(Arc<World>) -> BoxFuture<'static, ()>,
    /// Runs until the load and its actions have ended.
    pub run: fn(Arc<World>) -> BoxFuture<'static, Checks>,
}

pub const WORKLOADS: &[Workload] = &[
    basic::ITEMS_TABLE,
    basic::COLD_TABLE,
    basic::REGISTERS_TABLE,
    basic::ACCOUNTS_TABLE,
    basic::SCRATCH_TABLE,
    basic::STRONG_TABLE,
    basic::MOVED_TABLE,
    basic::ROAMING_TABLE,
    orders::ORDERS_TABLE,
    swaps::SWAPPED_TABLES,
    routed::ROUTED_TABLE,
    returns::RETURNING_TABLE,
];

/// The results of tasks. A task that panics has none, and the runtime reports the panic.
pub async fn join_results<T>(tasks: Vec<JoinHandle<T>>) -> Vec<T> {
    join_all(tasks).await.into_iter().flatten().collect()
}
