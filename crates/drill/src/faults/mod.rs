//! Fault injection: planning a scenario, running its steps, and injecting each fault.

pub(crate) mod inject;
pub(crate) mod link;
pub(crate) mod netns;
pub(crate) mod plan;
pub(crate) mod timeline;
