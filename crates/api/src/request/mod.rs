//! The handling common to all requests: their context, their dispatch, and the resources that they name.

pub(crate) mod context;
pub(crate) mod dispatch;
pub(crate) mod long_work;
pub(crate) mod subjects;
pub(crate) mod unsupported;
