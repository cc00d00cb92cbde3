//! The listeners of a router: `edge` serves clients, and `admin` serves operators.

pub(crate) mod admin;
pub(crate) mod edge;
