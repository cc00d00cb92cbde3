//! What the nodes run on: hosts with their disks, the network and the object store.

pub mod handlers;
pub mod host;
pub mod interruption;
pub mod kinesis;
pub mod network;
pub mod object_store;
pub mod pipe;
pub mod shared_environment;
pub mod volume;
