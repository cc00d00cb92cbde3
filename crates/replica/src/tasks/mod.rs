//! Background tasks: their lifetime, their retries with backoff, and the status that operators see.

pub mod attempts;
pub mod backoff;
pub mod cursor_saver;
pub mod index_pace;
pub mod leader_tasks;
pub mod notifications;
pub mod region_tasks;
pub mod steward_tasks;
pub mod subtasks;
pub mod supervisor;
pub mod task;
pub mod task_board;
