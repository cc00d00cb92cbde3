//! What both simulations run on: the runtime, processes, clocks, disks and the engine.

pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod engine;
pub(crate) mod lifeline;
pub(crate) mod living_disk;
pub(crate) mod runtime;
