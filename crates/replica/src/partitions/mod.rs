//! The open replicas of partitions: their registry, state machine, write pipeline and read barrier.

pub mod barrier;
pub mod change_reads;
mod client_writes;
pub mod guard;
pub mod handover_fence;
pub mod hosting;
pub mod initial_load;
mod internal_requests;
mod item_reads;
pub mod load;
pub mod load_request;
pub mod marked_views;
pub mod pacing;
pub mod parked_hold;
pub mod partition_machine;
pub mod pipeline;
pub mod range_reads;
pub mod rpo_gate;
mod steward;
pub mod strong;
pub mod table_keys;
pub mod vector_caches;
