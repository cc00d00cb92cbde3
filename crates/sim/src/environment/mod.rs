//! What both simulations run on: the runtime, processes, clocks, disks and the engine.

pub(crate) mod clock;
pub(crate) mod crashable_disk;
pub(crate) mod disk;
pub(crate) mod engine;
pub(crate) mod lifeline;
pub(crate) mod runtime;
