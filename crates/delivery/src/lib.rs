//! Delivers the changes of tables to triggers and Kinesis destinations. See `docs/internals/tables.md#streams`.
//!
//! # Invariants
//!
//! - A change is sent only after every earlier change of its item was delivered, skipped or discarded.
//! - Every change that is discarded while its subscription and its table exist is counted.
//! - Delivery retains no changes beyond those of the stream, and no write waits for it.
//! - A node calls only the destinations in its configuration.
//!
//! Tested by `cluster_tests/delivery`, and by the simulation's property `triggers`.

mod backfill;
mod batch;
pub mod destination;
mod filter;
pub mod kinesis;
mod kinesis_binary;
pub mod kinesis_drain;
mod lambda;
pub mod progress;
pub mod reporter;
mod retries;
pub mod subscription;
pub mod supervisor;
pub mod swap;
pub mod triggers;
mod worker;
