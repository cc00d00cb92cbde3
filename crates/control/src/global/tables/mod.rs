//! Global tables: their replicas, ownership, routes and inherited settings.

mod apply;
mod completeness;
pub(super) mod deliveries;
pub(super) mod settings_copies;
pub(super) mod sharing;
pub(super) mod strong;
#[cfg(test)]
mod table_move_tests;
mod table_moves;
