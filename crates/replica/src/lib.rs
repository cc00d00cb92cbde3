//! The replicas of a node: partition pipelines, item requests and their routing, and messages
//! between nodes.
//!
//! An item request goes to its partition's leader ([`items`]), is evaluated and proposed by the
//! leader's [`partitions::pipeline`], and is answered once the group has applied it.
//!
//! # Invariants
//!
//! - No item request waits for a control group.
//! - A write that may have been applied is never sent again.
//!
//! Tested by the simulation, and with whole nodes by `meridian-node`.

pub mod admission;
pub mod clock;
pub mod context;
pub mod control;
pub mod currency;
pub mod errors;
pub mod handover;
pub mod health;
pub mod idempotency_tokens;
pub mod identity;
pub mod items;
mod job_pauses;
pub mod messages;
pub mod network;
pub mod notices;
pub mod options;
pub mod pacer;
pub mod partitions;
pub mod rebuild;
pub mod refused;
pub mod sleep;
pub mod tasks;
pub mod throughput_buckets;
pub mod vectors;
pub mod volume;
