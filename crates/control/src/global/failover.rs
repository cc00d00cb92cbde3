//! The decisions that follow the failure of a region, as functions of plain inputs. The global group applies them to
//! its records, and readiness applies them to a predicted state.
//!
//! In this module, `has_tables` tells whether a region satisfies [`shares_tables`] with the failed one, and
//! `has_replica` whether a region has an Active replica of the table in question.
//!
//! Tested through their callers: by `regions/last_region.rs`, `tables/table_move_tests.rs` and `tests.rs`, and by
//! `readiness/tests.rs` of `meridian-admin`.

use crate::health::TARGET_LAG_MS_MAX;
use std::cmp::Ordering;

/// How far a standby's replication may lag behind the last contact with the failed region for the standby to count as
/// current. This allows for the usual lag, and for a reporting region that began to monitor late.
pub const STANDBY_LAG_MS_MAX: u64 = 2 * TARGET_LAG_MS_MAX;

/// The part of a region's record on which these decisions depend.
#[derive(Debug, Clone, Copy)]
pub struct RegionSummary<'a> {
    pub name: &'a str,
    /// Lower for an older region.
    pub number: u64,
    pub takes_traffic: bool,
    pub is_witness: bool,
    pub is_draining: bool,
    pub is_evacuated: bool,
    pub is_lost: bool,
    /// The target of the region's evacuation, until its failback is complete.
    pub evacuated_to: Option<&'a str>,
}

/// Whether `about` may be marked Lost for its silence, because a majority of the other regions reports it.
///
/// A Lost region has no vote. An Evacuated region takes no traffic, so its silence is harmless, and only an operator
/// marks it Lost.
pub fn is_failed_by_silence(
    regions: &[RegionSummary<'_>],
    about: &str,
    reports_silence: impl Fn(&str) -> bool,
) -> bool {
    let may_be_lost = regions.iter().any(|it| it.name == about && !it.is_evacuated && !it.is_lost);
    let voters = || regions.iter().filter(|it| it.name != about && !it.is_lost);
    let agreeing = voters().filter(|it| reports_silence(it.name)).count();
    may_be_lost && agreeing * 2 > voters().count()
}

/// Whether another region has one of the global tables of a region, or there is no such table. `is_replicated` yields,
/// for each of those tables, whether the other region has a replica.
pub fn shares_tables(is_replicated: impl Iterator<Item = bool>) -> bool {
    let mut is_replicated = is_replicated.peekable();
    is_replicated.peek().is_none() || is_replicated.any(|it| it)
}

/// Another region that takes traffic, and could serve the clients of `failed`.
pub fn replacement<'a>(
    regions: &[RegionSummary<'a>],
    failed: &str,
    has_tables: impl Fn(&str) -> bool,
) -> Option<&'a str> {
    let found =
        regions.iter().find(|it| it.name != failed && it.takes_traffic && has_tables(it.name));
    found.map(|it| it.name)
}

/// Whether `failed` takes traffic that no other region in service could take.
pub fn is_last_serving(
    regions: &[RegionSummary<'_>],
    failed: &str,
    has_tables: impl Fn(&str) -> bool,
) -> bool {
    regions.iter().any(|it| it.name == failed && it.takes_traffic)
        && replacement(regions, failed, has_tables).is_none()
}

/// The regions that could be reactivated in place of the last serving one, in order of preference. A region without
/// the failed region's tables is listed only if the failed region could not become Lost otherwise.
pub fn standbys<'a>(
    regions: &[RegionSummary<'a>],
    failed: &str,
    has_tables: impl Fn(&str) -> bool,
) -> Vec<&'a str> {
    if !is_last_serving(regions, failed, &has_tables) {
        return Vec::new();
    }
    let another_serves = regions.iter().any(|it| it.name != failed && it.takes_traffic);
    let mut standbys = regions.to_vec();
    standbys.retain(|it| !it.takes_traffic && !it.is_witness);
    standbys.retain(|it| has_tables(it.name) || !another_serves);
    standbys.sort_by_key(|it| (!has_tables(it.name), it.is_lost, it.number));
    standbys.into_iter().map(|it| it.name).collect()
}

/// Whether a standby's replica is current, if it is `lag_ms` behind the failed region. An unknown lag proves nothing.
pub fn is_current(lag_ms: Option<u64>) -> bool {
    lag_ms.is_some_and(|ms| ms < STANDBY_LAG_MS_MAX)
}

/// The facts that determine whether a standby may be reactivated without `--force`.
#[derive(Debug, Clone, Copy)]
pub struct StandbyCondition {
    /// Every replica that it shares with the failed region satisfies [`is_current`].
    pub is_current: bool,
    pub is_lost: bool,
}

impl StandbyCondition {
    /// Whether the reactivation loses no more than an ordinary failover, and overrides no earlier decision.
    pub fn is_safe(self) -> bool {
        self.is_current && !self.is_lost
    }
}

/// The first safe one of the [`standbys`] that respond, or the first of them if none is safe.
pub fn choose_standby<T>(responding: Vec<T>, is_safe: impl Fn(&T) -> bool) -> Option<T> {
    responding.into_iter().min_by_key(|standby| !is_safe(standby))
}

/// The rank of a region as the home of a table that the serving region lacks. The least is the best, and the fields are
/// compared in the order of their declaration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HomeRank {
    /// The region may lack writes that another has served. Such a region ranks last, so that a return to it loses no
    /// more than a failover.
    pub is_stale: bool,
    /// The region was evacuated to the serving region. It ranks first, because it has the latest writes of the tables
    /// that it kept.
    pub was_evacuated_here: bool,
    /// The region takes traffic, and no router has abandoned it.
    pub is_in_service: bool,
    /// The region's number, which is lower for an older region.
    pub number: Option<u64>,
}

impl Ord for HomeRank {
    fn cmp(&self, other: &Self) -> Ordering {
        let key = |it: &Self| (it.is_stale, !it.was_evacuated_here, !it.is_in_service, it.number);
        key(self).cmp(&key(other))
    }
}

impl PartialOrd for HomeRank {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A responding region that serves a global table: it takes traffic, or it kept the table when it was evacuated.
#[derive(Debug, Clone, Copy)]
pub struct Holder<'a> {
    pub name: &'a str,
    /// Lower for an older region.
    pub number: u64,
    /// `None` if the region takes traffic.
    pub evacuated_to: Option<&'a str>,
}

/// The regions among which routers choose for a table without a write region, in the order of `regions`.
pub fn holders<'a>(
    regions: &[RegionSummary<'a>],
    has_replica: impl Fn(&str) -> bool,
    responds: impl Fn(&str) -> bool,
) -> Vec<Holder<'a>> {
    let mut holders = Vec::new();
    for &RegionSummary { name, number, takes_traffic, evacuated_to, .. } in regions {
        let has_kept_table = evacuated_to.is_some_and(|target| !has_replica(target));
        if (takes_traffic || has_kept_table) && has_replica(name) && responds(name) {
            holders.push(Holder { name, number, evacuated_to });
        }
    }
    holders
}

/// The holders in the order in which the routers that use `serving` prefer them.
pub fn homes<'a>(holders: &[Holder<'a>], serving: &str) -> Vec<&'a str> {
    let mut ranked = holders.to_vec();
    ranked.sort_by_key(|it| {
        let rank = HomeRank {
            is_stale: false,
            was_evacuated_here: it.evacuated_to == Some(serving),
            is_in_service: it.evacuated_to.is_none(),
            number: Some(it.number),
        };
        (it.name != serving, rank)
    });
    ranked.into_iter().map(|it| it.name).collect()
}

/// Whether an evacuation moves the requests of any router for a table without a write region in a way that its proof
/// does not cover. The proof covers only a move from `region` to `target`.
///
/// `serving` lists the regions that take traffic, including `region`. The routers of the others stay where they are, but
/// the evacuation changes the rank of `region` as the home of a table that their region lacks.
pub fn is_unproven_move<'a>(
    holders: &[Holder<'a>],
    serving: &[&str],
    region: &str,
    target: &'a str,
) -> bool {
    let mut evacuated = holders.to_vec();
    for holder in evacuated.iter_mut().filter(|it| it.name == region) {
        holder.evacuated_to = Some(target);
    }
    serving.iter().copied().any(|before| {
        let after = if before == region { target } else { before };
        let from = homes(holders, before).first().copied();
        let to = homes(&evacuated, after).first().copied();
        from != to && (from != Some(region) || to != Some(target))
    })
}

/// The regions that can replace a table's write region, in order: those that take traffic and have the whole table,
/// preferring those that are not being drained.
pub fn successors<'a>(
    regions: &[RegionSummary<'a>],
    has_replica: impl Fn(&str) -> bool,
) -> Vec<&'a str> {
    let mut candidates = regions.to_vec();
    candidates.retain(|it| it.takes_traffic && has_replica(it.name));
    candidates.sort_by_key(|it| (it.is_draining, it.number));
    candidates.into_iter().map(|it| it.name).collect()
}

/// The write region of a table that was written in `current`, which is replaced if it is Lost or lacks the table.
///
/// If no region can take over, the table keeps its Lost write region. So does a table that `awaits_promotion` because
/// it has no complete replica; the promotion then chooses the successor.
pub fn next_write_region<'a>(
    regions: &[RegionSummary<'a>],
    current: &'a str,
    has_replica: impl Fn(&str) -> bool,
    awaits_promotion: bool,
) -> Option<&'a str> {
    let is_lost = regions.iter().find(|it| it.name == current).is_none_or(|it| it.is_lost);
    if !is_lost && has_replica(current) {
        return Some(current);
    }
    let waits = has_replica(current) || awaits_promotion;
    let fallback = waits.then_some(current);
    successors(regions, has_replica).first().copied().or(fallback)
}
