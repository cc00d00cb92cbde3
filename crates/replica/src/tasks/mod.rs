//! Background tasks: their lifetime, their retries with backoff, and the status that operators see.

pub mod attempts;
pub mod backoff;
pub mod leader_tasks;
pub mod notifications;
pub mod steward_tasks;
pub mod supervisor;
pub mod task;
pub mod task_board;
