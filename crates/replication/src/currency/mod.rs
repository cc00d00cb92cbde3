//! Assesses whether this node's region is current. See `docs/internals/currency.md`.

pub(crate) mod assess;
mod assumed_writes;
mod catch_up;
pub(crate) mod failback;
mod rule;
pub(crate) mod state;
pub mod view;
