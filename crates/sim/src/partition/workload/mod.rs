//! The simulated clients, their requests, and the history that they record.

pub(crate) mod calls;
pub(crate) mod clients;
pub(crate) mod history;
pub(crate) mod requests;
