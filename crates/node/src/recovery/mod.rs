//! Recovery of a node whose engine or Raft log was lost or rolled back.

pub(crate) mod evidence;
pub(crate) mod lost_log;
pub(crate) mod lost_peer;
pub(crate) mod offline;
pub(crate) mod rebuild;
pub(crate) mod rollback;
pub(crate) mod snapshot_arrivals;
