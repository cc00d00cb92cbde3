//! Regions, failover and routing.

mod conversion;
mod currency;
mod failover;
mod outage;
mod regions;
mod router;
mod table_routes;

pub use conversion::*;
pub use currency::*;
pub use failover::*;
pub use outage::*;
pub use regions::*;
pub use router::*;
pub use table_routes::*;
