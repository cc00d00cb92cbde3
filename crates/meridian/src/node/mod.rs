//! A node in this process, as `dev` and `serve` run it: its lifecycle and its connections to the outside.

pub mod archive;
pub mod buckets;
pub mod destinations;
mod dev_directory;
pub mod dev_triggers;
pub mod kind;
pub mod launch;
pub mod run;
