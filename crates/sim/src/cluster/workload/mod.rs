//! Clients, which send DynamoDB requests to the nodes and check what they get back.

pub mod accounts;
pub mod client;
pub mod cold_items;
pub mod counters;
pub mod expiry;
pub mod fixed;
pub mod global;
pub mod moves;
pub mod registers;
pub mod stream;
pub mod tables;
pub mod vectors;
