//! Tests of bootstrap, and of nodes that join, move, are replaced or leave.

pub(crate) mod addresses;
pub(crate) mod auto_join;
pub(crate) mod balance;
pub(crate) mod commands;
pub(crate) mod duplicates;
pub(crate) mod feature_level;
pub(crate) mod init;
pub(crate) mod joining;
pub(crate) mod lifecycle;
mod members;
pub(crate) mod rejoin;
pub(crate) mod repair;
pub(crate) mod replaced_founders;
