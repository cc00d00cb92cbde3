//! The background tasks that observe the cluster and move the router's traffic between regions.

pub(crate) mod decision;
pub(crate) mod handover;
pub(crate) mod membership;
pub(crate) mod outages;
pub(crate) mod probe;
pub(crate) mod publisher;
pub(crate) mod records;
pub(crate) mod rotation;
pub(crate) mod startup;
