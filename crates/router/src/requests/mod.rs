//! The path of a client request. `forward` sends it, and the other modules determine its route.

pub(crate) mod forward;
pub(crate) mod reads;
pub(crate) mod regional;
pub(crate) mod streams;
pub(crate) mod table_routes;
