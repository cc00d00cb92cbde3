//! Sends the item requests of single tables to their write region, or a share of their reads to another region.
//!
//! # Invariants
//!
//! - A request that goes to a write region carries its tables' fencing tokens, so a stale route only causes a resend.
//! - A read share moves only eventually consistent reads, and only to a region that has caught up.
//!
//! Tested by `property_tests.rs`.

use crate::fencing::Tokens;
use crate::forwarding::Detour;
use crate::region_view::RegionView;

/// Coprime with 100, so that 100 consecutive reads map to all values from 0 to 99, without long runs of low values.
const STRIDE: u64 = 61;

/// The route of a global table, as the cluster has recorded it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableRoute<'a> {
    pub table: &'a str,
    pub write_region: Option<&'a str>,
    pub is_moving: bool,
    pub epoch: u64,
    pub read_share: Option<ReadShare<'a>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadShare<'a> {
    pub region: &'a str,
    pub percent: u8,
}

/// What a request needs of the region that serves it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// An eventually consistent read.
    Eventual,
    /// A write or a strong read.
    Strong,
}

/// The detour of a request, if all of its tables have the same one and that region can serve it.
///
/// `count_read` counts a read that a share could move, and returns the number of such reads before it. `view` returns
/// `None` for a region in which the router has no healthy node.
pub fn detour(
    routes: &[TableRoute<'_>],
    consistency: Consistency,
    count_read: impl FnOnce() -> u64,
    view: impl Fn(&str) -> Option<RegionView>,
) -> Option<Detour> {
    let first = routes.first()?;
    if let Some(share) = first.read_share
        && routes.iter().all(|route| route.read_share == first.read_share)
        && consistency == Consistency::Eventual
        && count_read() % 100 * STRIDE % 100 < u64::from(share.percent)
        && let Some(target) = view(share.region)
        && target.can_share_reads
    {
        return Some(Detour { region: target.region, tokens: None });
    }
    let target = view(first.write_region?)?;
    if routes.iter().any(|route| route.write_region != first.write_region || route.is_moving) {
        return None;
    }
    // An abandoned region serves the table until the table is moved or the region is marked Lost, but other regions are
    // better for reads.
    let can_serve = match consistency {
        Consistency::Eventual => target.is_usable,
        Consistency::Strong => target.serves_own_tables,
    };
    // The `auto` policy may have moved the write region away from the region that has the table's latest writes.
    if !can_serve || target.lacks_writes {
        return None;
    }
    let tokens = routes
        .iter()
        .fold(Tokens::default(), |tokens, route| tokens.with_table(route.table, route.epoch));
    Some(Detour { region: target.region, tokens: Some(tokens) })
}
