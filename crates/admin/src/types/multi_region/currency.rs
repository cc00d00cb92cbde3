//! The regions that may lack the writes of others, as `/admin/status` reports them.

use crate::types::Currency;
use serde::{Deserialize, Serialize};

/// A region that is not current, or whose jobs and time to live are paused.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RegionCurrency {
    pub region: String,
    pub state: Currency,
    /// The regions whose latest writes this region may lack.
    pub lacks: Vec<String>,
    /// For how long this region may have lacked those writes.
    pub lacks_for_ms: u64,
    /// The regions in `lacks` that this region cannot reach.
    pub unreachable: Vec<String>,
    /// The regions that are Lost without the confirmation of an operator or a second region.
    pub unconfirmed_losses: Vec<String>,
    /// The tables whose rewinds, bulk puts and time to live are paused there.
    pub paused_tables: Vec<String>,
}
