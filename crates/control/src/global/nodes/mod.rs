//! The node directory: claims to node ids, and copies of lifecycles.

pub(super) mod claims;
mod lifecycle;
