//! Executes the planner's steps: `passes` on the leaders of the control groups, and `steps` on the leader of the group
//! that changes.

pub mod confirm;
pub mod floor;
pub mod passes;
pub mod promotion;
pub mod steps;
