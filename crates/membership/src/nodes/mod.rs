//! Adds, registers and removes nodes.

mod addition;
mod admission;
pub mod auto_join;
mod join_obstacle;
pub mod lifecycle;
pub mod membership;
pub mod registrar;
mod removal;
