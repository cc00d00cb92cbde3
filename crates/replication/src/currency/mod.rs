//! Assesses whether this node's region is current. See `docs/internals/currency.md`.

pub(crate) mod assess;
mod catch_up;
pub(crate) mod failback;
mod rule;
pub(crate) mod state;
pub mod view;
